//! Loads states from the index, and writes changed ones behind the replies.

use std::collections::HashSet;
use std::time::Duration;

use rhio_crdt::{EntityState, Seen};
use tokio::time::Instant;

use super::admission::{Rejected, admit};
use super::cache::{Entry, Filter};
use super::checkpoint::{Checkpoint, Horizon};
use super::session::{Fault, Session, retry};
use super::stored::Stored;
use crate::store::{Op, Rejection, StoreError, record_id};

/// How long the index may lag.
pub(super) const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// The messages by which it may lag, and that a restart replays.
const MAX_LAG: u64 = 8192;

impl Session {
    /// Brings entities into the cache.
    pub(super) async fn load(&mut self, ids: Vec<&str>) -> Result<(), Fault> {
        let missing = self.uncached(ids);
        let entries = self.fetch(&missing).await?;
        self.keep(&missing, entries);
        Ok(())
    }

    /// The same, while [checking the delta stream](Self::check_deltas). Returns whether that has unread messages.
    pub(super) async fn load_checked(&mut self, ids: Vec<&str>) -> Result<bool, Fault> {
        let missing = self.uncached(ids);
        let (entries, info) = tokio::try_join!(self.fetch(&missing), self.check_deltas())?;
        self.keep(&missing, entries);
        Ok(info.messages > self.progress.messages)
    }

