//! Detects forks. A log is an author's chain of numbered, signed operations, and a fork is two operations that cannot
//! both belong to it. When a peer's version differs from this node's copy, the peer's operation is fetched and
//! compared.
//!
//! The two signed operations are the proof. It is stored in rhio's JetStream state stream and shown in the API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::About;
use rhio_core::log::fork::Fork;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::{Frame, Pull, Want};
use rhio_nats::state::StateStore;
use rhio_net::{Connection, stream};
use tracing::warn;

use super::replica::LogReplica;
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

const MAX_FORKS: usize = 1024;
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fork is reported after it was proven.
const REPORT_PERIOD_MS: u64 = 7 * 86_400_000;

#[derive(Debug)]
pub struct Forks {
    state: Arc<StateStore>,
    /// Each with the time of detection, in Unix milliseconds.
    known: Mutex<BTreeMap<LogId, (u64, Arc<Fork>)>>,
}

impl Forks {
    pub fn new(state: Arc<StateStore>) -> Self {
        Self { state, known: Mutex::default() }
    }

    pub async fn load(&self) {
        let stored = retry("failed to load recorded log forks", MAX_BACKOFF, || self.state.forks()).await;
        let forks = stored.into_iter().filter_map(|(found, raw)| Some((found, Fork::read(raw).ok()?)));
        self.known.lock().extend(forks.map(|(found, fork)| (fork.first().log(), (found, Arc::new(fork)))));
    }

    pub fn list(&self) -> Vec<Arc<Fork>> {
        self.known.lock().values().map(|(_, fork)| Arc::clone(fork)).collect()
    }

    /// These authors' recent forks. Only time clears one; otherwise anyone with the author's key could hide it.
    pub fn recent(&self, authors: &BTreeSet<PublicKey>) -> Vec<Arc<Fork>> {
        let known = self.known.lock();
        let now = now_millis();
        let is_recent = |(found, fork): &&(u64, Arc<Fork>)| {
            now < found.saturating_add(REPORT_PERIOD_MS) && authors.contains(&fork.first().author())
        };
        known.values().filter(is_recent).map(|(_, fork)| Arc::clone(fork)).collect()
    }

    /// Compares a peer's version of a log with this node's copy. `theirs` is the peer's last operation, if known.
    /// Returns whether that proved a new fork.
    pub async fn check(&self, connection: &Connection, replica: &LogReplica, theirs: Option<Head>) -> bool {
        if self.known.lock().contains_key(&replica.log) || self.known.lock().len() >= MAX_FORKS {
            return false;
        }
        let comparing = tokio::time::timeout(COMPARE_TIMEOUT, self.compare(connection, replica, theirs));
        let Ok(Some(fork)) = comparing.await else { return false };
        if let Err(error) = self.state.put_fork(&fork).await {
            warn!(
                code = "fork_evidence_not_stored",
                %error,
                "failed to store the evidence of a log fork; save it from /api/v1/forks before rhio restarts"
            );
        }
        self.known.lock().insert(replica.log, (now_millis(), Arc::new(fork)));
        true
    }

    async fn compare(&self, connection: &Connection, replica: &LogReplica, theirs: Option<Head>) -> Option<Fork> {
        let end = replica.end().borrow().head?.seq;
        // The last number that both have.
        let end = theirs.map_or(end, |theirs| theirs.seq.min(end));
        let stored = self.state.find(&replica.subject, end).await.ok()??;
        let own = stored.operations(&self.state).ok()?.into_iter().find(|operation| operation.seq() == end)?;
        if theirs == Some(own.head()) {
            return None;
        }
        let want = match &replica.descriptor.about {
            About::Messages(source) => Want::Messages { filter: source.filter.clone(), watermarks: Vec::new() },
            About::Bucket(_) => Want::Bucket,
        };
        // Without a hash to match (`previous`), the peer starts at its own operation with this number. That proves a fork
        // if it differs from `own`, and the next one does if it does not link back to `own`.
        let pull = Pull { log: replica.log, next: end, previous: None, want };
        let (mut writer, mut reader) = stream::open(connection).await.ok()?;
        writer.send(&Frame::Pull(pull)).await.ok()?;
        for _ in 0..2 {
            let Some(Frame::Batch(batch)) = reader.next().await.ok()? else { return None };
            // Copied, so that the long-lived proof does not pin the batch's payloads.
            let other = Operation::verify(Bytes::copy_from_slice(&batch.operation)).ok()?;
            let fork = Fork::of(own.clone(), other);
            if fork.is_some() {
                return fork;
            }
        }
        None
    }
}
