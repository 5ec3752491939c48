//! Writes an operation's records to a stream in which they can remove earlier messages.
//!
//! Most removals are a rollup header. Three kinds of record need a purge too, and are written one at a time: object
//! metadata that replaces an object, a rollup at a per-subject limit, and a *recovered* KV delete marker. The source
//! has compacted such a marker away, which left a gap in the batch, and it was reconstructed from its signed digest.

use std::collections::{BTreeSet, HashSet};
use std::slice;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::last_value::{LastValue, LastWriteDecision};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::writer::Destination;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::sink::{SinkError, is_queryable};
use rhio_replication::status::diagnostic::Diagnostic;

use super::StreamWriter;
use crate::subscriber::error::ApplyError;
use crate::subscriber::stores::keys::KeyPolicy;
use crate::subscriber::stores::metadata::is_metadata;
use crate::subscriber::stores::objects::{CleanupState, ObjectCleaner};
use crate::subscriber::stores::purger::Purger;
use crate::subscriber::stores::removal::{Gaps, is_rollup};

impl StreamWriter<'_> {
    /// Records an operation's gaps, and recovers their delete markers by matching the destination's keys to the
    /// digests. Writes in flight must end before the keys are indexed. `write` must still have all received records.
    pub(super) async fn inspect_gaps(&mut self, write: &Write) -> Result<(), ApplyError> {
        let Some(removal) = &mut self.removal else { return Ok(()) };
        removal.begin(self.subscription, write);
        if removal.needs_index() {
            self.state.drain(&mut self.destination).await?;
            removal.index_keys(self.subscription).await?;
        }
        removal.recover_markers(self.subscription, write);
        Ok(())
    }

    /// Writes an operation in which a record may need a purge. Returns `false`, with nothing written, for any other.
    /// `keys` decides which records are written only if they are newer than their subject's last message.
    pub(super) async fn write_with_removals(&mut self, write: &Write, keys: KeyPolicy) -> Result<bool, ApplyError> {
        let Some(removal) = &mut self.removal else { return Ok(false) };
        removal.report_gaps(&self.subscription.status, &write.operation, keys);
        let Gaps { last: gap, recovered, .. } = std::mem::take(&mut removal.gaps);
        let purger = removal.purger.clone();
        let mut store = match removal.objects.as_ref().map(ObjectCleaner::lock) {
            Some(locking) => Some(locking.await),
            None => None,
        };

        // These are written one at a time, unless a purge request could not name their exact subject (`is_queryable`).
        let mut single: BTreeSet<usize> = recovered.iter().map(|record| record.index).collect();
        if self.sink().refuses_per_subject() {
            single.extend(write.records.iter().filter(|record| is_rollup(record)).map(|record| record.index));
        }
        if single.is_empty() && store.is_none() {
            return Ok(false);
        }
        self.drain().await?;
        let mut reusing = BTreeSet::new();
        // An object store is purged only while no earlier cleanup is unfinished (`is_swept`). `reusing` is the metadata
        // that may rename or delete an object. `free_space` purges the chunks of uploads that the source has abandoned.
        if let Some(store) = store.as_deref_mut().filter(|store| store.is_swept) {
            reusing = store.track(write.operation.seq(), &write.records, gap);
            single.extend(self.superseding(store, &write.records).await.iter().chain(&reusing));
            if self.sink().limits_bytes() {
                store.free_space(write.operation.seq()).await;
            }
        }

        let mut records = [write.records.as_slice(), &recovered].concat();
        records.sort_by_key(|record| record.index);
        let is_single = |record: &Outgoing| single.contains(&record.index) && is_queryable(&record.parts.subject);
        let mut last = None;
        let mut done = 0;
        for part in records.chunk_by(|one, next| !is_single(one) && !is_single(next)) {
            done += part.len();
            let stored = match (part, store.as_deref_mut()) {
                ([record], _) if recovered.iter().any(|marker| marker.index == record.index) => {
                    self.write_recovered(record, keys, &purger).await?
                }
                ([record], Some(store)) if is_single(record) && is_metadata(&record.parts.subject) => {
                    // This write stores an expected-sequence header. Recovery after a crash concludes from it that
                    // chunks missing before this record were purged, and need not be written again.
                    let stored = self.write_if_newer(part, keys).await?;
                    failpoint::hit("metadata-stored");
                    let later = records.get(done..).unwrap_or_default();
                    store.purge_obsolete(write.operation.seq(), record, reusing.contains(&record.index), later).await;
                    stored
                }
                ([record], _) if is_single(record) => self.write_over_limit(write, record, keys, &purger).await?,
                _ => self.write_parts(write, part, keys).await?,
            };
            last = last.max(stored);
        }
        self.state.finish_parts(&write.operation, last, self.destination.now());
        Ok(true)
    }

    /// The indexes of the metadata records that overwrite an object in the stream or earlier in this batch.
    async fn superseding(&self, store: &mut CleanupState, records: &[Outgoing]) -> Vec<usize> {
        let metadata: Vec<&Outgoing> = records.iter().filter(|record| is_metadata(&record.parts.subject)).collect();
        let subjects: Vec<&[u8]> = metadata.iter().map(|record| &*record.parts.subject).collect();
        let stored = store.check(self.sink().last_values(subjects, self.node).await).unwrap_or_default();
        let mut used: HashSet<&[u8]> =
            stored.into_iter().filter(|(_, (seq, _))| seq.0 > 0).map(|(subject, _)| subject).collect();
        metadata.iter().filter(|record| !used.insert(&record.parts.subject)).map(|record| record.index).collect()
    }

    /// Writes a recovered delete marker, unless its key has a newer value. The source removes a key's messages oldest first,
    /// so the history before the marker is gone there too.
    async fn write_recovered(
        &mut self,
        marker: &Outgoing,
        keys: KeyPolicy,
        purger: &Purger,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        if self.sink().keeps_history() && !is_rollup(marker) {
            let (seq, last) = self.last_of(marker).await?;
            let is_expiry_marker = false;
            // Before the write: on a replay, the stored marker could not be distinguished from one that the source still has.
            if last.judge(self.subscription.author, marker.position, is_expiry_marker) == LastWriteDecision::Write {
                self.purge_history(marker, seq, purger).await;
            }
        }
        self.write_if_newer(slice::from_ref(marker), keys).await
    }

    /// Writes a rollup to a stream with `discard_new_per_subject`. Its subject is purged first if the stream refuses it: the
    /// header was not forwarded, or the server checks the limit before the rollup.
    async fn write_over_limit(
        &mut self,
        write: &Write,
        record: &Outgoing,
        keys: KeyPolicy,
        purger: &Purger,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let outcome = self.write_parts(write, slice::from_ref(record), keys).await;
        if let Err(ApplyError::Sink(SinkError::Rejected { fault: ServerFault::Full(Limit::PerSubject), .. })) = outcome
        {
            let (seq, _) = self.last_of(record).await?;
            if self.purge_history(record, seq, purger).await {
                return self.write_parts(write, slice::from_ref(record), keys).await;
            }
        }
        outcome
    }

    async fn last_of(&self, record: &Outgoing) -> Result<(LocalSeq, LastValue), SinkError> {
        let found = self.sink().last_values([&*record.parts.subject], self.node).await?;
        Ok(found.into_values().next().unwrap_or((LocalSeq(0), LastValue::Nothing)))
    }

    /// Purges a record's subject up to `through`. Reports a failure and returns `false`.
    async fn purge_history(&self, record: &Outgoing, through: LocalSeq, purger: &Purger) -> bool {
        let subject = String::from_utf8_lossy(&record.parts.subject);
        let Err(error) = purger.purge(&subject, Some(through)).await else { return true };
        let message = format!("failed to purge earlier messages on subject '{subject:.200}': {error}");
        self.subscription.status.report_error(&Diagnostic::new((&error).into(), message));
        false
    }
}
