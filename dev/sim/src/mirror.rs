//! A separate simulation: the [`Feed`] of one mirror, between a source with holes and a server that sends no acks.
//!
//! Deliveries are lost, the server elects leaders and loses its newest messages, and the subscriber crashes.

use std::collections::{BTreeSet, VecDeque};

use rhio_core::mirrors::feed::{Feed, Gap, Step};

use crate::rng::Rng;

/// The events of a run that may be faults, and those that follow without any.
const FAULTY_EVENTS: u32 = 2_000;
const QUIET_EVENTS: u32 = 20_000;

/// A rule of the subscriber that a run breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// It continues its session when the server asks for an earlier sequence.
    IgnoreRewind,
    /// It lets a server skip to the end of a gap from any position.
    SkipFromAnywhere,
}

/// How a mirror differs from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// It has passed this sequence without storing the source's message.
    Skipped(u64),
    /// It still ends here after the faults have stopped.
    Stalled(u64),
}

#[derive(Debug, Default)]
struct Stream {
    messages: BTreeSet<u64>,
    last: u64,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    consumer: u64,
    number: u64,
    seq: u64,
}

#[derive(Debug, Default)]
struct Run {
    broken: Option<Broken>,
    source: Stream,
    mirror: Stream,
    feed: Feed,
    /// The last sequence that the session has pushed or skipped. `None` between sessions.
    sent: Option<u64>,
    in_flight: VecDeque<Delivery>,
    /// The server's consumer, and the number of its last delivery.
    consumer: u64,
    delivered: u64,
}

/// Runs one seed.
///
/// # Errors
/// With the first violation.
pub fn run(seed: u64, broken: Option<Broken>) -> Result<(), Violation> {
    let mut rng = Rng::new(seed);
    let mut run = Run { broken, ..Run::default() };
    for event in 0..FAULTY_EVENTS + QUIET_EVENTS {
        let is_faulty = event < FAULTY_EVENTS;
        if !is_faulty && run.mirror.last == run.source.last {
            return Ok(());
        }
        match rng.below(if is_faulty { 100 } else { 70 }) {
            0..30 => run.push(),
            30..60 => run.store()?,
            60..66 => run.feed.subscribed(&run.consumer.to_string()),
            66..70 => run.check_heartbeat()?,
            70..90 => run.publish(rng.chance(700)),
            _ => run.inject_fault(&mut rng)?,
        }
    }
    Err(Violation::Stalled(run.mirror.last))
}

impl Run {
    /// A message that is not kept leaves a hole.
    fn publish(&mut self, is_kept: bool) {
        self.source.last += 1;
        self.source.messages.extend(is_kept.then_some(self.source.last));
    }

    fn inject_fault(&mut self, rng: &mut Rng) -> Result<(), Violation> {
        match rng.below(5) {
            0 => self.in_flight.truncate(rng.below(3) as usize),
            1 => _ = self.in_flight.pop_front(),
            2 => {
                self.feed = Feed::default();
                self.sent = None;
            }
            3 => self.request_consumer()?,
            _ => {
                self.mirror.last = self.mirror.last.saturating_sub(rng.below(8));
                self.mirror.messages.split_off(&(self.mirror.last + 1));
                self.request_consumer()?;
            }
        }
        Ok(())
    }

    /// The subscriber's next step: it opens a session, pushes a message, or skips the gap at the source's end.
    fn push(&mut self) {
        let Some(position) = self.feed.open_consumer().map(|consumer| consumer.position) else { return };
        let Some(sent) = self.sent else {
            self.feed.set_skip(None);
            self.sent = (position == self.mirror.last).then_some(position);
            return;
        };
        let Some(&seq) = self.source.messages.range(sent + 1..).next() else { return self.skip(sent) };
        let after = if self.broken == Some(Broken::IgnoreRewind) { position.min(sent) } else { sent };
        match self.feed.deliver(after, seq) {
            Ok(Step::Deliver { number }) => {
                self.in_flight.push_back(Delivery { consumer: self.consumer, number, seq });
                self.sent = Some(seq);
            }
            Ok(Step::Wait) => {}
            Err(_) => self.sent = None,
        }
    }

    fn skip(&mut self, sent: u64) {
        if self.mirror.last != sent || sent == self.source.last {
            self.sent.take_if(|_| self.in_flight.is_empty() && self.mirror.last != sent);
            return;
        }
        let after = if self.broken == Some(Broken::SkipFromAnywhere) { 0 } else { sent };
        self.feed.set_skip(Some(Gap { after, through: self.source.last }));
        self.feed.close();
        self.sent = Some(self.source.last);
    }

    /// The server takes a delivery only if it is the next one of its consumer.
    fn store(&mut self) -> Result<(), Violation> {
        let Some(delivery) = self.in_flight.pop_front().filter(|it| it.consumer == self.consumer) else {
            return Ok(());
        };
        if delivery.number != self.delivered + 1 {
            return self.request_consumer();
        }
        self.delivered = delivery.number;
        self.mirror.messages.insert(delivery.seq);
        self.advance(delivery.seq)
    }

    /// The server replaces a consumer that is silent, or whose last deliveries are lost.
    fn check_heartbeat(&mut self) -> Result<(), Violation> {
        let is_behind = |position: u64| self.in_flight.is_empty() && position != self.mirror.last;
        let is_lost = self.feed.inbox().is_none() || self.feed.open_consumer().is_some_and(|it| is_behind(it.position));
        if is_lost { self.request_consumer() } else { Ok(()) }
    }

    fn request_consumer(&mut self) -> Result<(), Violation> {
        self.consumer += 1;
        self.delivered = 0;
        let position = self.feed.accept(self.consumer, self.consumer.to_string(), self.mirror.last);
        self.advance(position)
    }

    fn advance(&mut self, last: u64) -> Result<(), Violation> {
        let passed = self.source.messages.range(self.mirror.last + 1..).take_while(|seq| **seq <= last);
        let skipped = passed.copied().find(|seq| !self.mirror.messages.contains(seq));
        self.mirror.last = last;
        skipped.map_or(Ok(()), |seq| Err(Violation::Skipped(seq)))
    }
}
