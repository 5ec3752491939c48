//! Authors that have signed two logs where there should be one. A log that breaks off where this node's copy goes on is
//! compared with that copy; what proves a fork is kept in the state stream, and shown to whoever looks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rhio_core::fork::Fork;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::About;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::{Frame, Pull, Want};
use rhio_nats::state::StateStore;
use rhio_net::connection::Connection;
use rhio_net::stream;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::replica::LogReplica;
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// Logs that are remembered; an author that forks more is known well enough.
const MAX_FORKS: usize = 1024;
/// How long a comparison may take, with a node that shows one operation.
const ANSWER: Duration = Duration::from_secs(5);
/// How long operators are told of a fork after it was proven, in milliseconds.
const TOLD_FOR: u64 = 7 * 86_400_000;

/// The proofs that this node has.
#[derive(Debug)]
pub struct Forks {
    state: Arc<StateStore>,
    /// By log, each with when it was found, in milliseconds since the Unix epoch.
    known: Mutex<BTreeMap<LogId, (u64, Arc<Fork>)>>,
}

impl Forks {
    /// None is known until they are [loaded](Self::load).
    pub fn new(state: Arc<StateStore>) -> Self {
        Self { state, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<LogId, (u64, Arc<Fork>)>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads what the state stream has.
    pub async fn load(&self, stop: CancellationToken) {
        let reading = retry("failed to load recorded log forks", MAX_BACKOFF, || self.state.forks());
        let Some(stored) = stop.run_until_cancelled(reading).await else { return };
        let forks = stored.into_iter().filter_map(|(found, raw)| Some((found, Fork::read(raw).ok()?)));
        self.known().extend(forks.map(|(found, fork)| (fork.first().log(), (found, Arc::new(fork)))));
    }

    /// All of them.
    pub fn list(&self) -> Vec<Arc<Fork>> {
        self.known().values().map(|(_, fork)| Arc::clone(fork)).collect()
    }

    /// Those of these authors that an operator is told of. What an author does with the log since makes no difference: else
    /// whoever has its key could end that.
    pub fn told(&self, authors: &BTreeSet<PublicKey>) -> Vec<Arc<Fork>> {
        let (known, now) = (self.known(), now_millis());
        let is_told = |(found, fork): &&(u64, Arc<Fork>)| {
            now < found.saturating_add(TOLD_FOR) && authors.contains(&fork.first().author())
        };
        known.values().filter(is_told).map(|(_, fork)| Arc::clone(fork)).collect()
    }

    /// Compares a node's version of a log with this node's copy, and remembers what that proves. `told`: where the log ends
    /// there, if it has said so. Returns whether something new is proven.
    pub async fn examine(&self, connection: &Connection, held: &LogReplica, told: Option<Head>) -> bool {
        if self.known().contains_key(&held.log) || self.known().len() >= MAX_FORKS {
            return false;
        }
        let comparing = tokio::time::timeout(ANSWER, self.compare(connection, held, told));
        let Ok(Some(fork)) = comparing.await else { return false };
        if let Err(error) = self.state.put_fork(&fork).await {
            warn!(
                code = "fork_evidence_not_stored",
                %error,
                "failed to store the evidence of a log fork; save it from /api/v1/forks before rhio restarts"
            );
        }
        self.known().insert(held.log, (now_millis(), Arc::new(fork)));
        true
    }

    async fn compare(&self, connection: &Connection, held: &LogReplica, told: Option<Head>) -> Option<Fork> {
        let end = held.end().borrow().head?.seq;
        // The last number that both have.
        let end = told.map_or(end, |told| told.seq.min(end));
        let stored = self.state.find(&held.subject, end).await.ok()??;
        let own = stored.operations(&self.state).ok()?.into_iter().find(|operation| operation.seq() == end)?;
        if told == Some(own.head()) {
            return None;
        }
        let want = match &held.descriptor.about {
            About::Messages(source) => Want::Messages { filter: source.filter.clone(), floors: Vec::new() },
            About::Bucket(_) => Want::Bucket,
        };
        // Without a word of what is here it shows what it has under the same number, and what follows.
        let pull = Pull { log: held.log, next: end, held: None, want };
        let (mut writer, mut reader) = stream::open(connection).await.ok()?;
        writer.send(&Frame::Pull(pull)).await.ok()?;
        for _ in 0..2 {
            let Some(Frame::Batch(batch)) = reader.next().await.ok()? else { return None };
            // What it proves is kept for long, and the records that came along with it are not.
            let other = Operation::verify(Bytes::copy_from_slice(&batch.operation)).ok()?;
            let fork = Fork::of(own.clone(), other);
            if fork.is_some() {
                return fork;
            }
        }
        None
    }
}
