//! Keeps the KV bucket equal to the resolved view. Repairs write only the keys that differ, so watchers keep working.

use bytes::Bytes;
use rhio_core::headers::markers::is_tombstone;
use rhio_crdt::{id_from_kv_key, kv_key};
use tracing::info;

use super::pipeline::Update;
use super::session::{Fault, Session};
use super::stored::view_value;
use crate::status::State;
use crate::store::{Op, Part, Record, Rejection, Scan, record_id, view_key};

const MAX_PAGE: usize = 512;
const MAX_PAGE_BYTES: usize = 2 << 20;

impl Session {
    /// Writes the keys of the applied batch of local writes, and replies to them. Their deltas are durable, so they
    /// succeed even if this fails; the next session then writes the keys.
    pub(super) async fn complete_applied(&mut self) -> Result<(), Fault> {
        let Some(applied) = self.applied.take() else { return Ok(()) };
        let outcome = Box::pin(self.write_view(&applied.updates)).await;
        applied.reply();
        outcome
    }

    /// The updates for the keys of loaded entities. They replace any that full storage has refused.
    pub(super) fn view_updates(&mut self, ids: &[&str]) -> Vec<Update> {
        let updates: Vec<Update> = ids.iter().map(|id| (kv_key(id), self.value(id))).collect();
        for (key, _) in &updates {
            self.unwritten.remove(key);
        }
        updates
    }

    /// Writes the keys of loaded entities.
    pub(super) async fn update_view(&mut self, ids: &[&str]) -> Result<(), Fault> {
        if ids.is_empty() || (self.progress.view.is_stale && !self.is_live) {
            return Ok(());
        }
        let mut updates = self.view_updates(ids);
        if !self.is_live {
            let keys: Vec<_> = updates.iter().map(|(key, _)| key).collect();
            let mut found = self.store.views(&keys).await?.into_iter();
            updates.retain(|(_, value)| found.next().flatten().is_none_or(|record| !shows(&record, value.as_ref())));
        }
        self.write_view(&updates).await
    }

    /// Removes the earlier revisions of a loaded entity's key, if the bucket was given a history.
    pub(super) async fn drop_revisions(&mut self, id: &str) -> Result<Result<(), Rejection>, Fault> {
        let info = self.info(Part::View).await?;
        if info.messages == info.num_subjects {
            return Ok(Ok(()));
        }
        self.progress.view.observe(&info);
        let written = self.writer.write(&[Op::Rollup { key: &kv_key(id), value: self.value(id) }]).await?;
        // The bucket shrinks, which is no loss.
        self.progress.view.messages = 0;
        Ok(written.into_iter().try_for_each(|seq| seq.map(|seq| self.progress.view.wrote(seq))))
    }

    /// Checks the keys that others wrote, or all keys after a loss or a change of resolvers.
    pub(super) async fn repair_view(&mut self) -> Result<(), Fault> {
        let info = self.info(Part::View).await?;
        // Only reported: turning direct get off breaks the clients that have the bucket open.
        self.collection.report(|status| status.has_stale_reads = info.has_stale_reads);
        if self.blocked.is_some() {
            return Ok(());
        }
        self.progress.view.observe(&info);
        let mark = self.progress.view;
        if !mark.is_stale && info.last_seq == mark.seq {
            return Ok(());
        }
        // No further checkpoint is written until the repair is complete.
        self.flush().await?;
        if self.blocked.is_some() {
            return Ok(());
        }
        let is_rebuild = mark.is_stale && self.progress.index_entries > 0;
        if is_rebuild {
            info!(code = "collection_view_rebuild", collection = self.collection.name(), "rebuilding the KV bucket");
            self.collection.report(|status| status.state = State::Rebuilding);
        }
        (self.progress.view.seq, self.progress.view.is_stale) = (info.last_seq, false);
        let from = if mark.is_stale { 1 } else { mark.seq + 1 };
        let shown = if info.messages > 0 { Box::pin(self.check_keys(from, info.last_seq)).await? } else { 0 };
        // With a history above one, `shown` counts revisions.
        if is_rebuild && (shown != self.progress.entities || info.messages != info.num_subjects) {
            Box::pin(self.add_missing_keys()).await?;
        }
        self.flush().await?;
        if is_rebuild && self.is_live {
            self.collection.report(|status| status.state = State::Ready);
        }
        Ok(())
    }

