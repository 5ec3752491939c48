//! Writes bursts that the server does not check, as the [`Target`] of [`burst::write`].

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{BurstLimit, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::record::Position;

use super::{Bursts, PROBE_AFTER, distinct_subjects};
use crate::subscriber::burst;
use crate::subscriber::burst::{OutOfOrder, Target, WriteOutcome};
use crate::subscriber::writer::destination::{BurstKind, Destination, DestinationError, WriteError};
use crate::subscriber::writer::saturating_usize;

impl<D: Destination> Bursts<'_, D> {
    /// Returns the last record's sequence.
    pub(super) async fn write_plain(&mut self, mut records: &[Outgoing]) -> Result<LocalSeq, D::Error> {
        let capabilities = self.writer.config.capabilities;
        // A KV bucket cannot be reordered afterwards, but needs order only per key.
        let is_keyed = capabilities.may_drop && !capabilities.deletes && self.writer.config.replaces_by_subject;
        let mut last = self.writer.last_seq;
        while !records.is_empty() {
            let part = if is_keyed { distinct_subjects(records) } else { records };
            last = burst::write(self, part, last).await?;
            records = records.get(part.len()..).unwrap_or_default();
        }
        Ok(last)
    }

    /// Receives the acks that a rejection has overtaken. In a queue, nothing else shows those records once they are consumed.
    pub(super) async fn receive_overtaken_acks(&mut self) {
        for _ in self.burst.acked + 1..self.burst.positions.len() {
            match self.answer().await {
                Ok(Some(_)) => {}
                Err(error) if error.is_rejection() => {}
                Ok(None) | Err(_) => break,
            }
        }
    }

    fn on_stored(&mut self, index: usize, seq: LocalSeq) -> Result<(), WriteError> {
        if seq <= self.burst.before {
            return Err(WriteError::Recreated);
        }
        // The burst's earlier records may have sequences too, although their acks were lost.
        self.history.has_other_writers |= seq.0 > self.burst.before.0 + index as u64 + 1;
        self.writer.last_seq = self.writer.last_seq.max(seq);
        self.writer.last_ack = self.writer.last_ack.max(Some(seq));
        self.writer.has_stored = true;
        self.progress_at = self.destination.now();
        if index == self.burst.acked {
            self.writer.acknowledged = self.burst.positions.get(index).copied().or(self.writer.acknowledged);
            self.burst.acked += 1;
        }
        Ok(())
    }
}

impl<D: Destination> Target for Bursts<'_, D> {
    type Error = D::Error;

    async fn room(&mut self) -> Result<BurstLimit, D::Error> {
        let limit = self.destination.capacity(BurstLimit::default()).await?;
        let max_records = if self.may_send_several() { self.max_records } else { 1 };
        Ok(BurstLimit { records: limit.records.min(max_records), ..limit })
    }

    async fn send(&mut self, burst: &[Outgoing]) -> Result<(), D::Error> {
        self.begin(burst).await?;
        self.destination.send_burst(burst, self.burst.first_mark, BurstKind::Plain).await
    }

    async fn answer(&mut self) -> Result<Option<(usize, WriteOutcome)>, D::Error> {
        if !self.writer.config.capabilities.acks {
            return Ok(None);
        }
        loop {
            let Some(ack) = self.destination.next_ack(PROBE_AFTER).await? else { return Ok(None) };
            // The outcome of an earlier burst is already known.
            let Some(index) = ack.mark.checked_sub(self.burst.first_mark).map(saturating_usize) else { continue };
            let outcome = match ack.result {
                Ok(seq) => {
                    self.on_stored(index, seq)?;
                    WriteOutcome::Stored(seq)
                }
                Err(error) if error.is_no_responders() => {
                    self.burst.is_dropped = true;
                    WriteOutcome::Dropped
                }
                Err(error) => return Err(error),
            };
            return Ok(Some((index, outcome)));
        }
    }

    async fn end(&mut self) -> Result<Option<StreamEnd>, D::Error> {
        self.probe_end().await
    }

    async fn present(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, D::Error> {
        if self.is_counted(records, after, end).await? {
            let assigned = saturating_usize(end.0.saturating_sub(after.0));
            if !self.may_be_prefix(self.burst.positions.len() - records.len() + assigned) {
                return Err(OutOfOrder.into());
            }
            self.writer.has_stored |= assigned > 0;
            self.writer.last_seq = self.writer.last_seq.max(end);
            // Like an ack, the count must outlive a session that fails before its checkpoint.
            let counted = records.iter().take(assigned).next_back().map(|record| record.position);
            self.writer.acknowledged = counted.or(self.writer.acknowledged);
            let seqs = (after.0 + 1..).map(LocalSeq);
            return Ok(records.iter().take(assigned).map(|record| record.position).zip(seqs).collect());
        }
        let mut found = self.destination.find(records, after).await?;
        // Without acks, a missing record may still be in flight.
        while !self.writer.config.capabilities.acks && found.len() < records.len() {
            self.destination.sleep(PROBE_AFTER).await;
            let again = self.destination.find(records, after).await?;
            if again.len() == found.len() {
                break;
            }
            found = again;
        }
        self.writer.has_stored |= !found.is_empty();
        Ok(found)
    }

    async fn rest(&mut self) -> Result<(), D::Error> {
        self.back_off().await
    }
}
