//! Loads states from the index, and writes changed ones behind the replies.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use rhio_crdt::{EntityState, Seen};
use tokio::time::Instant;

use super::admission::{Rejected, admit};
use super::cache::{Entry, Filter};
use super::checkpoint::{Checkpoint, Horizon};
use super::session::{Fault, GradualFlush, Session, retry};
use super::stored::Stored;
use crate::store::{Op, Rejection, StoreError, record_id};

/// How long the index may lag.
pub(super) const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// The messages by which it may lag, and that a restart replays.
const MAX_LAG: u64 = 8192;
/// The states that a step writes for each of its deltas, and in addition. A flush then ends before the cache is full again.
const STATES_PER_DELTA: usize = 2;
const STATES_PER_STEP: usize = 64;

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
    pub(super) fn uncached<'a>(&mut self, mut ids: Vec<&'a str>) -> Vec<&'a str> {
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
        if self.gradual_flush.is_some() || !self.presence.wants_scan(self.progress.index_entries) {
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
        if let Some(flush) = &self.gradual_flush {
            if !flush.states.is_empty() && self.is_committing() && self.blocked.is_none() && !self.cache.is_full() {
                return Ok(());
            }
            Box::pin(self.finish_gradual_flush()).await?;
        }
        let is_due = self.flush_at.is_some_and(|at| at <= Instant::now());
        let is_lagging =
            self.blocked.is_none() && self.progress.messages.saturating_sub(self.stored.messages) >= MAX_LAG;
        if is_due || is_lagging || self.cache.is_full() {
            self.complete_applied().await?;
            if self.planned.is_some() && self.blocked.is_none() && self.duplicates.is_empty() {
                Box::pin(self.start_gradual_flush()).await?;
            } else {
                self.flush().await?;
            }
        }
        if self.cache.is_full() {
            self.cache.rotate();
        }
        Box::pin(self.scan_presence_if_due()).await
    }

    /// Stores the horizon, and leaves the changed states to the next steps of local writes. The cache may rotate once
    /// directly afterwards, which keeps those states in its old generation.
    async fn start_gradual_flush(&mut self) -> Result<(), Fault> {
        self.flush_at = None;
        if let Err(fault) = self.write_horizon().await {
            return self.block_if_full(fault);
        }
        let states = self.encode_dirty();
        states.iter().for_each(|(id, _)| self.cache.mark_clean(id));
        self.gradual_flush = Some(GradualFlush { states, checkpoint: self.progress.clone() });
        Ok(())
    }

    /// The states to write beside this many deltas. Pass the results to [`record_states`](Self::record_states).
    pub(super) fn next_states(&mut self, deltas: usize) -> Vec<(String, Bytes)> {
        let Some(GradualFlush { states, .. }) = &mut self.gradual_flush else { return Vec::new() };
        states.split_off(states.len().saturating_sub(STATES_PER_DELTA * deltas + STATES_PER_STEP))
    }

    /// Takes the results of a part of a gradual flush. Full storage cancels it, and blocks the session.
    pub(super) fn record_states(
        &mut self,
        states: &[(String, Bytes)],
        results: Vec<Result<u64, Rejection>>,
    ) -> Result<(), Fault> {
        let Err(fault) = self.record_index(results) else { return Ok(()) };
        let unsent = self.gradual_flush.take().map(|flush| flush.states).unwrap_or_default();
        states.iter().chain(&unsent).for_each(|(id, _)| self.cache.mark_dirty(id));
        self.block_if_full(fault)
    }

    /// Writes the rest of a gradual flush, if there is one.
    pub(super) async fn finish_gradual_flush(&mut self) -> Result<(), Fault> {
        let Some(GradualFlush { states, checkpoint }) = self.gradual_flush.take() else { return Ok(()) };
        self.complete_applied().await?;
        let results = self.writer.write(&state_ops(&states).collect::<Vec<_>>()).await?;
        let is_stored = results.iter().all(Result::is_ok);
        self.record_states(&states, results)?;
        if is_stored && let Err(fault) = self.write_checkpoint(checkpoint).await {
            return self.block_if_full(fault);
        }
        Ok(())
    }

    /// Writes all that is only in memory. If storage is full, the session is blocked and retries later.
    pub(super) async fn flush(&mut self) -> Result<(), Fault> {
        self.complete_applied().await?;
        Box::pin(self.finish_gradual_flush()).await?;
        self.flush_at = None;
        match self.write_changes().await {
            Ok(()) => {
                self.unblock();
                Ok(())
            }
            Err(fault) => self.block_if_full(fault),
        }
    }

    /// Writes the horizon, the changed states and then the checkpoint.
    async fn write_changes(&mut self) -> Result<(), Fault> {
        self.retry_view().await?;
        if self.cache.dirty_ids().next().is_some() || !self.duplicates.is_empty() {
            self.write_horizon().await?;
            let states = self.encode_dirty();
            let duplicates = self.duplicates.drain(..).map(|seq| Op::Duplicate { seq });
            let ops: Vec<_> = state_ops(&states).chain(duplicates).collect();
            self.write_index(&ops).await?;
        }
        if self.progress != self.stored || self.blocked.is_some() || self.stored_seq == 0 {
            self.write_checkpoint(self.progress.clone()).await?;
        }
        Ok(())
    }

    /// Gives the old checkpoint a horizon, so that a session after a crash can determine whether the stream still has
    /// the deltas in the states that follow.
    async fn write_horizon(&mut self) -> Result<(), Fault> {
        let Checkpoint { anchor, entities, hidden, .. } = self.progress;
        let here = Horizon { anchor, entities, hidden };
        let mut intent = self.stored.clone();
        intent.horizon = Some(self.progress.horizon.unwrap_or(here));
        self.write_checkpoint(intent).await
    }

    fn encode_dirty(&mut self) -> Vec<(String, Bytes)> {
        let max_payload = self.store.max_payload();
        self.cache.encode_dirty(|entry| Stored::encode(entry.first, &entry.state, max_payload))
    }

    async fn write_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), Fault> {
        self.write_index(&[Op::Checkpoint { payload: checkpoint.encode(), expected: Some(self.stored_seq) }]).await?;
        (self.stored, self.stored_seq) = (checkpoint, self.index_seq);
        Ok(())
    }

    /// What full storage refuses is kept for the next flush.
    async fn write_index(&mut self, ops: &[Op<'_>]) -> Result<(), Fault> {
        let results = self.writer.write(ops).await?;
        for (op, result) in ops.iter().zip(&results) {
            match (op, result) {
                (Op::State { id, .. }, Ok(_)) => self.cache.mark_clean(id),
                (Op::Duplicate { seq }, Err(_)) => self.duplicates.push(*seq),
                _ => {}
            }
        }
        self.record_index(results)
    }

    /// Verifies that the stored messages continue the index without a gap. Fails if any was refused.
    fn record_index(&mut self, results: Vec<Result<u64, Rejection>>) -> Result<(), Fault> {
        let expected = self.index_seq + 1..=self.index_seq + results.iter().flatten().count() as u64;
        let mut outcome = Ok(());
        for result in results {
            match result {
                Ok(seq) if expected.contains(&seq) => {}
                Ok(_) | Err(Rejection::Conflict) => return Err(Fault::index_changed()),
                Err(Rejection::Refused(error)) if error.is_full() => outcome = Err(error.into()),
                Err(rejection) => return Err(Fault::store(rejection)),
            }
        }
        self.index_seq = *expected.end();
        outcome
    }
}

pub(super) fn state_ops(states: &[(String, Bytes)]) -> impl Iterator<Item = Op<'_>> {
    states.iter().map(|(id, payload)| Op::State { id, payload: payload.clone(), expected: None })
}
