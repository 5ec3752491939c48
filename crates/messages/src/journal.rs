//! A mailbox from a subscription's replication sessions to the task that maintains its receipts.
//!
//! Each checkpoint reports the source sequences that it has added. An audit rebuilds the list by scanning the stream.

use std::collections::HashMap;

use parking_lot::Mutex;
use rhio_core::receipts::coverage::CoverageDelta;
use rhio_nats::sink::PolledState;
use rhio_nats::state::LogSubject;
use rhio_replication::audit_queue::AuditQueue;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of unmerged deltas for one log. Dropped ones are recovered by an audit, or from the checkpoints.
const MAX_DELTAS: usize = 8;

/// The reports since the last [`Journal::take`].
#[derive(Debug, Default)]
pub struct Reports {
    /// By the state stream subject of the log's checkpoints.
    pub deltas: HashMap<String, Vec<CoverageDelta>>,
    /// The destination's first and last sequence and message count, and when a session polled them.
    pub polled: Option<((u64, u64, u64), Instant)>,
    /// Messages were written outside of a session.
    pub needs_audit: bool,
}

#[derive(Debug, Default)]
pub struct Journal {
    reports: Mutex<Reports>,
    /// The author's pending requests for an audit.
    pub audits: AuditQueue,
    pub changed: Notify,
}

impl Journal {
    pub fn committed(&self, replica: &LogSubject, delta: CoverageDelta) {
        let mut reports = self.reports.lock();
        let deltas = reports.deltas.entry(replica.as_str().to_owned()).or_default();
        let separate = match deltas.last_mut() {
            Some(last) => last.merge(delta),
            None => Some(delta),
        };
        deltas.extend(separate);
        deltas.drain(..deltas.len().saturating_sub(MAX_DELTAS));
        self.changed.notify_one();
    }

    pub fn polled(&self, state: &PolledState) {
        self.reports.lock().polled = Some(((state.first.0, state.last.0, state.messages), Instant::now()));
        self.changed.notify_one();
    }

    pub fn request_audit(&self) {
        self.reports.lock().needs_audit = true;
        self.changed.notify_one();
    }

    pub fn take(&self) -> Reports {
        std::mem::take(&mut self.reports.lock())
    }
}
