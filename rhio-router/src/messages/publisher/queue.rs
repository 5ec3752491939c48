//! The unacknowledged messages of a work-queue or interest stream. Every acknowledgement that rhio sends to such a stream
//! comes from [`Queue::release`].

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::id::SourceSeq;
use rhio_core::log::operation::Operation;
use rhio_core::record::Position;
use rhio_nats::client::Ack;
use rhio_nats::source::Worker;
use tokio::time::Instant;

use crate::status::diagnostic::{Diagnostic, ErrorCode};
use lookup::Outcome;
use rhio_policy::queue::{Committed, Ledger, LogOffset};

pub mod drained;
pub mod lookup;

/// How long a queue's consumer may remember what nobody acknowledges. It would deliver that again a while later.
const REMEMBERED: Duration = Duration::from_secs(30);
/// How long no message may be taken before that is told.
const STANDSTILL: Duration = Duration::from_secs(10);

/// Tracks what the consumer has delivered. Stays empty for a stream that is no queue.
pub struct Queue {
    /// The consumer; `None` for a stream that is no queue.
    worker: Option<Worker>,
    ledger: Ledger<Ack>,
    /// Messages that are not replicated, and stay. Each takes the room of another one until the consumer forgets it.
    passed: BTreeMap<SourceSeq, Ack>,
    /// When the first of these came.
    passed_since: Instant,
    /// Messages that were acknowledged before, and that a restore has brought back.
    restored: Vec<Ack>,
    /// When a subscriber last took a message.
    taken: Instant,
    is_held_up: bool,
}

impl Queue {
    /// None yet.
    pub fn new(worker: Option<Worker>) -> Self {
        let now = Instant::now();
        Self {
            worker,
            ledger: Ledger::default(),
            passed: BTreeMap::new(),
            passed_since: now,
            restored: Vec::new(),
            taken: now,
            is_held_up: false,
        }
    }

    /// The consumer.
    pub fn worker(&self) -> Option<&Worker> {
        self.worker.as_ref()
    }

    /// Records a delivery or redelivery of a message that is to be replicated.
    pub fn deliver(&mut self, position: Position, subject: &[u8], ack: Ack) {
        if !self.passed.contains_key(&position.seq) {
            self.ledger.delivered(position, subject, ack);
        }
    }

    /// A message was delivered that is not replicated.
    pub fn pass(&mut self, seq: SourceSeq, ack: Option<Ack>) {
        if self.passed.is_empty() {
            self.passed_since = Instant::now();
        }
        self.passed.extend(ack.map(|ack| (seq, ack)));
    }

    /// Records a durable operation of the log with this epoch.
    pub fn signed(&mut self, epoch: u64, operation: &Operation) {
        if self.worker.is_some() {
            let offset = LogOffset { epoch, operation: operation.seq() };
            operation.records().iter().for_each(|entry| self.ledger.signed(entry.position, offset));
        }
    }

    /// The messages that need a [lookup](lookup::find) when the logs have reached `through`.
    pub fn unresolved(&self, through: SourceSeq) -> Vec<Position> {
        self.ledger.unsigned(through).collect()
    }

    /// Takes the result of a lookup. Returns the messages that the logs have skipped; those stay in the stream.
    pub fn resolve(&mut self, outcomes: Vec<(Position, Outcome)>) -> Vec<SourceSeq> {
        let mut skipped = Vec::new();
        for (position, outcome) in outcomes {
            match outcome {
                Outcome::Signed(offset) => self.ledger.signed(position, offset),
                Outcome::Restored => self.restored.extend(self.ledger.abandon(position)),
                Outcome::Gone => drop(self.ledger.abandon(position)),
                Outcome::Skipped => {
                    let ack = self.ledger.abandon(position);
                    self.pass(position.seq, ack);
                    skipped.push(position.seq);
                }
            }
        }
        skipped
    }

    /// The acknowledgements of messages that a subscriber has stored.
    pub fn release(&mut self, committed: &Committed) -> Vec<Ack> {
        let mut acks = self.ledger.release(committed);
        acks.append(&mut self.restored);
        if !acks.is_empty() {
            self.taken = Instant::now();
        }
        acks
    }

    /// Drops the messages before `first`, which the stream no longer holds.
    pub fn truncate(&mut self, first: SourceSeq) {
        self.ledger.truncate(first);
    }

    /// Whether those that stay take half of the room.
    pub fn is_crowded(&self) -> bool {
        self.worker.as_ref().is_some_and(|worker| self.passed.len() >= (worker.limit() / 2).max(1))
    }

    /// What the consumer is to forget, when it is time for that.
    pub fn take_passed(&mut self) -> Option<(Worker, Vec<Ack>)> {
        let is_due = !self.passed.is_empty() && self.passed_since.elapsed() > REMEMBERED;
        let worker = self.worker.clone().filter(|_| is_due || self.is_crowded())?;
        Some((worker, std::mem::take(&mut self.passed).into_values().collect()))
    }

    /// Whether the consumer delivers nothing more because all that it may deliver waits for a subscriber: `Some` when that is
    /// so, with what to say, and once when it is over.
    pub fn standstill(&mut self) -> Option<Option<Diagnostic>> {
        let worker = self.worker.as_ref()?;
        let is_full = self.ledger.len() + self.passed.len() >= worker.limit();
        if !is_full || self.taken.elapsed() < STANDSTILL {
            return std::mem::take(&mut self.is_held_up).then_some(None);
        }
        let (seq, subject) = self.ledger.oldest()?;
        let (count, subject) = (self.ledger.len(), String::from_utf8_lossy(subject));
        let words = format!(
            "{count} queued messages are waiting for a subscriber and block the messages after them; the oldest is \
             message {seq} ('{subject}')"
        );
        self.is_held_up = true;
        Some(Some(Diagnostic::new(ErrorCode::QueueHeldUp, words)))
    }
}
