//! Tracks a subscription's replicas: the copies of its author's logs (chains of signed operations) that it has
//! committed to rhio's JetStream state stream. The subscription's worker advances them, and the sessions that forward
//! them to other nodes watch their ends.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::tail::Tail;
use rhio_nats::state::{LogSubject, StateError, StateStore};
use rhio_net::stream::FramePrefix;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::selection::Selection;

/// How often a subscription requests a heartbeat from an author that is not connected: a signed statement of
/// where its log ends, which other nodes relay.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEAT_TTL: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

#[derive(Debug)]
pub struct LogReplica {
    pub descriptor: LogDescriptor,
    pub log: LogId,
    /// Where its operations are stored.
    pub subject: LogSubject,
    /// When a forwarding session last timed out asking the author about missing messages. Later queries back off.
    pub query_timed_out: Mutex<Option<Instant>>,
    /// What has arrived of the batch at which the last pull ended.
    pub interrupted: FramePrefix,
    end: watch::Sender<Tail>,
}

impl LogReplica {
    pub fn end(&self) -> watch::Receiver<Tail> {
        self.end.subscribe()
    }

    pub fn advance(&self, end: Tail) {
        self.end.send_replace(end);
    }
}

/// One subscription's replicas. They are loaded again if its destination stream is recreated.
#[derive(Debug, Default)]
pub struct LogReplicas {
    /// The destination stream's creation time, and the replicas.
    logs: watch::Sender<(Option<u64>, Vec<Arc<LogReplica>>)>,
    /// The stored copies whose operations are not [signed](rhio_core::log::operation::Operation::is_signed). They are
    /// no replicas, because no peer could verify them.
    unsigned: Mutex<Vec<LogDescriptor>>,
    state_loss: Notify,
    heartbeat: watch::Sender<Option<Instant>>,
}

impl LogReplicas {
    /// Loads the replicas of subscription `id` from the state stream, once for each creation time of the destination.
    pub async fn load(
        &self,
        state: &StateStore,
        author: PublicKey,
        selection: &Selection,
        created: u64,
        id: &str,
    ) -> Result<(), StateError> {
        if self.logs.borrow().0 == Some(created) {
            return Ok(());
        }
        let mut found = Vec::new();
        let mut unsigned = Vec::new();
        for descriptor in state.select_descriptors(author, |log| selection.has_log(log)).await? {
            let subject = state.copy_subject(author, descriptor.id(), id);
            let last = match state.last(&subject).await {
                Ok(last) => last.map(|stored| stored.operations(state)).transpose()?,
                // A format that is no longer read.
                Err(StateError::Format { .. }) => None,
                Err(error) => return Err(error),
            };
            match last.as_ref().and_then(|operations| operations.last()) {
                Some(last) if last.is_signed() => found.push(replica(descriptor, subject, Tail::after(last))),
                Some(_) => unsigned.push(descriptor),
                None => {}
            }
        }
        self.set_unsigned(unsigned);
        self.logs.send_replace((Some(created), found));
        Ok(())
    }

    /// Registers a log's replica, or advances it to `end`.
    pub fn register(&self, descriptor: &LogDescriptor, subject: &LogSubject, end: Tail) -> Arc<LogReplica> {
        if let Some(known) = self.find(descriptor.id()).filter(|known| known.subject == *subject) {
            known.advance(end);
            return known;
        }
        let new = replica(descriptor.clone(), subject.clone(), end);
        self.logs.send_modify(|(_, logs)| {
            logs.retain(|known| known.log != new.log);
            logs.push(Arc::clone(&new));
        });
        new
    }

    /// The logs of which the subscription has only an unsigned copy.
    pub fn unsigned(&self) -> Vec<LogDescriptor> {
        self.unsigned.lock().clone()
    }

    pub fn set_unsigned(&self, logs: Vec<LogDescriptor>) {
        *self.unsigned.lock() = logs;
    }

    pub fn remove(&self, log: LogId) {
        self.unsigned.lock().retain(|unsigned| unsigned.id() != log);
        self.logs.send_modify(|(_, logs)| logs.retain(|replica| replica.log != log));
    }

    /// Reports that the state stream has lost commits. While the author is idle, only a forwarding session notices.
    pub fn report_state_loss(&self) {
        // A worker that is not waiting reloads the state anyway.
        self.state_loss.notify_waiters();
    }

    pub async fn state_lost(&self) {
        self.state_loss.notified().await;
    }

    /// Records that the author has responded through another node, and that these logs keep up with it.
    pub fn record_heartbeat(&self) {
        self.heartbeat.send_replace(Some(Instant::now()));
    }

    /// Whether a [heartbeat](Self::record_heartbeat) is recent.
    pub fn reaches_author(&self) -> bool {
        self.heartbeat.borrow().is_some_and(|at| at.elapsed() < HEARTBEAT_TTL)
    }

    pub async fn next_heartbeat(&self) {
        // It cannot fail while `self` holds the sender.
        let _ = self.heartbeat.subscribe().changed().await;
    }

    /// The first operation of a log that is not committed.
    pub fn next(&self, log: LogId) -> OpSeq {
        let head = self.find(log).and_then(|replica| replica.end.borrow().head);
        head.map_or(OpSeq(0), |head| head.seq.next())
    }

    pub fn all(&self) -> Vec<Arc<LogReplica>> {
        self.logs.borrow().1.clone()
    }

    pub fn find(&self, log: LogId) -> Option<Arc<LogReplica>> {
        self.logs.borrow().1.iter().find(|replica| replica.log == log).cloned()
    }
}

fn replica(descriptor: LogDescriptor, subject: LogSubject, end: Tail) -> Arc<LogReplica> {
    let end = watch::Sender::new(end);
    Arc::new(LogReplica {
        log: descriptor.id(),
        descriptor,
        subject,
        query_timed_out: Mutex::default(),
        interrupted: FramePrefix::default(),
        end,
    })
}
