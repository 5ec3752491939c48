//! A write-ahead record of the PUTs and DELETEs that a subscription has in flight, for a restart or a failover.
//!
//! The leader reads the record when it connects to a peer (a session), and replaces it by compare-and-set before each
//! mutation is sent. Once a successor has written it, the old leader can start no further mutation, and the successor
//! knows all that it has started. The old leader read the ETags for their preconditions before that, so none of them
//! refers to a version that the successor wrote.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_nats::lease::Lease;
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use rhio_objects_proto::subscriber::concurrency;
use rhio_objects_proto::writer::bucket::{KeyId, Mutation, RECHECK_WINDOW_MS};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long finished mutations stay in the record if no new one replaces it.
const FLUSH_DELAY: Duration = Duration::from_millis(500);
const MAX_ABANDONED: usize = concurrency::MAX_CONCURRENCY;

/// A 64-bit hash of a key in the local bucket, which is given in parts.
pub fn key_id(parts: &[&str]) -> KeyId {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part.as_bytes());
    }
    let mut id = [0; 8];
    hasher.finalize_xof().fill(&mut id);
    KeyId::from_le_bytes(id)
}

#[derive(Default, Serialize, Deserialize)]
pub struct Record {
    pub in_flight: BTreeSet<Mutation>,
}

#[derive(Debug, Default)]
struct State {
    /// The mutations in flight, by a ticket number that counts up.
    active: BTreeMap<u64, Mutation>,
    next_ticket: u64,
    /// Mutations that ended without a response, oldest first. They may still take effect, so they count as in flight
    /// for `RECHECK_WINDOW_MS`, the time during which a successor rechecks their keys for a late write.
    abandoned: VecDeque<(Instant, Mutation)>,
    /// The last acknowledged record.
    recorded: BTreeSet<Mutation>,
    /// Its version. `None` while a write may have replaced it.
    version: Option<RecordHandle>,
}

impl State {
    fn in_flight(&self) -> BTreeSet<Mutation> {
        let window = Duration::from_millis(RECHECK_WINDOW_MS);
        let abandoned = self.abandoned.iter().filter(|(at, _)| at.elapsed() < window);
        self.active.values().chain(abandoned.map(|(_, mutation)| mutation)).copied().collect()
    }
}

/// Concurrent mutations share one write of the record.
#[derive(Debug, Default)]
pub struct Journal {
    state: Mutex<State>,
    changed: Notify,
    /// Lower tickets are recorded.
    durable: watch::Sender<u64>,
}

/// A recorded mutation. Unless it is [resolved](Self::resolve), it stays in the record after it is dropped.
pub struct Entry<'a> {
    journal: &'a Journal,
    ticket: u64,
    may_apply: bool,
}

impl Entry<'_> {
    /// The server has applied or refused it.
    pub fn resolve(mut self) {
        self.may_apply = false;
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut state = self.journal.state.lock();
        if let Some(mutation) = state.active.remove(&self.ticket).filter(|_| self.may_apply) {
            state.abandoned.retain(|(_, other)| *other != mutation);
            if state.abandoned.len() == MAX_ABANDONED {
                state.abandoned.pop_front();
            }
            state.abandoned.push_back((Instant::now(), mutation));
        }
        self.journal.changed.notify_one();
    }
}

impl Journal {
    /// Waits until the mutation is recorded. If [`run`](Self::run) fails, its session ends and drops the caller.
    pub async fn begin(&self, mutation: Mutation) -> Entry<'_> {
        let ticket = {
            let mut state = self.state.lock();
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            state.active.insert(ticket, mutation);
            ticket
        };
        let mut entry = Entry { journal: self, ticket, may_apply: false };
        self.changed.notify_one();
        // It cannot fail while `self` holds the sender.
        let _ = self.durable.subscribe().wait_for(|durable| *durable > ticket).await;
        entry.may_apply = true;
        entry
    }

    /// The mutations that a successor may have to deal with. Even a finished one may have taken effect after the
    /// takeover.
    pub fn recorded(&self) -> BTreeSet<Mutation> {
        self.state.lock().recorded.clone()
    }

    /// Whether a mutation of this key has ended without a response.
    pub fn is_abandoned(&self, key: KeyId) -> bool {
        self.state.lock().abandoned.iter().any(|(_, Mutation::Write(id) | Mutation::Delete(id))| *id == key)
    }

    /// The mutations that have ended without a response, and when.
    pub fn abandoned(&self) -> Vec<(Instant, Mutation)> {
        self.state.lock().abandoned.iter().copied().collect()
    }

    /// Forgets [abandoned](Self::abandoned) mutations, once their keys are stored for a recheck.
    pub fn forget(&self, reported: &[(Instant, Mutation)]) {
        self.state.lock().abandoned.retain(|abandoned| !reported.contains(abandoned));
        self.changed.notify_one();
    }

    /// Forgets the previous session's mutations, once their keys are stored for a recheck.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        state.abandoned.clear();
        state.recorded.clear();
        state.version = None;
    }

    /// Writes the record for one session. The first write fences the previous leader. Fails with
    /// [`StateError::Conflict`] if another process has written it since `handle` was read.
    pub async fn run(&self, store: &StateStore, lease: &Lease, mut handle: RecordHandle) -> Result<!, StateError> {
        while lease.is_held() {
            let tickets = self.write(store, &mut handle).await?;
            self.durable.send_replace(tickets);
            self.outdated(tickets).await;
        }
        // The router is about to stop.
        std::future::pending().await
    }

    /// Takes the finished mutations out of the record after a session, so that the next one need not recheck them.
    pub async fn flush(&self, store: &StateStore) -> Result<(), StateError> {
        let outdated = {
            let state = self.state.lock();
            state.version.clone().filter(|_| state.in_flight() != state.recorded)
        };
        if let Some(mut handle) = outdated {
            self.write(store, &mut handle).await?;
        }
        Ok(())
    }

    /// Returns the ticket below which all are recorded.
    async fn write(&self, store: &StateStore, handle: &mut RecordHandle) -> Result<u64, StateError> {
        let (record, tickets) = {
            let mut state = self.state.lock();
            state.version = None;
            (Record { in_flight: state.in_flight() }, state.next_ticket)
        };
        store.update_raw_record(handle, serde_json::to_vec(&record).unwrap_or_default().into()).await?;
        let mut state = self.state.lock();
        state.recorded = record.in_flight;
        state.version = Some(handle.clone());
        Ok(tickets)
    }

    /// Waits until a mutation needs a new record, or finished ones have been in it for [`FLUSH_DELAY`].
    async fn outdated(&self, tickets: u64) {
        let mut flush_at = None;
        while self.state.lock().next_ticket == tickets {
            let Some(deadline) = flush_at else {
                self.changed.notified().await;
                let state = self.state.lock();
                flush_at = (state.in_flight() != state.recorded).then(|| Instant::now() + FLUSH_DELAY);
                continue;
            };
            if tokio::time::timeout_at(deadline, self.changed.notified()).await.is_err() {
                return;
            }
        }
    }
}
