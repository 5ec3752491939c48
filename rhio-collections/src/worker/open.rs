//! Opens a session: resumes from the checkpoint if all that it describes is still there, and rebuilds otherwise.

use std::sync::Arc;

use rhio_crdt::Definition;
use tokio::sync::watch;
use tracing::info;

use super::cache::Cache;
use super::checkpoint::Checkpoint;
use super::session::{Fault, Session, holds};
use crate::collection::Collection;
use crate::spec::Resolved;
use crate::status::State;
use crate::store::{Op, Part, Store, StoreError, StreamInfo};

/// What the streams hold at the start.
struct Found {
    /// With its sequence in the index.
    checkpoint: Option<(Checkpoint, u64)>,
    /// Whether the delta stream has the messages that the checkpoint names.
    has_anchors: bool,
    deltas: StreamInfo,
    index: StreamInfo,
}

impl Found {
    async fn read(store: &Store) -> Result<Self, StoreError> {
        let (record, deltas, index) =
            tokio::try_join!(store.checkpoint(), store.info(Part::Deltas), store.info(Part::Index))?;
        let checkpoint = record.and_then(|record| Some((Checkpoint::decode(&record.payload)?, record.seq)));
        let mut has_anchors = true;
        if let Some((checkpoint, _)) = &checkpoint {
            for anchor in checkpoint.horizon.map(|horizon| horizon.anchor).into_iter().chain([checkpoint.anchor]) {
                has_anchors &= holds(store, anchor).await?;
            }
        }
        Ok(Self { checkpoint, has_anchors, deltas, index })
    }

    /// The checkpoint under this definition, or the reason for a rebuild.
    fn resume(&self, definition: &Definition) -> Result<Checkpoint, &'static str> {
        let (checkpoint, seq) = self.checkpoint.as_ref().ok_or("the index has no usable checkpoint")?;
        if !self.has_anchors || !checkpoint.fits_deltas(&self.deltas) {
            return Err("the delta stream lost messages");
        }
        // Only an interrupted flush leaves messages after the checkpoint.
        if !checkpoint.fits_index(&self.index) || (checkpoint.horizon.is_none() && *seq != self.index.last_seq) {
            return Err("the index lost messages or was written by another client");
        }
        let mut checkpoint = checkpoint.clone();
        checkpoint.redefine(definition).map(|()| checkpoint)
    }
}

impl Session {
    /// Returns a session whose index and view reflect the delta stream. `damage` forces a rebuild, and is cleared once
    /// the index is purged.
    pub(super) async fn open(
        collection: &Collection,
        spec: &mut watch::Receiver<Arc<Resolved>>,
        damage: &mut Option<String>,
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
        collection.report(|status| status.generation += 1);

        let resumed = damage.as_deref().map_or_else(|| found.resume(&definition), Err);
        let (mut progress, stored, stored_seq, index_seq) = match (resumed, &found.checkpoint) {
            (Ok(progress), Some((stored, seq))) => (progress, stored.clone(), *seq, found.index.last_seq),
            (resumed, _) => {
                if found.deltas.last_seq > 0 || found.index.last_seq > 0 {
                    let (collection_name, reason) = (collection.name(), resumed.err().unwrap_or_default());
                    info!(code = "collection_rebuild", collection = collection_name, "rebuilding the index: {reason}");
                    collection
                        .report(|status| (status.state, status.rebuilds) = (State::Rebuilding, status.rebuilds + 1));
                    store.purge_index().await?;
                }
                *damage = None;
                let mut empty = Checkpoint::new(&definition, &found.deltas);
                empty.names = resolved.names();
                let first = writer.write(&[Op::Checkpoint { payload: empty.encode(), expected: Some(0) }]).await?;
                let seq = first.into_iter().next().ok_or_else(Fault::index_changed)?.map_err(Fault::store)?;
                (empty.clone(), empty, seq, seq)
            }
        };
        progress.names = resolved.names();

        let mut session = Self {
            collection: collection.clone(),
            follower: store.follow(progress.anchor.seq + 1).await?,
            store,
            definition,
            writer,
            cache: Cache::default(),
            progress,
            stored,
            stored_seq,
            index_seq,
            duplicates: Vec::new(),
            flush_at: None,
            is_live: false,
            rejection_logged: None,
        };
        // Stores a new definition before anything is folded under it.
        session.flush().await?;
        session.catch_up().await?;
        session.repair_view().await?;
        session.flush().await?;
        session.check_index().await?;
        Ok(session)
    }
}
