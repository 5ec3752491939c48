//! A destination stream in memory, with scripted faults.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rhio_core::headers::Condition;
use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{BurstLimit, LeaderWait, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::{Rejection, Tally};
use rhio_core::log::record::Position;

use crate::subscriber::burst::OutOfOrder;
use crate::subscriber::intent::{Evidence, Intents, Origin, Resolution};
use crate::subscriber::writer::{
    Ack, BurstKind, Confirmed, Destination, DestinationError, IntentStore, ListedMessage, WriteError,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Write(WriteError),
    OutOfOrder,
    Full,
    Conflict,
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        Self::Write(error)
    }
}

impl From<OutOfOrder> for Failure {
    fn from(_: OutOfOrder) -> Self {
        Self::OutOfOrder
    }
}

impl DestinationError for Failure {
    fn is_rejection(&self) -> bool {
        !matches!(self, Self::Write(_))
    }

    fn is_no_responders(&self) -> bool {
        false
    }
}

/// What happens to the record with a given source sequence, the first time that it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is dropped silently, and later records arrive.
    Dropped,
    /// It and the rest of its burst are dropped silently.
    LeaderFails,
    /// It and the rest of its burst are stored without acks.
    AcksLost,
    /// It is rejected, and the rejection overtakes earlier acks.
    Full,
    /// It and the rest of its burst are stored without acks, and a deposed leader rejects them.
    DeposedLeaderRejects,
    /// Another client's message is stored just before it.
    ForeignWrite,
}

#[derive(Default)]
pub struct Stream {
    pub now: u64,
    pub allows_batches: bool,
    /// Consumers remove each message at once.
    pub is_queue: bool,
    pub is_leaderless: bool,
    /// How many of the next lists get no response.
    pub failing_reads: usize,
    /// How many of the next lists come from a leader that has no messages, and is deposed meanwhile.
    pub stale_reads: usize,
    pub faults: Vec<(u64, Fault)>,
    /// Every message that was stored; `None` for another client's.
    pub messages: Vec<Option<Position>>,
    /// The length of each burst.
    pub bursts: Vec<usize>,
    pub acks: VecDeque<Ack<Failure>>,
    pub intents: Intents,
    pub turns: usize,
    ids: BTreeSet<u64>,
    tally: Tally,
    is_full: bool,
    has_acked: bool,
    has_new_leader: bool,
    has_unseen_election: bool,
}

impl Stream {
    pub fn with_faults(faults: &[(u64, Fault)]) -> Self {
        Self { faults: faults.to_vec(), ..Self::default() }
    }

    /// The source sequences of the stored records, in stream order.
    pub fn stored(&self) -> Vec<u64> {
        self.messages.iter().flatten().map(|position| position.seq.0).collect()
    }

    fn last(&self) -> LocalSeq {
        LocalSeq(self.messages.len() as u64)
    }

    fn take_fault(&mut self, record: &Outgoing) -> Option<Fault> {
        let index = self.faults.iter().position(|(seq, _)| *seq == record.position.seq.0)?;
        let (_, fault) = self.faults.remove(index);
        if fault == Fault::ForeignWrite {
            self.messages.push(None);
        }
        Some(fault)
    }

    fn append(&mut self, record: &Outgoing, condition: Option<Condition<'_>>) -> Result<LocalSeq, Failure> {
        match condition {
            Some(Condition::LastOfStream(expected)) if expected != self.last() => return Err(Failure::Conflict),
            Some(Condition::Unique(_)) if !self.ids.insert(record.position.seq.0) => {
                let index = self.messages.iter().position(|message| *message == Some(record.position)).unwrap();
                return Ok(LocalSeq(index as u64 + 1));
            }
            _ => self.messages.push(Some(record.position)),
        }
        Ok(self.last())
    }
}

impl Destination for Stream {
    type Error = Failure;

    fn now(&self) -> u64 {
        self.now
    }

    async fn sleep(&mut self, duration: Duration) {
        self.now += duration.as_millis() as u64;
    }

    fn is_route_verified(&self) -> bool {
        self.has_acked
    }

    fn allows_batches(&self) -> bool {
        self.allows_batches
    }

    fn is_batch_declined(&self) -> bool {
        false
    }

    fn sendable_prefix(&self, records: &[Outgoing]) -> usize {
        records.len()
    }

    async fn capacity(&mut self, limit: BurstLimit) -> Result<BurstLimit, Failure> {
        Ok(limit)
    }

    async fn check_capacity(&mut self, _: &Outgoing) -> Result<(), Failure> {
        Ok(())
    }

    async fn check_subject(&mut self, _: &[u8]) -> Result<(), Failure> {
        Ok(())
    }

    async fn await_leader(&mut self) -> Result<LeaderWait, Failure> {
        if std::mem::take(&mut self.has_unseen_election) {
            return Ok(LeaderWait::Elected);
        }
        Ok(if self.is_leaderless { LeaderWait::TimedOut } else { LeaderWait::Unchanged })
    }

