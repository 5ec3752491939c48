//! The status of a shard handover. The members of a shard divide a bucket's keys among themselves, and in a handover
//! one deletes the copies that others now own. It needs the whole catalog, the author's log of the bucket's objects, so
//! this also signals when that has arrived.

use parking_lot::Mutex;
use rhio_core::id::LogId;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::watch;

/// The copies that a shard member stores but does not own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoverStatus {
    /// How many await their handover. `None` until the whole bucket is compared with the catalog.
    pub pending: Option<u64>,
    /// Why, with the number of copies for each reason.
    pub reasons: Vec<(Diagnostic, u64)>,
    /// No copy has been handed over for a minute.
    pub is_stalled: bool,
}

impl HandoverStatus {
    /// The reasons that degrade health.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        // Waiting for an owner's copy is no fault here, because the owner reports its own failures. Nor is a pause.
        let degrades = |reason: &Diagnostic| {
            self.is_stalled && !matches!(reason.error_code(), ErrorCode::ShardCopyPending | ErrorCode::ShardPaused)
        };
        self.reasons.iter().map(|(reason, _)| reason.clone()).filter(degrades).collect()
    }
}

/// A catalog that the subscription has received to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaughtUp {
    pub log: LogId,
    /// The author has confirmed that it lists every object. A replica may be behind.
    pub is_complete: bool,
}

#[derive(Debug, Default)]
pub struct Handover {
    pub status: Mutex<HandoverStatus>,
    pub caught_up: watch::Sender<Option<CaughtUp>>,
}

impl Handover {
    pub fn status(&self) -> HandoverStatus {
        self.status.lock().clone()
    }

    /// Notifies at most twice for each catalog: when it has first arrived, and when it is confirmed as complete.
    pub fn set_caught_up(&self, log: LogId, is_complete: bool) {
        let now = CaughtUp { log, is_complete };
        self.caught_up.send_if_modified(|before| {
            let is_new = before.is_none_or(|before| before.log != now.log || now.is_complete && !before.is_complete);
            if is_new {
                *before = Some(now);
            }
            is_new
        });
    }
}
