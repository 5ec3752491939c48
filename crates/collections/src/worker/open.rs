//! Opens a session: resumes from the checkpoint if all that it describes is still there, and rebuilds otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::throttle::Throttle;
use rhio_crdt::Definition;
use tokio::sync::watch;
use tracing::{info, warn};

use super::cache::{Cache, Presence};
use super::checkpoint::Checkpoint;
use super::pipeline::streak::Streak;
use super::purge_plan::Purge;
use super::recovery::Carryover;
use super::session::{Fault, Session, holds};
use crate::collection::Collection;
use crate::spec::Resolved;
use crate::status::{Recovery, State};
use crate::store::{Op, Part, Rejection, Store, StoreError, StreamInfo};

const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the streams hold at the start.
struct Found {
    /// With its sequence in the index.
    checkpoint: Option<(Checkpoint, u64)>,
    /// Whether the delta stream lacks messages that the checkpoint covers.
    has_loss: bool,
    deltas: StreamInfo,
    index: StreamInfo,
}

impl Found {
    async fn read(store: &Store) -> Result<Self, StoreError> {
        let (record, deltas, index) =
            tokio::try_join!(store.checkpoint(), store.info(Part::Deltas), store.info(Part::Index))?;
        let checkpoint = record.and_then(|record| Some((Checkpoint::decode(&record.payload)?, record.seq)));
        let has_loss = match &checkpoint {
            Some((checkpoint, _)) => has_loss(store, checkpoint, &deltas).await?,
            None => false,
        };
        Ok(Self { checkpoint, has_loss, deltas, index })
    }

    /// The checkpoint under this definition, or the reason for a rebuild.
    fn resume(&self, definition: &Definition) -> Result<Checkpoint, &'static str> {
        let (checkpoint, seq) = self.checkpoint.as_ref().ok_or("the index has no usable checkpoint")?;
        if self.has_loss {
            return Err("the delta stream lost messages");
        }
        if checkpoint.deleting > 0 {
            return Err("a purge of erased deltas was interrupted");
        }
        // Only an interrupted flush leaves messages after the checkpoint.
        if !checkpoint.fits_index(&self.index) || (checkpoint.horizon.is_none() && *seq != self.index.last_seq) {
            return Err("the index lost messages or was written by another client");
        }
        let mut checkpoint = checkpoint.clone();
        checkpoint.redefine(definition).map(|()| checkpoint)
    }
}

/// Whether the delta stream lacks messages that a fold has read.
async fn has_loss(store: &Store, fold: &Checkpoint, deltas: &StreamInfo) -> Result<bool, StoreError> {
    let mut is_intact = fold.fits_deltas(deltas);
    for anchor in fold.horizon.map(|horizon| horizon.anchor).into_iter().chain([fold.anchor]) {
        is_intact = is_intact && holds(store, anchor).await?;
    }
    Ok(!is_intact)
}

impl Carryover {
    /// Looks for a loss since the checkpoint or the last session, and returns the stage of recovery to start in.
    async fn assess(&mut self, store: &Store, found: &Found) -> Result<Option<Recovery>, StoreError> {
        let stored = found.checkpoint.as_ref().map(|(checkpoint, _)| checkpoint);
        let mut is_lost = found.has_loss;
        if let Some(last) = &self.progress {
            is_lost = is_lost || has_loss(store, last, &found.deltas).await?;
        }
        if is_lost {
            self.has_loss = true;
            stored.into_iter().chain(&self.progress).for_each(|fold| self.known.merge(&fold.seen));
        }
        let earlier = self.progress.as_ref().or(stored).and_then(|fold| fold.recovery);
        Ok(if self.has_loss { Some(Recovery::Holding) } else { earlier })
    }
}

