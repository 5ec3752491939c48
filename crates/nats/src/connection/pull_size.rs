//! Adapts the `max_bytes` of pull requests to the server's `max_pending`.
//!
//! A server closes a connection without an error when more than `max_pending` bytes are queued for it, and that limit
//! may be low. So readers request less after a connection has closed before it delivered one request's bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rhio_core::budget::{Allotment, Budget};

/// The bounds of one pull request, in bytes.
pub const MAX_BYTES: usize = 2 * 1024 * 1024;
pub(crate) const MIN_BYTES: usize = 16 * 1024;
/// The bytes that all readers together request at once.
const TOTAL_BYTES: usize = 8 * 1024 * 1024;
/// The bytes that one connection must deliver before the size grows again.
const GROWTH_THRESHOLD: usize = 64 * 1024 * 1024;

#[derive(Debug)]
pub struct PullSize {
    bytes: AtomicUsize,
    total: Arc<Budget>,
}

impl Default for PullSize {
    fn default() -> Self {
        Self { bytes: AtomicUsize::new(MAX_BYTES), total: Budget::new(TOTAL_BYTES) }
    }
}

impl PullSize {
    /// The current size, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds a reader. It must request no more than its share, because any reader's messages may arrive at any time.
    pub fn join(&self) -> Allotment {
        self.total.join()
    }

    /// Records that a connection closed after `received` bytes, with requests of `requested` bytes.
    pub fn shrink(&self, requested: usize, received: usize) {
        if received < requested {
            self.bytes.fetch_min((requested / 4).max(MIN_BYTES), Ordering::Relaxed);
        }
    }

    /// Records that a connection has delivered `bytes`, with requests of `requested` bytes. Returns the new size if it
    /// has grown.
    pub fn grow(&self, requested: usize, bytes: usize) -> Option<usize> {
        let more = requested.saturating_mul(4).min(MAX_BYTES);
        (bytes > GROWTH_THRESHOLD && more > requested).then(|| self.bytes.fetch_max(more, Ordering::Relaxed).max(more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_readers_request_the_full_size_and_more_share_that_total() {
        let pull_size = PullSize::default();
        let mut readers: Vec<_> = (0..4).map(|_| pull_size.join()).collect();
        assert_eq!(readers[0].part(), MAX_BYTES);
        readers.resize_with(128, || pull_size.join());
        assert_eq!(readers.iter().map(Allotment::part).sum::<usize>(), 4 * MAX_BYTES);
    }

    #[test]
    fn the_size_shrinks_on_early_closes_and_grows_with_deliveries() {
        let pull_size = PullSize::default();
        for _ in 0..20 {
            pull_size.shrink(pull_size.bytes(), 0);
        }
        assert_eq!(pull_size.bytes(), MIN_BYTES);
        pull_size.shrink(MIN_BYTES, MIN_BYTES);
        assert_eq!(pull_size.bytes(), MIN_BYTES, "a complete request shrinks nothing");
        assert_eq!((pull_size.grow(MIN_BYTES, GROWTH_THRESHOLD), pull_size.bytes()), (None, MIN_BYTES));
        assert_eq!(
            (pull_size.grow(MIN_BYTES, GROWTH_THRESHOLD + 1), pull_size.bytes()),
            (Some(4 * MIN_BYTES), 4 * MIN_BYTES)
        );
        assert_eq!(pull_size.grow(MAX_BYTES, GROWTH_THRESHOLD + 1), None);
    }
}
