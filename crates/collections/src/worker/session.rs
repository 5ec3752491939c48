//! The state of one session, and the checks that its streams still hold what it has read and written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::throttle::Throttle;
use rhio_crdt::Definition;
use rhio_nats::fault::ServerFault;
use tokio::time::{Instant, timeout};

use super::cache::{Cache, Presence};
use super::checkpoint::{Anchor, Checkpoint};
use super::pipeline::streak::Streak;
use super::pipeline::{Applied, InFlight, Planned};
use super::purge_plan::Purge;
use crate::collection::Collection;
use crate::store::{Part, Store, StoreError, StreamInfo, StreamReader, Writer};

/// The timeouts of a read's first attempts. The last one has the store's own.
const READ_TIMEOUTS: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];

/// What ends a session.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the delta stream lost messages")]
    Deltas,
    /// The next session rebuilds the index.
    #[error("{0}")]
    Index(String),
}

impl Fault {
    pub(super) fn store(error: impl Into<StoreError>) -> Self {
        Self::Store(error.into())
    }

    pub(super) fn index_changed() -> Self {
        Self::Index("the index lost messages or was written by another client".into())
    }

    pub(super) fn server_fault(&self) -> Option<ServerFault> {
        match self {
            Self::Store(error) => Some(error.fault()),
            Self::Deltas | Self::Index(_) => None,
        }
    }
}

/// A flush whose states are written in parts, beside the batches of local writes.
///
/// The cache counts its states as clean, so it must not rotate before the flush has ended.
pub(super) struct GradualFlush {
    /// The encoded states that are not sent yet, by entity.
    pub(super) states: Vec<(String, Bytes)>,
    /// The fold at its start, which is stored after the states.
    pub(super) checkpoint: Checkpoint,
}

pub(super) struct Session {
    pub(super) collection: Collection,
    pub(super) store: Store,
    pub(super) definition: Arc<Definition>,
    pub(super) writer: Writer,
    /// Reads the delta stream. `None` during a long `streak`, when the checks before appends find the deltas of others.
    pub(super) follower: Option<StreamReader>,
    pub(super) streak: Streak,
    pub(super) cache: Cache,
    pub(super) presence: Presence,
    pub(super) purge: Purge,
    /// The batch of writes that is appended next.
    pub(super) planned: Option<Planned>,
    /// The batch of writes whose KV keys are not written yet.
    pub(super) applied: Option<Applied>,
    /// Durable writes whose KV keys a failed step has left to the next session.
    pub(super) buffered: Vec<InFlight>,
    /// Under concurrent load, batches skip the check of the delta stream until this time.
    pub(super) trust_until: Option<Instant>,
    /// What the account's limit still admits, and when to ask again.
    pub(super) account_free_bytes: Option<(Option<u64>, Instant)>,
    /// The fold so far.
    pub(super) progress: Checkpoint,
    /// The checkpoint in the index, apart from a new definition that is not stored yet.
    pub(super) stored: Checkpoint,
    /// Its sequence there; 0 if storage was too full for the first one.
    pub(super) stored_seq: u64,
    /// The index's last sequence.
    pub(super) index_seq: u64,
    /// Duplicates whose markers the index lacks.
    pub(super) duplicates: Vec<u64>,
    /// KV updates that full storage refused, by key. No checkpoint is written before them.
    pub(super) unwritten: BTreeMap<String, Option<Bytes>>,
    /// Set from when full storage refuses a write to the index or the KV bucket until a flush succeeds.
    pub(super) blocked: Option<StoreError>,
    /// When the index is written next, if it lags.
    pub(super) flush_at: Option<Instant>,
    pub(super) gradual_flush: Option<GradualFlush>,
    /// False during the initial replay, whose changes the view may have already.
    pub(super) is_live: bool,
    pub(super) rejection_log: Throttle<Instant>,
}

impl Session {
    /// Verifies that the delta stream holds every applied message, and returns its state. A session does this after it
    /// receives messages or writes and before it applies them, so it never builds on a history that is gone.
    pub(super) async fn check_deltas(&self) -> Result<StreamInfo, Fault> {
        let (info, is_held) = tokio::try_join!(self.info(Part::Deltas), holds(&self.store, self.progress.anchor))?;
        if is_held && self.progress.fits_deltas(&info) { Ok(info) } else { Err(Fault::Deltas) }
    }

    /// Verifies that the index is as this session left it, and returns its state.
    pub(super) async fn check_index(&self) -> Result<StreamInfo, Fault> {
        let info = self.info(Part::Index).await?;
        let is_intact = info.last_seq == self.index_seq && (self.stored_seq == 0 || self.stored.fits_index(&info));
        if is_intact { Ok(info) } else { Err(Fault::index_changed()) }
    }

    pub(super) async fn info(&self, part: Part) -> Result<StreamInfo, StoreError> {
        retry(|| self.store.info(part)).await
    }

    pub(super) fn publish_counts(&self) {
        self.collection.report(|status| {
            (status.entities, status.rejected) = (self.progress.entities, self.progress.rejected);
            status.hidden = self.progress.hidden;
            status.seen = self.progress.seen.len();
            status.deltas.clone_from(&self.progress.deltas);
            status.last_rejection.clone_from(&self.progress.last_rejection);
        });
    }
}

/// Whether the delta stream has this message.
pub(super) async fn holds(store: &Store, anchor: Anchor) -> Result<bool, StoreError> {
    if anchor.seq == 0 {
        return Ok(true);
    }
    let record = retry(|| store.delta(anchor.seq)).await?;
    Ok(record.is_some_and(|record| Anchor::new(record.seq, &record.payload) == anchor))
}

/// Repeats a read that gets no response. A cluster drops requests while it elects a stream's leader, which is brief.
pub(super) async fn retry<F: Future>(read: impl Fn() -> F) -> F::Output {
    for limit in READ_TIMEOUTS {
        if let Ok(result) = timeout(limit, read()).await {
            return result;
        }
    }
    read().await
}
