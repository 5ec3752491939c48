//! Writes records to a local stream that may drop one and take the next: the [`Target`] of [`rhio_core::messages::subscriber::burst`].

use std::collections::HashSet;
use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_core::messages::headers::Stamp;
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_core::messages::subscriber::burst::{self, BurstLimit, OutOfOrder, StreamEnd, Target, WriteOutcome};
use rhio_core::subject::Filter;
use rhio_nats::fault::ServerFault;
use rhio_nats::sink::{LeaderWait, Sink, SinkError, Verdict};
use tokio::time::{Instant, timeout};

use crate::messages::subscriber::error::{ApplyError, ELECTION_TIMEOUT};
use crate::messages::subscription::Subscription;

mod exclusive;
mod ordered;

/// How long nothing may be answered before the stream is asked what became of a burst.
const PROBE_AFTER: Duration = Duration::from_millis(300);
/// Between two looks at a stream that has no leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// A local stream, and what the records that are written to it have in common.
pub struct Bursts<'a> {
    sink: &'a mut Sink,
    subscription: &'a Subscription,
    /// What is added to each record.
    stamp: Stamp,
    /// The life of the author's stream.
    life: &'a str,
    local_filter: &'a Filter,
    /// How many records a burst may have, if the server has shown that it takes few.
    pub most: usize,
    /// Whether others write to the stream too.
    pub has_other_writers: bool,
    /// The session has stored a record. Until then each is sent alone, because recovery without a checkpoint starts at the
    /// first one that it finds.
    pub has_stored: bool,
    /// The next mark; none is ever used again.
    pub next_mark: u64,
    /// The last record that the stream has acknowledged.
    pub written: Option<Position>,
    /// The last number that it has given us.
    pub last: LocalSeq,
    burst: Burst,
    /// When something was last stored.
    stored: Instant,
}

/// What is under way.
#[derive(Default)]
struct Burst {
    /// The mark of its first record.
    first: u64,
    /// The number that was the last one before it.
    before: LocalSeq,
    subject: Vec<u8>,
    positions: Vec<Position>,
    /// So many of its records were acknowledged, one after the other.
    acknowledged: usize,
    /// Nobody took one.
    dropped: bool,
}

/// The longest prefix in which no subject repeats. If one of these is resent, it replaces no newer value.
fn distinct_subjects(records: &[Outgoing]) -> &[Outgoing] {
    let mut subjects = HashSet::new();
    let len = records.iter().take_while(|record| subjects.insert(&*record.parts.subject)).count();
    records.get(..len).unwrap_or_default()
}

impl<'a> Bursts<'a> {
    /// Nothing is under way yet, and `last` is a number that the stream has given.
    pub fn new(
        sink: &'a mut Sink,
        subscription: &'a Subscription,
        (stamp, life): (Stamp, &'a str),
        local_filter: &'a Filter,
        last: LocalSeq,
    ) -> Self {
        let (burst, stored) = (Burst::default(), Instant::now());
        let (most, next_mark, written) = (burst::MAX_RECORDS, 0, None);
        Self {
            sink,
            subscription,
            stamp,
            life,
            local_filter,
            most,
            has_other_writers: false,
            has_stored: false,
            next_mark,
            written,
            last,
            burst,
            stored,
        }
    }

    /// Writes records in bursts that the server does not check, and returns the last one's sequence.
    pub async fn write_unchecked(&mut self, mut records: &[Outgoing]) -> Result<LocalSeq, ApplyError> {
        let capabilities = self.sink.capabilities();
        // A KV bucket cannot be reordered afterwards, but needs order only per key.
        let is_keyed = capabilities.may_drop && !capabilities.deletes && self.sink.info().replaces;
        let mut last = self.last;
        while !records.is_empty() {
            let part = if is_keyed { distinct_subjects(records) } else { records };
            last = burst::write(self, part, last).await?;
            records = records.get(part.len()..).unwrap_or_default();
        }
        Ok(last)
    }

    /// Takes the acknowledgements that a rejection has overtaken. In a queue, nothing else shows those records once they are
    /// consumed.
    pub async fn drain(&mut self) {
        for _ in self.burst.acknowledged + 1..self.burst.positions.len() {
            match self.answer().await {
                Ok(Some(_)) => {}
                Err(error) if error.is_rejected_write() => {}
                Ok(None) | Err(_) => break,
            }
        }
    }

    /// Waits for a sole leader. Returns whether there has been one since the last call, so that replies can be trusted.
    async fn has_stable_leader(&mut self) -> Result<bool, ApplyError> {
        let wait = self.sink.await_leader().await?;
        if wait == LeaderWait::Elected {
            // A deposed leader can use up the whole timeout, and a new session could not find what a queue has consumed.
            self.stored = Instant::now();
        }
        Ok(wait == LeaderWait::Unchanged)
    }

    /// Starts a burst, once the stream has a sole leader.
    async fn begin(&mut self, burst: &[Outgoing]) -> Result<(), ApplyError> {
        while !self.has_stable_leader().await? {
            self.rest().await?;
        }
        let positions = burst.iter().map(|record| record.position).collect();
        let subject = burst.first().map(|record| record.parts.subject.to_vec()).unwrap_or_default();
        let (first, before) = (self.next_mark, self.last);
        self.burst = Burst { first, before, subject, positions, ..Burst::default() };
        Ok(())
    }

    /// Whether the replies allow that exactly the first `count` records of the burst are stored.
    fn may_be_prefix(&self, count: usize) -> bool {
        let parts = self.sink.tally().verdicts().split_at_checked(count);
        parts.is_some_and(|(prefix, rest)| !prefix.contains(&Verdict::Rejected) && !rest.contains(&Verdict::Acked))
    }

    fn mark(&mut self) -> u64 {
        self.next_mark += 1;
        self.next_mark - 1
    }

    /// Which of these records the stream has behind a number, and others that belong behind the first of them.
    async fn find(&self, records: &[Outgoing], after: LocalSeq) -> Result<Vec<(Position, LocalSeq)>, ApplyError> {
        let filters = (&self.subscription.local_filter, self.local_filter);
        let (found, _) = self.sink.find(filters, self.life, after, &self.subscription.local_floors(&[])).await?;
        Ok(found.among(records))
    }

    fn acknowledged(&mut self, index: usize, local: LocalSeq) -> Result<(), ApplyError> {
        if local <= self.burst.before {
            return Err(ApplyError::Recreated);
        }
        if local.0 > self.last.0 + 1 {
            self.has_other_writers = true;
        }
        (self.last, self.stored) = (self.last.max(local), Instant::now());
        self.has_stored = true;
        if index == self.burst.acknowledged {
            self.written = self.burst.positions.get(index).copied().or(self.written);
            self.burst.acknowledged += 1;
        }
        Ok(())
    }
}

impl Target for Bursts<'_> {
    type Error = ApplyError;