impl Session {
    /// Returns a session whose index reflects the delta stream. So does its view, unless a recovery holds it.
    pub(super) async fn open(
        collection: &Collection,
        spec: &mut watch::Receiver<Arc<Resolved>>,
        carryover: &mut Carryover,
    ) -> Result<Self, Fault> {
        let store = collection.store().clone();
        store.ensure().await?;
        let mut writer = store.writer().await?;
        let found = Found::read(&store).await?;
        if let Some((checkpoint, _)) = &found.checkpoint {
            collection.remember(checkpoint.names.clone());
        }
        let resolved = spec.borrow_and_update().clone();
        let definition = resolved.definition.clone();
        let has_sources = !resolved.other_keys().is_empty();
        let recovery = carryover.assess(&store, &found).await?.filter(|_| has_sources);
        collection.report(|status| {
            (status.generation, status.recovery) = (status.generation + 1, recovery);
            status.caught_up.clear();
            (status.blocked, status.purge_failure) = (None, None);
        });

        let resumed = carryover.damage.as_deref().map_or_else(|| found.resume(&definition), Err);
        let (mut progress, stored, stored_seq, index_seq) = match (resumed, &found.checkpoint) {
            (Ok(progress), Some((stored, seq))) => (progress, stored.clone(), *seq, found.index.last_seq),
            (resumed, _) => {
                if found.deltas.last_seq > 0 || found.index.last_seq > 0 {
                    let collection_name = collection.name();
                    let reason = resumed.err().unwrap_or_default();
                    info!(code = "collection_rebuild", collection = collection_name, "rebuilding the index: {reason}");
                    collection
                        .report(|status| (status.state, status.rebuilds) = (State::Rebuilding, status.rebuilds + 1));
                    store.purge_index().await?;
                }
                carryover.damage = None;
                let mut empty = Checkpoint::new(&definition, &found.deltas);
                (empty.names, empty.recovery) = (resolved.names(), recovery);
                let first = writer.write(&[Op::Checkpoint { payload: empty.encode(), expected: Some(0) }]).await?;
                match first.into_iter().next().ok_or_else(Fault::index_changed)? {
                    Ok(seq) => (empty.clone(), empty, seq, seq),
                    Err(Rejection::Refused(error)) if error.is_full() => {
                        (empty.clone(), empty, 0, found.index.last_seq)
                    }
                    Err(rejection) => return Err(Fault::store(rejection)),
                }
            }
        };
        (progress.names, progress.recovery) = (resolved.names(), recovery);
        let is_holding = recovery == Some(Recovery::Holding);
        // Nothing is written to a stale view before it is repaired.
        progress.view.is_stale |= is_holding;

        let mut session = Self {
            collection: collection.clone(),
            follower: Some(store.follow(progress.anchor.seq + 1).await?),
            streak: Streak::default(),
            store,
            definition,
            writer,
            cache: Cache::default(),
            presence: Presence::default(),
            purge: Purge::default(),
            planned: None,
            applied: None,
            buffered: Vec::new(),
            trust_until: None,
            account_free_bytes: None,
            progress,
            stored,
            stored_seq,
            index_seq,
            duplicates: Vec::new(),
            unwritten: BTreeMap::new(),
            blocked: None,
            flush_at: None,
            gradual_flush: None,
            is_live: false,
            rejection_log: Throttle::new(REJECTION_LOG_INTERVAL),
        };
        session.synchronize(carryover, is_holding).await?;
        Ok(session)
    }

    /// Brings the index up to date with the delta stream, and the view too unless a recovery holds it.
    async fn synchronize(&mut self, carryover: &mut Carryover, is_holding: bool) -> Result<(), Fault> {
        // Stores a new definition before anything is folded under it. If storage is full, the next flush stores it
        // with the horizon, before any state.
        self.flush().await?;
        self.stored = self.progress.clone();
        carryover.progress = Some(self.progress.clone());
        if std::mem::take(&mut carryover.has_loss) {
            warn!(
                code = "collection_deltas_lost",
                collection = self.collection.name(),
                "the delta stream lost messages; those that another member has are recovered"
            );
        }
        let deltas = self.catch_up().await?;
        self.report_history(&deltas).await;
        if !is_holding {
            self.repair_view().await?;
        }
        self.flush().await?;
        self.check_index().await?;
        Ok(())
    }
}