    /// Corrects the keys of the bucket's messages in a range. Returns how many of them are entities that exist.
    async fn check_keys(&mut self, from: u64, last: u64) -> Result<u64, Fault> {
        let mut scan = self.store.scan_view(from).await?;
        let mut shown = 0;
        loop {
            let (records, is_last) = page(&mut scan, last).await?;
            let keys = records.iter().filter_map(|record| Some((record, view_key(record)?)));
            let keys: Vec<_> = keys.map(|(record, key)| (record, key, id_from_kv_key(key))).collect();
            self.load(keys.iter().filter_map(|(_, _, id)| id.as_deref()).collect()).await?;
            let mut updates = Vec::new();
            for (record, key, id) in keys {
                let value = id.and_then(|id| self.value(&id));
                shown += u64::from(value.is_some());
                if !shows(record, value.as_ref()) {
                    updates.push((key.to_owned(), value));
                }
            }
            self.repair(&updates).await?;
            if is_last {
                return Ok(shown);
            }
        }
    }

    /// Writes the entities that the bucket has no key for.
    async fn add_missing_keys(&mut self) -> Result<(), Fault> {
        let mut scan = self.store.scan_states().await?;
        loop {
            let (records, is_last) = page(&mut scan, self.index_seq).await?;
            let ids: Vec<_> = records.iter().filter_map(record_id).collect();
            let found = self.store.views(&ids.iter().map(|id| kv_key(id)).collect::<Vec<_>>()).await?;
            let absent = ids.iter().zip(found).filter(|(_, record)| record.is_none());
            let absent: Vec<_> = absent.map(|(id, _)| id.as_str()).collect();
            self.load(absent.clone()).await?;
            let updates: Vec<_> = absent.iter().filter_map(|id| Some((kv_key(id), Some(self.value(id)?)))).collect();
            self.progress.view.messages += updates.len() as u64;
            self.repair(&updates).await?;
            if is_last {
                // A scan of a damaged index misses entities.
                return self.check_index().await.map(drop);
            }
        }
    }

    /// Writes one page of corrections. No state is dirty during a repair.
    async fn repair(&mut self, updates: &[Update]) -> Result<(), Fault> {
        if self.cache.is_full() {
            self.cache.rotate();
        }
        self.write_view(updates).await?;
        self.collection.report(|status| status.view_repairs += updates.len() as u64);
        Ok(())
    }

    /// Writes the updates that full storage refused, and fails at the first page that is refused again.
    pub(super) async fn retry_view(&mut self) -> Result<(), Fault> {
        while !self.unwritten.is_empty() {
            let updates: Vec<_> = std::iter::from_fn(|| self.unwritten.pop_first()).take(MAX_PAGE).collect();
            let results = self.writer.write(&view_ops(&updates).collect::<Vec<_>>()).await?;
            self.try_record_view(&updates, results)?;
        }
        Ok(())
    }

    async fn write_view(&mut self, updates: &[Update]) -> Result<(), Fault> {
        let results = self.writer.write(&view_ops(updates).collect::<Vec<_>>()).await?;
        self.record_view(updates, results)
    }

    /// Takes the results of [`view_ops`]. Full storage blocks the session.
    pub(super) fn record_view(
        &mut self,
        updates: &[Update],
        results: Vec<Result<u64, Rejection>>,
    ) -> Result<(), Fault> {
        self.try_record_view(updates, results).or_else(|fault| self.block_if_full(fault))
    }

    /// What full storage refuses is kept for the next flush.
    fn try_record_view(&mut self, updates: &[Update], results: Vec<Result<u64, Rejection>>) -> Result<(), Fault> {
        let mut seqs = Vec::with_capacity(updates.len());
        let mut outcome = Ok(());
        for ((key, value), result) in updates.iter().zip(results) {
            match result {
                Ok(seq) => seqs.push(seq),
                Err(Rejection::Refused(error)) if error.is_full() => {
                    self.unwritten.insert(key.clone(), value.clone());
                    outcome = Err(error.into());
                }
                Err(rejection) => return Err(Fault::store(rejection)),
            }
        }
        seqs.sort_unstable();
        seqs.into_iter().for_each(|seq| self.progress.view.wrote(seq));
        outcome
    }

    fn value(&self, id: &str) -> Option<Bytes> {
        view_value(&self.cache.state(id), &self.definition, self.store.max_payload())
    }
}

pub(super) fn view_ops(updates: &[Update]) -> impl Iterator<Item = Op<'_>> {
    updates.iter().map(|(key, value)| Op::View { key, value: value.clone() })
}

fn shows(record: &Record, value: Option<&Bytes>) -> bool {
    value == (!is_tombstone(&record.headers)).then_some(&record.payload)
}

/// The next messages up to a sequence, and whether they are the last.
async fn page(scan: &mut Scan, last: u64) -> Result<(Vec<Record>, bool), Fault> {
    let mut records = Vec::new();
    let mut bytes = 0;
    while records.len() < MAX_PAGE && bytes < MAX_PAGE_BYTES {
        let Some(record) = scan.next().await.map_err(Fault::store)?.filter(|record| record.seq <= last) else {
            return Ok((records, true));
        };
        bytes += record.payload.len();
        records.push(record);
    }
    Ok((records, false))
}