    /// The entities that need a lookup. The others are in the cache afterwards.
    fn uncached<'a>(&mut self, mut ids: Vec<&'a str>) -> Vec<&'a str> {
        ids.retain(|id| {
            let is_cached = self.cache.touch(id);
            let is_new = !is_cached && self.presence.is_absent(id);
            if is_new {
                self.cache.insert((*id).to_owned(), Entry::default());
            }
            !is_cached && !is_new
        });
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn keep(&mut self, ids: &[&str], entries: Vec<Entry>) {
        self.presence.count_misses(entries.iter().filter(|entry| entry.first == 0).count());
        ids.iter().zip(entries).for_each(|(id, entry)| self.cache.insert((*id).to_owned(), entry));
    }

    /// Reads which entities have a state, if that saves more lookups than it costs.
    async fn scan_presence_if_due(&mut self) -> Result<(), Fault> {
        if !self.presence.wants_scan(self.progress.index_entries) {
            return Ok(());
        }
        self.complete_applied().await?;
        let scanning = async {
            let mut scan = self.store.scan_index().await?;
            let mut filter = Filter::new();
            let mut messages = 0;
            while let Some(record) = scan.next().await? {
                record_id(&record).inspect(|id| filter.insert(id));
                messages += 1;
            }
            self.cache.dirty_ids().for_each(|id| filter.insert(id));
            Ok::<_, StoreError>((filter, messages))
        };
        // An entity that the filter lacks would lose its state with the next write. Without a filter, lookups go on.
        let scanned = scanning.await.ok();
        let index = self.check_index().await?;
        let complete = scanned.filter(|(_, messages)| *messages == index.messages);
        self.presence.end_scan(complete.map(|(filter, _)| filter));
        Ok(())
    }

    async fn fetch(&self, ids: &[&str]) -> Result<Vec<Entry>, Fault> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let records = retry(|| self.store.states(ids)).await?;
        // A state that is absent or old may be the result of a loss.
        self.check_index().await?;
        let mut entries = Vec::with_capacity(ids.len());
        for (id, record) in ids.iter().zip(records) {
            let Some(record) = record else {
                entries.push(Entry::default());
                continue;
            };
            let unreadable = || Fault::Index(format!("message {} of the index is an unreadable state", record.seq));
            entries.push(match Stored::decode(&record.payload).ok_or_else(unreadable)? {
                Stored { first, state: Some(state), .. } => Entry::new(state, first, record.payload.len()),
                Stored { first, last, state: None } => {
                    Entry::new(Box::pin(self.refold(id, first, last)).await?, first, self.store.max_payload())
                }
            });
        }
        Ok(entries)
    }

    /// Folds a state that is too large for the index from the entity's deltas.
    async fn refold(&self, id: &str, first: u64, last: u64) -> Result<EntityState, Fault> {
        let mut state = EntityState::default();
        let mut seen = Seen::default();
        let mut keys = HashSet::new();
        let mut scan = self.store.scan(Some(id), first).await?;
        while let Some(record) = scan.next().await.map_err(Fault::store)?.filter(|record| record.seq <= last) {
            match admit(&self.store, &self.definition, &record) {
                Ok(delta) if seen.insert(delta.id) => {
                    state.apply(&delta, delta.key.is_some_and(|key| !keys.insert(key)))
                }
                Err(Rejected { delta: Some(delta), breaks_schema: true, .. }) => state.apply_invalid(&delta),
                _ => {}
            }
        }
        self.check_deltas().await?;
        state.sequence = last;
        Ok(state)
    }

    /// Flushes and evicts as needed. Entities must be loaded again afterwards.
    pub(super) async fn flush_if_due(&mut self) -> Result<(), Fault> {
        let is_due = self.flush_at.is_some_and(|at| at <= Instant::now());
        let is_lagging =
            self.blocked.is_none() && self.progress.messages.saturating_sub(self.stored.messages) >= MAX_LAG;
        if is_due || is_lagging || self.cache.is_full() {
            self.flush().await?;
        }
        if self.cache.is_full() {
            self.cache.rotate();
        }
        Box::pin(self.scan_presence_if_due()).await
    }

    /// Flushes if a member has reported another delta format. It may be offline when that is needed after a restart.
    pub(super) async fn flush_formats(&mut self) -> Result<(), Fault> {
        if self.progress.formats == self.collection.status().formats { Ok(()) } else { self.flush().await }
    }

    /// Writes all that is only in memory. If storage is full, the session is blocked and retries later.
    pub(super) async fn flush(&mut self) -> Result<(), Fault> {
        self.complete_applied().await?;
        self.flush_at = None;
        match self.write_changes().await {
            Ok(()) => {
                self.unblock();
                Ok(())
            }
            Err(Fault::Store(error)) if error.is_full() => self.block(error),
            Err(fault) => Err(fault),
        }
    }

    /// Writes the changed states, then the checkpoint. The old checkpoint first gets a horizon, so that a session after
    /// a crash can determine whether the stream still has the deltas in those states.
    async fn write_changes(&mut self) -> Result<(), Fault> {
        self.retry_view().await?;
        self.progress.formats = self.collection.status().formats;
        if self.cache.dirty_ids().next().is_some() || !self.duplicates.is_empty() {
            let Checkpoint { anchor, entities, hidden, .. } = self.progress;
            let here = Horizon { anchor, entities, hidden };
            let mut intent = self.stored.clone();
            intent.horizon = Some(self.progress.horizon.unwrap_or(here));
            self.write_checkpoint(intent).await?;

            let max_payload = self.store.max_payload();
            let states = self.cache.encode_dirty(|entry| Stored::encode(entry.first, &entry.state, max_payload));
            let states = states.iter().map(|(id, payload)| Op::State { id, payload: payload.clone(), expected: None });
            let ops: Vec<_> = states.chain(self.duplicates.drain(..).map(|seq| Op::Duplicate { seq })).collect();
            self.write_index(&ops).await?;
        }
        if self.progress != self.stored || self.blocked.is_some() || self.stored_seq == 0 {
            self.write_checkpoint(self.progress.clone()).await?;
        }
        Ok(())
    }

    async fn write_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), Fault> {
        self.write_index(&[Op::Checkpoint { payload: checkpoint.encode(), expected: Some(self.stored_seq) }]).await?;
        (self.stored, self.stored_seq) = (checkpoint, self.index_seq);
        Ok(())
    }

    /// What full storage refuses is kept for the next flush.
    async fn write_index(&mut self, ops: &[Op<'_>]) -> Result<(), Fault> {
        let results = self.writer.write(ops).await?;
        let expected = self.index_seq + 1..=self.index_seq + results.iter().flatten().count() as u64;
        let mut outcome = Ok(());
        for (op, result) in ops.iter().zip(results) {
            match result {
                Ok(seq) if expected.contains(&seq) => {
                    if let Op::State { id, .. } = op {
                        self.cache.mark_clean(id);
                    }
                }
                Ok(_) | Err(Rejection::Conflict) => return Err(Fault::index_changed()),
                Err(Rejection::Refused(error)) if error.is_full() => {
                    if let Op::Duplicate { seq } = op {
                        self.duplicates.push(*seq);
                    }
                    outcome = Err(error.into());
                }
                Err(rejection) => return Err(Fault::store(rejection)),
            }
        }
        self.index_seq = *expected.end();
        outcome
    }
}
