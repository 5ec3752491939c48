//! The limits of indexes: bytes of disk or memory that several stores share, and the objects of one entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::IntGauge;
use rhio_objects_proto::index::StoreError;

/// The objects of one publication or subscription.
pub const MAX_OBJECTS: u64 = 50_000_000;

/// [`MAX_OBJECTS`], as a limit on the records of any one table.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObjectLimit(u64);

impl Default for ObjectLimit {
    fn default() -> Self {
        Self(failpoint::setting("RHIO_TEST_MAX_OBJECTS").unwrap_or(MAX_OBJECTS))
    }
}

impl ObjectLimit {
    pub fn check(self, records: u64) -> Result<(), StoreError> {
        let Self(max) = self;
        if records <= max {
            return Ok(());
        }
        Err(StoreError::TooLarge(format!(
            "the catalog has more than {max} objects, the limit of one publication or subscription"
        )))
    }
}

/// It only counts. Each user decides what to do when it is exceeded.
#[derive(Debug)]
pub(super) struct Budget {
    max: u64,
    used: AtomicU64,
    gauge: Option<IntGauge>,
}

impl Budget {
    pub fn new(max: u64, gauge: Option<IntGauge>) -> Arc<Self> {
        Arc::new(Self { max, used: AtomicU64::new(0), gauge })
    }

    pub fn max(&self) -> u64 {
        self.max
    }

    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub fn is_exceeded(&self) -> bool {
        self.used() > self.max
    }
}

/// One user's part of a [`Budget`], which is returned on drop.
#[derive(Debug)]
pub(super) struct Share {
    budget: Arc<Budget>,
    bytes: AtomicU64,
}

impl Share {
    pub fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: AtomicU64::new(0) }
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns `false` if the share has grown and the budget is exceeded.
    pub fn set(&self, bytes: u64) -> bool {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        let change = bytes.wrapping_sub(before);
        self.budget.used.fetch_add(change, Ordering::Relaxed);
        if let Some(gauge) = &self.budget.gauge {
            gauge.add(change.cast_signed());
        }
        bytes <= before || !self.budget.is_exceeded()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}