    async fn room(&mut self) -> Result<BurstLimit, ApplyError> {
        let room = self.sink.room(BurstLimit::default()).await?;
        let most = if self.sink.is_proven() && self.has_stored { self.most } else { 1 };
        Ok(BurstLimit { records: room.records.min(most), ..room })
    }

    async fn send(&mut self, burst: &[Outgoing]) -> Result<(), ApplyError> {
        self.begin(burst).await?;
        self.sink.begin_burst(self.next_mark, burst.len());
        for record in burst {
            let mark = self.mark();
            self.sink.publish(&self.stamp, record, Some(mark)).await?;
            failpoint::hit("record-published");
        }
        Ok(())
    }

    async fn answer(&mut self) -> Result<Option<(usize, WriteOutcome)>, ApplyError> {
        if !self.sink.capabilities().acks {
            return Ok(None);
        }
        loop {
            let Ok(told) = timeout(PROBE_AFTER, self.sink.told()).await else { return Ok(None) };
            let (mark, told) = told?;
            // What is left over from the burst before is known already.
            let Some(index) = mark.checked_sub(self.burst.first).and_then(|index| usize::try_from(index).ok()) else {
                continue;
            };
            let fate = match told {
                Ok(local) => {
                    self.acknowledged(index, local)?;
                    WriteOutcome::Stored(local)
                }
                Err(SinkError::Refused { fault: ServerFault::Missing, .. }) => {
                    self.burst.dropped = true;
                    WriteOutcome::Dropped
                }
                Err(error) => return Err(error.into()),
            };
            return Ok(Some((index, fate)));
        }
    }

    async fn end(&mut self) -> Result<Option<StreamEnd>, ApplyError> {
        if !self.sink.capabilities().acks {
            let wanted = self.burst.before.0 + self.burst.positions.len() as u64;
            let end = self.sink.grown(LocalSeq(wanted)).await?;
            if end < self.burst.before {
                return Err(ApplyError::Changed);
            }
            self.last = self.last.max(end);
            return Ok(Some(StreamEnd { given: end, stored: end }));
        }
        if !self.has_stable_leader().await? {
            return Ok(None);
        }
        let mark = self.mark();
        let Some(end) = self.sink.end(&self.burst.subject, mark).await? else { return Ok(None) };
        if !self.has_stable_leader().await? {
            return Ok(None);
        }
        // A re-created stream may have stored the burst under lower sequences, and would get it twice. A queue that was only
        // reconfigured goes on, because a new session could not find what is consumed.
        let is_replaced = end.given < self.burst.before
            || !self.sink.capabilities().is_queue
                && matches!(timeout(PROBE_AFTER, Box::pin(self.sink.look())).await, Ok(Ok(look)) if !look.alike);
        if is_replaced { Err(ApplyError::Changed) } else { Ok(Some(end)) }
    }

    async fn held(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, ApplyError> {
        let given = usize::try_from(end.0.saturating_sub(after.0)).unwrap_or(usize::MAX);
        if self.sink.capabilities().is_queue && given <= records.len() && !self.has_other_writers {
            // They may be consumed already, but their numbers are given, and nobody else writes.
            if !self.may_be_prefix(self.burst.positions.len() - records.len() + given) {
                return Err(OutOfOrder.into());
            }
            self.has_stored |= given > 0;
            let numbers = (after.0 + 1..).map(LocalSeq);
            return Ok(records.iter().take(given).map(|record| record.position).zip(numbers).collect());
        }
        let mut found = self.find(records, after).await?;
        // Of a stream that says nothing, what lacks may still be on its way.
        while !self.sink.capabilities().acks && found.len() < records.len() {
            tokio::time::sleep(PROBE_AFTER).await;
            let again = self.find(records, after).await?;
            if again.len() == found.len() {
                break;
            }
            found = again;
        }
        self.has_stored |= !found.is_empty();
        Ok(found)
    }

    async fn rest(&mut self) -> Result<(), ApplyError> {
        if self.stored.elapsed() > ELECTION_TIMEOUT {
            return Err(ApplyError::Leaderless);
        }
        if std::mem::take(&mut self.burst.dropped) {
            self.sink.check(&self.burst.subject).await?;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}
