//! Writes to an exclusive stream: each record is stored at the sequence that an intent has assigned to it, or not at all.

use std::borrow::Cow;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::Verdict;

use super::Bursts;
use super::ordered::{ORDERED, SINGLE};
use crate::subscriber::intent::Evidence;
use crate::subscriber::writer::destination::{BurstKind, IntentStore, WriteError};

/// An intent whose records were not all acknowledged.
struct Interrupted {
    /// The stream's last sequence once nothing was in flight.
    end: LocalSeq,
    /// What the replies show about each record.
    evidence: Vec<Evidence>,
}

impl<D: IntentStore> Bursts<'_, D> {
    /// Returns the last sequence that holds one of the records.
    pub(super) async fn write_exclusive(&mut self, records: &[Outgoing]) -> Result<Option<LocalSeq>, D::Error> {
        let (mut turn, mut base) = self.destination.take_turn().await?;
        let mut rest = Cow::Borrowed(records);
        let mut last = None;
        self.progress_at = self.destination.now();
        while !rest.is_empty() {
            if base < self.writer.last_seq {
                return Err(WriteError::Changed.into());
            }
            self.writer.last_seq = base;
            // An empty stream that was re-created meets the same condition. So its first record is written alone, and
            // resolved like a failed write, which checks the stream's identity.
            let is_first = self.destination.is_unused(base);
            let intended = rest.get(..1).filter(|_| is_first).unwrap_or(&rest);
            let positions: Vec<_> = intended.iter().map(|record| record.position).collect();
            let is_shared = self.destination.is_shared(&turn);
            self.destination.begin_intent(&mut turn, base, &positions).await?;
            let Interrupted { end, evidence } = match self.send_intended(intended, is_shared).await? {
                Some(interrupted) => interrupted,
                None if is_first => Interrupted { end: self.writer.last_seq, evidence: vec![Evidence::Intended] },
                None => {
                    self.destination.complete_intent(&mut turn, self.writer.last_seq);
                    return Ok(Some(self.writer.last_seq));
                }
            };
            let resolution = Box::pin(self.destination.resolve_intent(&mut turn, end, evidence)).await?;
            if let Err(rejection) = self.destination.check_retryable() {
                self.destination.store_outcome(&mut turn).await?;
                return Err(rejection);
            }
            rest.to_mut().retain(|record| !resolution.stored.contains(record.position.seq.0));
            base = end;
            last = resolution.last.or(last);
            self.back_off().await?;
        }
        Ok(last)
    }

    /// Sends an intent's records, until a burst is not acknowledged completely.
    async fn send_intended(&mut self, records: &[Outgoing], is_shared: bool) -> Result<Option<Interrupted>, D::Error> {
        let is_strict = self.writer.config.options.strict_order || is_shared;
        let mut acked = 0;
        while let Some(rest @ [_, ..]) = records.get(acked..) {
            // After a foreign write, the server rejects the first record. Outside a batch, it would store the second.
            let limit = if (acked == 0 || is_strict) && !self.destination.allows_batches() { SINGLE } else { ORDERED };
            let burst = self.next_burst(rest, limit).await?;
            if let Some(mut end) = self.attempt(burst, BurstKind::Exclusive { base: self.writer.last_seq }).await? {
                let mut rejected = Evidence::Foreign;
                // A deposed leader may have rejected what its successor has stored, or reported an old end. In a shared
                // stream, a record without an ack counts as not stored anyway.
                if self.writer.config.capabilities.may_drop && !is_shared {
                    let confirmed = Box::pin(self.destination.confirm()).await?;
                    if confirmed.has_new_leader {
                        rejected = Evidence::Unknown;
                        end = end.max(confirmed.last);
                    }
                }
                let mut evidence = vec![Evidence::Intended; acked];
                evidence.extend(self.destination.tally().verdicts().iter().map(|verdict| match verdict {
                    Verdict::Acked => Evidence::Intended,
                    Verdict::Rejected => rejected,
                    Verdict::Unknown => Evidence::Unknown,
                }));
                evidence.resize(records.len(), Evidence::Foreign);
                return Ok(Some(Interrupted { end, evidence }));
            }
            acked += burst.len();
        }
        Ok(None)
    }
}
