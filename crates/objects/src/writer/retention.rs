//! Retains the downloaded pieces of one PUT or part until the destination has acknowledged it. If that never happens,
//! they move to the spool for the next attempt.
//!
//! Retaining a piece copies nothing: it shares the buffer that is uploaded, within the memory reserved for the write.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_replication::runtime::quotas::PoolPermit;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::admission::Ticket;
use super::resume::ResumeState;
use crate::store::ObjectStore;

/// A download that takes this long to fill its memory is slow enough to be spooled while it runs.
const SLOW_DOWNLOAD: Duration = Duration::from_secs(4);

pub(super) struct Retention {
    store: Arc<ObjectStore>,
    pub state: Arc<ResumeState>,
    pub ticket: Ticket,
    range: Range<u64>,
    started: Instant,
    budget: Mutex<Budget>,
}

#[derive(Default)]
struct Budget {
    _reserved: Option<PoolPermit>,
    _spare: Option<OwnedSemaphorePermit>,
    /// The bytes that the permits stand for, and those of the pieces in flight.
    limit: u64,
    used: u64,
    /// Decided when a streamed body first exceeds the limit.
    overflow: Option<Overflow>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Spool,
    /// The link is fast and has not dropped, so writing to disk would cost more than it is likely to save.
    Discard,
}

impl Retention {
    /// `memory` is the reservation of `reserved` bytes for the write of `range`.
    pub fn new(
        store: Arc<ObjectStore>,
        state: Arc<ResumeState>,
        ticket: Ticket,
        range: Range<u64>,
        memory: PoolPermit,
        reserved: u64,
    ) -> Self {
        let budget = Mutex::new(Budget { _reserved: Some(memory), limit: reserved, ..Budget::default() });
        Self { store, state, ticket, range, started: Instant::now(), budget }
    }

    /// Retains a downloaded piece, from the first poll on.
    pub async fn add(&self, offset: u64, piece: &Bytes) {
        self.ticket.receive(piece.len() as u64);
        let overflow = self.charge(piece.len() as u64);
        if overflow != Some(Overflow::Discard) {
            self.state.content.insert(offset, piece.clone());
        }
        if overflow == Some(Overflow::Spool) {
            let content = Arc::clone(&self.state.content);
            let range = self.range.clone();
            let _ = tokio::task::spawn_blocking(move || content.spool(&range)).await;
        }
    }

    /// `None` if the piece fits into memory.
    fn charge(&self, len: u64) -> Option<Overflow> {
        let mut budget = self.budget.lock();
        budget.used += len;
        if budget.used <= budget.limit {
            return None;
        }
        if budget.overflow.is_none() {
            let whole = self.range.end - self.range.start;
            let is_at_risk = self.ticket.was_interrupted() || self.started.elapsed() >= SLOW_DOWNLOAD;
            // A slow download would keep spare memory from others for long.
            if !is_at_risk && let Some(spare) = self.store.spare_memory(whole.saturating_sub(budget.limit)) {
                budget._spare = Some(spare);
                budget.limit = u64::MAX;
                return None;
            }
            budget.overflow = Some(if is_at_risk { Overflow::Spool } else { Overflow::Discard });
        }
        if budget.overflow == Some(Overflow::Spool) {
            budget.used = 0;
        }
        budget.overflow
    }
}

impl Drop for Retention {
    fn drop(&mut self) {
        let content = &self.state.content;
        // Without another reference to the state, no attempt follows.
        let is_needed = Arc::strong_count(&self.state) > 1 && content.has_in_flight(&self.range);
        if is_needed && let Ok(runtime) = Handle::try_current() {
            let content = Arc::clone(content);
            let range = self.range.clone();
            let budget = std::mem::take(self.budget.get_mut());
            runtime.spawn_blocking(move || {
                content.spool(&range);
                drop(budget);
            });
        }
    }
}
