//! Writes to an exclusive stream: each record is stored at the sequence that an intent has assigned to it, or not at all.

use std::borrow::Cow;

use rhio_core::id::LocalSeq;
use rhio_core::messages::headers::Condition;
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_core::messages::subscriber::burst::Target;
use rhio_core::messages::subscriber::intent::Evidence;
use rhio_nats::sink::Verdict;
use tokio::time::Instant;

use super::Bursts;
use super::ordered::{ORDERED, SINGLE};
use crate::messages::subscriber::error::ApplyError;
use crate::messages::subscriber::writer::exclusive::Exclusive;

impl Bursts<'_> {
    /// Writes records, and returns the last sequence that holds one of them.
    pub async fn write_exclusive(
        &mut self,
        records: &[Outgoing],
        exclusive: &Exclusive,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let (mut turn, mut base) = exclusive.turn(self.sink).await?;
        let (mut rest, mut last) = (Cow::Borrowed(records), None);
        self.stored = Instant::now();
        while !rest.is_empty() {
            if base < self.last {
                return Err(ApplyError::Changed);
            }
            self.last = base;
            let positions: Vec<_> = rest.iter().map(|record| record.position).collect();
            let is_strict = self.subscription.writes.strict_order || turn.is_shared();
            exclusive.begin(&mut turn, base, &positions).await?;
            let Some((end, evidence)) = self.send_intended(&rest, is_strict).await? else {
                exclusive.complete(&mut turn, self.last);
                return Ok(Some(self.last));
            };
            let resolution = Box::pin(exclusive.resolve(&mut turn, self.sink, end, evidence)).await?;
            if let Err(refusal) = self.sink.check_retryable() {
                exclusive.abandon(&mut turn).await?;
                return Err(refusal.into());
            }
            rest.to_mut().retain(|record| !resolution.stored.contains(record.position.seq.0));
            (base, last) = (end, resolution.last.or(last));
            self.rest().await?;
        }
        Ok(last)
    }

    /// Sends an intent's records. If a burst fails, returns the stream's last sequence and what the replies show.
    async fn send_intended(
        &mut self,
        records: &[Outgoing],
        is_strict: bool,
    ) -> Result<Option<(LocalSeq, Vec<Evidence>)>, ApplyError> {
        let mut acked = 0;
        while let Some(rest @ [_, ..]) = records.get(acked..) {
            // After a foreign write, the server rejects the first record. Outside a batch, it would store the second.
            let limit = if (acked == 0 || is_strict) && !self.sink.allows_batches() { SINGLE } else { ORDERED };
            let (burst, base) = (self.next_burst(rest, limit).await?, self.last);
            let condition = |index, _| Some(Condition::LastOfStream(LocalSeq(base.0 + index)));
            if let Some(end) = self.attempt(burst, condition).await? {
                let mut evidence = vec![Evidence::Intended; acked];
                evidence.extend(self.sink.tally().verdicts().iter().map(|verdict| match verdict {
                    Verdict::Acked => Evidence::Intended,
                    Verdict::Rejected => Evidence::Foreign,
                    Verdict::Unknown => Evidence::Unknown,
                }));
                evidence.resize(records.len(), Evidence::Foreign);
                return Ok(Some((end, evidence)));
            }
            acked += burst.len();
        }
        Ok(None)
    }
}
