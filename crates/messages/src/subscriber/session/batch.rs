//! Handles one batch that a peer has sent: an operation with its records.
//!
//! The applier verifies the batch. The records that must not be written are then filtered out, and the rest go to the
//! writer. The tracker notes what is stored, for receipts.

use rhio_core::id::SourceSeq;
use rhio_core::log::operation::Operation;
use rhio_core::wire::{Batch, Slot};
use rhio_messages_proto::identity::peaks::find as find_peaks;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::dedup::GuardState;
use rhio_messages_proto::subscriber::writer::CheckpointLen;
use rhio_replication::status::Count;
use tokio::time::Instant;

use super::{PendingBatch, Session};
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::{dedup, early, peaks};
use crate::subscriber::skipped;
use crate::subscriber::stores::keys::KeyPolicy;

struct Filtered {
    /// The records that the destination has after the write, including those that it already has.
    stored: Vec<SourceSeq>,
    /// Which records are written only if they are newer than their key's last value.
    keys: KeyPolicy,
    /// An oversized record is left, so the write will fail. No later batch may be filtered before that.
    is_blocked: bool,
}

fn count(batch: &Batch) -> Count {
    let present = batch.slots.iter().filter_map(|slot| match slot {
        Slot::Present(record, _) => Some(record.as_bytes().len() as u64),
        Slot::Gone | Slot::LeftOut | Slot::Proven(..) => None,
    });
    present.fold(Count::default(), |sum, bytes| Count { messages: sum.messages + 1, bytes: sum.bytes + bytes })
}

impl Session<'_> {
    /// Verifies a batch, and sends its records to the destination or adds them to the writer's group. The `guard` first
    /// checks that the destination cannot have them from another origin, and is dropped once later batches need no such
    /// check.
    pub(super) async fn write(&mut self, batch: Batch) -> Result<(), ApplyError> {
        let arrived = Instant::now();
        let present = count(&batch);
        let checkpoint_len = CheckpointLen::of(&batch);
        if let Some(guard) = &self.guard
            && guard.check(&dedup::rivals(self.cx, self.subscription), &batch)? == GuardState::Done
        {
            self.guard = None;
        }
        // Fails if a work-queue or interest source feeds an interest stream without consumers, which drops messages.
        self.writer.require_interest().await?;
        let lacks_records = batch.slots.contains(&Slot::Gone);
        let expected = self.pending.back().map_or(self.applier.durable().next(), |pending| pending.seq.next());
        let mut write = self.applier.accept(batch)?;
        self.store_peaks(&write.operation).await?;
        let has_skipped = self.skips_missing && (lacks_records || write.operation.seq() > expected);
        let Filtered { stored, keys, is_blocked } = self.filter(&mut write, has_skipped).await?;
        self.cx.blob_requests.enqueue(self.subscription.author, &write.records).await?;
        self.subscription.status.count_verified(present);
        self.pending.push_back(PendingBatch {
            seq: write.operation.seq(),
            arrived,
            oldest: write.operation.first().time,
            traced: self.cx.traces.received(&write.operation, &self.subscription.stream, arrived, present),
        });
        self.tracker.writing = stored;
        // The next batch may drop the guard, which has to outlast this write.
        if self.guard.is_none() && !is_blocked && self.writer.may_group(&write, checkpoint_len, keys) {
            self.tracker.stage(&write, Vec::new());
            self.writer.add_to_group(write, checkpoint_len);
            return Ok(());
        }
        self.writer.write(&write, keys).await?;
        self.tracker.stage(&write, std::mem::take(&mut self.writer.superseded));
        self.collect_stored();
        Ok(())
    }

    /// Advances the accepted position, and stores each position on the way after which the source's clock went back.
    async fn store_peaks(&mut self, operation: &Operation) -> Result<(), ApplyError> {
        let previous = std::mem::replace(&mut self.accepted, operation.through());
        let found = find_peaks(previous, operation.records().iter().map(|entry| entry.position));
        if !found.is_empty() {
            Box::pin(peaks::store(&self.cx.state, self.log, self.id, found)).await?;
        }
        Ok(())
    }

    /// Gives the records their local subjects, and removes all that must not be written. `has_skipped` means that the
    /// applier has passed over records (`Gone`) or whole operations that the provider, the sending peer, lacks.
    async fn filter(&mut self, write: &mut Write, has_skipped: bool) -> Result<Filtered, ApplyError> {
        // 1. Stored under another subject, by a subject transform.
        let transformed = write.records.extract_if(.., |record| self.transformed.contains(record.position));
        let mut stored: Vec<_> = transformed.map(|record| record.position.seq).collect();
        self.subscription.map_records(&mut write.records);
        let keys = self.writer.key_policy(self.cx.registry.is_contested(self.subscription));
        // Checks that the subjects lead to the stream, finds deletes among the missing records, and probes limits.
        self.writer.prepare(write, &self.cx.state).await?;

        // 2. Delivered by the earlier rhio implementation, before a migration.
        self.writer.skip_delivered(write, &self.original).await?;

        // 3. Over a size limit. The write may be retried first, unless later records are stored (`is_passed`).
        let wanted = write.records.len();
        let is_blocked = self.writer.skip_oversized(write, keys, |position| self.applier.is_passed(position));
        // What is skipped while a replica forwards the log is recorded, so that a work queue at the author keeps it.
        if has_skipped || self.provider.is_replica() && write.records.len() < wanted {
            let log = &self.replica.descriptor;
            Box::pin(skipped::store(&self.cx.state, log, &self.subscription.filter, &write.operation)).await?;
        }
        stored.extend(write.records.iter().map(|record| record.position.seq));

        // 4. Found in the destination by recovery. Stored messages that are ahead of a missing one are deleted first.
        // If they cannot be, their range is stored as `early`, so that the next recovery does not write them again.
        self.applier.place_among(write, |record| keys.is_conditional(record) || self.writer.is_stored(record));
        if let Some(passed) = self.applier.passed_by(write) {
            Box::pin(early::store(&self.cx.state, &self.replica.descriptor, self.id, passed)).await?;
        }

        // 5. Stored according to the write-ahead records of an `exclusive` stream.
        write.records.retain(|record| !self.writer.is_stored(record));
        Ok(Filtered { stored, keys, is_blocked })
    }

    /// Reports to the applier the operations that the destination has stored completely.
    pub(super) fn collect_stored(&mut self) {
        while let Some(stored) = self.writer.pop_stored() {
            self.applier.stored(stored.last, stored.may_checkpoint);
            let index = self.pending.len().checked_sub(self.writer.state().operations_in_flight() + 1);
            if let Some(traced) = index.and_then(|index| self.pending.get_mut(index)?.traced.as_mut()) {
                traced.stored();
            }
            failpoint::hit("records-acknowledged");
        }
    }
}
