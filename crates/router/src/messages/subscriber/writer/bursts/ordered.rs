//! Writes bursts whose rest can simply be sent again: the server stores a prefix of a batch, and skips known ids.

use rhio_core::id::LocalSeq;
use rhio_core::messages::headers::Condition;
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_core::messages::subscriber::burst::{BurstLimit, Target};
use tokio::time::{Instant, timeout};

use super::{Bursts, PROBE_AFTER, distinct_subjects};
use crate::messages::subscriber::error::{ACK_TIMEOUT, ApplyError};

/// The limit of a burst whose order the server enforces.
pub(super) const ORDERED: BurstLimit = BurstLimit { records: 1024, bytes: 4 << 20 };
pub(super) const SINGLE: BurstLimit = BurstLimit { records: 1, bytes: 0 };

impl Bursts<'_> {
    /// Writes records in batches, with ids, or both. Returns the last sequence that is known to hold one of them.
    pub async fn write_ordered(&mut self, records: &[Outgoing], has_ids: bool) -> Result<Option<LocalSeq>, ApplyError> {
        let (mut rest, mut last) = (records, None);
        let mut had_id_conflict = false;
        while !rest.is_empty() {
            let is_batch = self.sink.allows_batches();
            let limit = match is_batch {
                true => ORDERED,
                false if has_ids && !self.subscription.writes.strict_order => BurstLimit::default(),
                false => SINGLE,
            };
            let burst = self.next_burst(rest, limit).await?;
            // A longer burst is known to fit.
            if has_ids && let [record] = burst {
                Box::pin(self.sink.check_capacity(&self.stamp, record)).await?;
            }
            let end =
                self.attempt(burst, |_, record| has_ids.then_some(Condition::Unique(&record.parts.subject))).await?;
            let mut stored = (self.sink.tally().acked(), self.sink.tally().last());
            // The previous attempt ended with nothing in flight, so no commit will resolve a second conflict.
            let has_id_conflict = self.sink.tally().has_id_conflict();
            if std::mem::replace(&mut had_id_conflict, has_id_conflict) && has_id_conflict {
                return Err(self.sink.id_conflict().into());
            }
            if let Some(end) = end {
                self.sink.check_retryable()?;
                if is_batch || burst.len() == 1 {
                    stored = self.stored_prefix(burst, end, has_ids).await?;
                }
                self.note_written(stored.0);
                // A batch would skip an id whose first copy is not committed yet, so retries are sent alone.
                self.has_stored &= !has_ids;
                self.last = end;
                self.rest().await?;
            }
            had_id_conflict &= stored.0 == 0;
            last = last.max(stored.1);
            rest = rest.get(stored.0..).unwrap_or_default();
        }
        Ok(last)
    }

    /// The next records that can be in flight together: at least one.
    pub(super) async fn next_burst<'r>(
        &self,
        records: &'r [Outgoing],
        limit: BurstLimit,
    ) -> Result<&'r [Outgoing], ApplyError> {
        let is_alone = !self.sink.is_proven()
            || !self.has_stored
            || self.sink.is_batch_declined()
            || records.len().min(limit.records) == 1;
        let limit = if is_alone { SINGLE } else { self.sink.room(limit).await? };
        let (largest, mut bytes) = (self.sink.largest(), 0);
        let fitting = records.iter().take(limit.records.min(self.most)).take_while(|record| {
            bytes += record.parts.subject.len() + record.parts.headers.len() + record.parts.payload.len();
            bytes <= limit.bytes && self.sink.fits_burst(&self.stamp, record, largest)
        });
        let burst = records.get(..fitting.count().max(1)).unwrap_or_default();
        let may_overtake = burst.len() > 1 && !self.sink.allows_batches();
        Ok(if may_overtake && self.sink.info().replaces { distinct_subjects(burst) } else { burst })
    }

    /// Sends a burst. Unless all of it is acknowledged, returns the stream's last sequence once nothing is in flight.
    pub(super) async fn attempt<'r>(
        &mut self,
        burst: &'r [Outgoing],
        condition: impl Fn(u64, &'r Outgoing) -> Option<Condition<'r>>,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        self.begin(burst).await?;
        self.next_mark += burst.len() as u64;
        let sending = self.sink.send_burst(&self.stamp, burst, self.burst.first, condition);
        timeout(ACK_TIMEOUT, sending).await.map_err(|_| ApplyError::Unacknowledged)??;
        let mut end = None;
        loop {
            self.sink.receive_burst(PROBE_AFTER).await?;
            self.note_acks()?;
            if self.sink.tally().is_complete() {
                self.has_other_writers |= self.last.0 > self.burst.before.0 + burst.len() as u64;
                return Ok(None);
            }
            if end.is_some() {
                return Ok(end);
            }
            // An assigned sequence that is not stored is still in flight.
            end = Box::pin(self.end()).await?.filter(|end| end.stored >= end.given).map(|end| end.stored);
            if end.is_none() {
                self.burst.dropped = true;
                self.sink.check_retryable()?;
                self.rest().await?;
            }
        }
    }

    fn note_acks(&mut self) -> Result<(), ApplyError> {
        let tally = self.sink.tally();
        match tally.last() {
            Some(last) if last > self.burst.before => (self.last, self.has_stored) = (last, true),
            Some(_) if !tally.has_duplicates() => return Err(ApplyError::Recreated),
            // Flow acks do not name their stream, so they count only once it is known to have grown.
            None => return Ok(()),
            Some(_) => {}
        }
        self.note_written(tally.acked());
        Ok(())
    }

    /// Records that the burst's first `count` records are stored.
    fn note_written(&mut self, count: usize) {
        if count > self.burst.acknowledged {
            self.burst.acknowledged = count;
            self.written = self.burst.positions.get(count - 1).copied();
            self.stored = Instant::now();
        }
    }

    /// How many records of an interrupted batch are stored, and the last one's sequence if that is known.
    async fn stored_prefix(
        &self,
        burst: &[Outgoing],
        end: LocalSeq,
        has_ids: bool,
    ) -> Result<(usize, Option<LocalSeq>), ApplyError> {
        let grown = usize::try_from(end.0.saturating_sub(self.burst.before.0)).unwrap_or(usize::MAX);
        // Consumers may have removed the records, but nobody else uses sequences.
        let is_counted = self.sink.capabilities().is_queue && !has_ids && !self.has_other_writers;
        if grown == 0 || is_counted && self.may_be_prefix(grown) {
            return Ok((grown, (grown > 0).then_some(end)));
        }
        let found = self.find(burst, self.burst.before).await?.into_iter().rev().find_map(|(position, local)| {
            Some((burst.iter().position(|record| record.position == position)? + 1, Some(local)))
        });
        let acked = (self.sink.tally().acked().min(grown), self.sink.tally().last());
        Ok(acked.max(found.unwrap_or_default()))
    }
}
