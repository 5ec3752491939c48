//! Queues the audits of one subscription. In an audit, a subscriber checks that its destination still has what it has
//! replicated, before it confirms that to the author in a signed receipt. Equal requests share one audit.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// How many objects are missing or changed, or why the destination could not be checked.
pub type Outcome = Result<u64, String>;
pub type Requesters = Vec<oneshot::Sender<Outcome>>;

/// The requests whose audit has not started, by key prefix. For a stream the prefix is empty.
#[derive(Debug, Default)]
pub struct AuditQueue(Mutex<BTreeMap<String, Requesters>>);

impl AuditQueue {
    fn queued(&self) -> MutexGuard<'_, BTreeMap<String, Requesters>> {
        let mut queued = self.0.lock();
        queued.retain(|_, requesters| {
            requesters.retain(|requester| !requester.is_closed());
            !requesters.is_empty()
        });
        queued
    }

    /// The outcome arrives once the next receipt would reflect the audit. Dropping the receiver withdraws the request.
    pub fn push(&self, prefix: &str) -> oneshot::Receiver<Outcome> {
        let (requester, outcome) = oneshot::channel();
        self.queued().entry(prefix.to_owned()).or_default().push(requester);
        outcome
    }

    pub fn take(&self) -> BTreeMap<String, Requesters> {
        std::mem::take(&mut self.queued())
    }
}

pub fn respond(requesters: Requesters, outcome: &Outcome) {
    for requester in requesters {
        let _ = requester.send(outcome.clone());
    }
}