    async fn publish(&mut self, records: &[Outgoing], first_mark: u64) -> Result<(), Failure> {
        for (record, mark) in records.iter().zip(first_mark..) {
            if self.take_fault(record) != Some(Fault::Dropped) {
                let result = self.append(record, None);
                self.acks.push_back(Ack { mark, result });
            }
        }
        Ok(())
    }

    async fn send_burst(&mut self, records: &[Outgoing], first_mark: u64, kind: BurstKind) -> Result<(), Failure> {
        self.bursts.push(records.len());
        self.tally = Tally::new(records.len());
        self.has_new_leader = false;
        let is_batch = records.len() > 1 && self.allows_batches;
        let mut loses_acks = false;
        for (index, record) in records.iter().enumerate() {
            let mark = first_mark + index as u64;
            match self.take_fault(record) {
                Some(Fault::Dropped) if !is_batch => continue,
                Some(Fault::Dropped | Fault::LeaderFails) => break,
                Some(Fault::Full) => {
                    self.is_full = true;
                    self.tally.reject(index, Rejection::OverLimit);
                    self.acks.push_front(Ack { mark, result: Err(Failure::Full) });
                    break;
                }
                Some(Fault::AcksLost) => loses_acks = true,
                Some(Fault::DeposedLeaderRejects) => {
                    loses_acks = true;
                    self.has_new_leader = true;
                    self.tally.fail_batch(index, Rejection::Other);
                }
                Some(Fault::ForeignWrite) | None => {}
            }
            let before = self.last();
            let result = self.append(record, kind.condition(index as u64, record));
            if !loses_acks {
                match result {
                    Ok(seq) => self.tally.ack(index, seq, seq <= before),
                    Err(_) => _ = self.tally.reject(index, Rejection::Other),
                }
                self.has_acked |= result.is_ok();
                self.acks.push_back(Ack { mark, result });
            }
            if is_batch && result.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn next_ack(&mut self, _: Duration) -> Result<Option<Ack<Failure>>, Failure> {
        self.has_acked |= !self.acks.is_empty();
        Ok(self.acks.pop_front())
    }

    async fn receive_replies(&mut self, _: Duration) -> Result<(), Failure> {
        self.acks.clear();
        Ok(())
    }

    fn tally(&self) -> &Tally {
        &self.tally
    }

    fn check_retryable(&self) -> Result<(), Failure> {
        if self.is_full { Err(Failure::Full) } else { Ok(()) }
    }

    fn id_conflict(&self) -> Failure {
        Failure::Conflict
    }

    async fn probe_end(&mut self, _: &[u8], _: u64) -> Result<Option<StreamEnd>, Failure> {
        Ok(Some(StreamEnd { given: self.last(), stored: self.last() }))
    }

    async fn poll_end(&mut self, _: LocalSeq) -> Result<LocalSeq, Failure> {
        Ok(self.last())
    }

    async fn has_changed(&mut self, _: Duration) -> bool {
        false
    }

    async fn list(&mut self, after: LocalSeq, end: LocalSeq) -> Result<Option<Vec<ListedMessage>>, Failure> {
        if let Some(left) = self.failing_reads.checked_sub(1) {
            self.failing_reads = left;
            return Ok(None);
        }
        if let Some(left) = self.stale_reads.checked_sub(1) {
            self.stale_reads = left;
            self.has_unseen_election = true;
            return Ok(Some(Vec::new()));
        }
        let all =
            self.messages.iter().zip(1..).map(|(source, seq)| ListedMessage { local: LocalSeq(seq), source: *source });
        Ok(Some(all.filter(|message| !self.is_queue && after < message.local && message.local <= end).collect()))
    }

    async fn find(&mut self, _: &[Outgoing], after: LocalSeq) -> Result<Vec<(Position, LocalSeq)>, Failure> {
        let messages = self.messages.iter().zip((1..).map(LocalSeq)).filter(|(_, seq)| *seq > after && !self.is_queue);
        Ok(messages.filter_map(|(message, seq)| Some(((*message)?, seq))).collect())
    }
}

impl IntentStore for Stream {
    type Turn = ();

    async fn take_turn(&mut self) -> Result<((), LocalSeq), Failure> {
        self.turns += 1;
        Ok(((), self.last()))
    }

    fn is_shared(&self, (): &()) -> bool {
        false
    }

    async fn confirm(&mut self) -> Result<Confirmed, Failure> {
        Ok(Confirmed { last: self.last(), has_new_leader: self.has_new_leader })
    }

    async fn begin_intent(&mut self, (): &mut (), base: LocalSeq, positions: &[Position]) -> Result<(), Failure> {
        let origin = Origin { incarnation: String::new(), mapping: Default::default(), filter: ">".to_owned() };
        self.intents.begin(&origin, "claim", base, positions);
        Ok(())
    }

    fn complete_intent(&mut self, (): &mut (), end: LocalSeq) {
        self.intents.resolve(end, &[]);
    }

    async fn resolve_intent(
        &mut self,
        (): &mut (),
        end: LocalSeq,
        evidence: Vec<Evidence>,
    ) -> Result<Resolution, Failure> {
        Ok(self.intents.resolve(end, &evidence))
    }

    async fn store_outcome(&mut self, (): &mut ()) -> Result<(), Failure> {
        Ok(())
    }
}
