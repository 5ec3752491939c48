//! Writes bursts whose rest can simply be sent again: the server stores a prefix of a batch, and skips known ids.

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::BurstLimit;
use rhio_core::jetstream::outgoing::Outgoing;

use super::{Bursts, PROBE_AFTER, distinct_subjects};
use crate::subscriber::writer::destination::{BurstKind, Destination, WriteError};
use crate::subscriber::writer::saturating_usize;

/// The limit of a burst whose order the server enforces.
pub(super) const ORDERED: BurstLimit = BurstLimit { records: 1024, bytes: 4 << 20 };
pub(super) const SINGLE: BurstLimit = BurstLimit { records: 1, bytes: 0 };

/// The first records of a burst, which are stored. A longer prefix compares as greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StoredPrefix {
    len: usize,
    /// The last sequence that is known to hold one of them.
    last: Option<LocalSeq>,
}

impl<D: Destination> Bursts<'_, D> {
    /// Writes records in batches, with ids, or both. Returns the last sequence that is known to hold one of them.
    pub(super) async fn write_ordered(
        &mut self,
        records: &[Outgoing],
        has_ids: bool,
    ) -> Result<Option<LocalSeq>, D::Error> {
        let kind = if has_ids { BurstKind::Deduplicated } else { BurstKind::Ordered };
        let mut rest = records;
        let mut last = None;
        let mut had_id_conflict = false;
        while !rest.is_empty() {
            let is_batch = self.destination.allows_batches();
            let limit = match is_batch {
                true => ORDERED,
                false if has_ids && !self.writer.config.options.strict_order => BurstLimit::default(),
                false => SINGLE,
            };
            let burst = self.next_burst(rest, limit).await?;
            // A longer burst is known to fit.
            if has_ids && let [record] = burst {
                Box::pin(self.destination.check_capacity(record)).await?;
            }
            let interrupted_at = self.attempt(burst, kind).await?;
            let replies = self.destination.tally().replies();
            // The previous attempt ended with nothing in flight, so no commit will resolve a second conflict.
            if had_id_conflict && replies.has_id_conflict {
                return Err(self.destination.id_conflict());
            }
            let mut stored = StoredPrefix { len: replies.acked, last: replies.last };
            if let Some(end) = interrupted_at {
                self.destination.check_retryable()?;
                if is_batch || burst.len() == 1 {
                    stored = self.stored_prefix(burst, end, has_ids).await?;
                }
                self.on_prefix_stored(stored.len);
                // A batch would skip an id whose first copy is not committed yet, so retries are sent alone.
                self.writer.has_stored &= !has_ids;
                self.writer.last_seq = end;
                self.back_off().await?;
            }
            had_id_conflict = replies.has_id_conflict && stored.len == 0;
            last = last.max(stored.last);
            rest = rest.get(stored.len..).unwrap_or_default();
        }
        Ok(last)
    }

    /// The next records that can be in flight together: at least one.
    pub(super) async fn next_burst<'r>(
        &mut self,
        records: &'r [Outgoing],
        limit: BurstLimit,
    ) -> Result<&'r [Outgoing], D::Error> {
        let is_single =
            !self.may_send_several() || self.destination.is_batch_declined() || records.len().min(limit.records) == 1;
        let limit = if is_single { SINGLE } else { self.destination.capacity(limit).await? };
        let mut bytes = 0;
        let fitting = records.iter().take(limit.records.min(self.max_records)).take_while(|record| {
            bytes += record.parts.subject.len() + record.parts.headers.len() + record.parts.payload.len();
            bytes <= limit.bytes
        });
        let len = self.destination.sendable_prefix(records.get(..fitting.count()).unwrap_or_default());
        let burst = records.get(..len.max(1)).unwrap_or_default();
        let may_overtake = burst.len() > 1 && !self.destination.allows_batches();
        Ok(if may_overtake && self.writer.config.replaces_by_subject { distinct_subjects(burst) } else { burst })
    }

    /// Sends a burst. Unless all of it is acknowledged, returns the stream's last sequence once nothing is in flight.
    pub(super) async fn attempt(&mut self, burst: &[Outgoing], kind: BurstKind) -> Result<Option<LocalSeq>, D::Error> {
        self.begin(burst).await?;
        self.destination.send_burst(burst, self.burst.first_mark, kind).await?;
        let mut end = None;
        loop {
            self.destination.receive_replies(PROBE_AFTER).await?;
            let replies = self.destination.tally().replies();
            match replies.last {
                Some(last) if last > self.burst.before => {
                    self.writer.last_seq = last;
                    self.writer.last_ack = Some(last);
                    self.writer.has_stored = true;
                }
                Some(_) if !replies.has_duplicates => return Err(WriteError::Recreated.into()),
                Some(_) | None => {}
            }
            // Flow acks do not name their stream, so they count only together with an ack that does.
            if replies.last.is_some() {
                self.on_prefix_stored(replies.acked);
            }
            if replies.acked == burst.len() {
                self.history.has_other_writers |= self.writer.last_seq.0 > self.burst.before.0 + burst.len() as u64;
                return Ok(None);
            }
            if end.is_some() {
                return Ok(end);
            }
            // An assigned sequence that is not stored is still in flight.
            end = Box::pin(self.probe_end()).await?.filter(|end| end.stored >= end.given).map(|end| end.stored);
            if end.is_none() {
                self.burst.is_dropped = true;
                self.destination.check_retryable()?;
                self.back_off().await?;
            }
        }
    }

    fn on_prefix_stored(&mut self, len: usize) {
        if len > self.burst.acked {
            self.burst.acked = len;
            self.writer.acknowledged = self.burst.positions.get(len - 1).copied();
            self.progress_at = self.destination.now();
        }
    }

    /// What is stored of an interrupted batch, after which the stream ends at `end`.
    async fn stored_prefix(
        &mut self,
        burst: &[Outgoing],
        end: LocalSeq,
        has_ids: bool,
    ) -> Result<StoredPrefix, D::Error> {
        let growth = saturating_usize(end.0.saturating_sub(self.burst.before.0));
        // More replies can arrive during the count, so they are checked after it.
        if growth == 0
            || !has_ids && self.is_counted(burst, self.burst.before, end).await? && self.may_be_prefix(growth)
        {
            return Ok(StoredPrefix { len: growth, last: (growth > 0).then_some(end) });
        }
        let found = self.destination.find(burst, self.burst.before).await?;
        let found = found.into_iter().rev().find_map(|(position, seq)| {
            let index = burst.iter().position(|record| record.position == position)?;
            Some(StoredPrefix { len: index + 1, last: Some(seq) })
        });
        let replies = self.destination.tally().replies();
        Ok(StoredPrefix { len: replies.acked.min(growth), last: replies.last }.max(found.unwrap_or_default()))
    }
}
