//! Picks the destination stream's acks out of all replies to the records.
//!
//! A record's reply subject reaches everybody who receives the record: core subscribers, and streams behind a leaf node
//! connection. A positive ack names its stream and domain. A refusal names only the stream, so a refusal that may come
//! from a stream of the same name is held until the destination has had time to answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rhio_core::id::LocalSeq;
use tokio::time::Instant;

use crate::raw::js::{AnswerError, PubReply};

/// How long a refusal is held while the destination stores nothing. Shorter than any wait of the sink's callers.
const REFUSAL: Duration = Duration::from_millis(250);
/// How long the destination may be silent about a record that another stream has stored.
const ELSEWHERE: Duration = Duration::from_secs(3);
/// Records whose acks are awaited, at most. Far fewer are in flight; the rest were dropped.
const MAX_AWAITED: usize = 1 << 15;

/// A stream, as acks and message traces name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamId {
    pub name: String,
    /// Its JetStream domain; empty for none.
    pub domain: String,
}

/// What became of a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Stored(LocalSeq),
    Failed(AnswerError),
    /// Only the stream of this name stored it: the account maps its subject.
    Elsewhere(String),
}

/// What kind of destination it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Destination {
    /// It may drop a record without a reply.
    pub may_drop: bool,
    /// It has replicas, so an old and a new leader may both ack a record.
    pub is_replicated: bool,
}

/// The acks of one connection.
#[derive(Debug)]
pub(super) struct Acks {
    own: StreamId,
    destination: Destination,
    awaited: BTreeSet<u64>,
    /// Outcomes that count unless the destination acks the record.
    held: BTreeMap<u64, Outcome>,
    /// When the first of them came, or the destination last stored a record.
    held_since: Instant,
    ready: VecDeque<(u64, Outcome)>,
    has_stored: bool,
    has_failed: bool,
    /// A stream of the same name captures the records too.
    has_namesake: bool,
    /// Another stream captures the records too, so its acks are no sign of a mapping.
    has_neighbour: bool,
}

impl Acks {
    pub fn new(own: StreamId, destination: Destination) -> Self {
        Self {
            own,
            destination,
            awaited: BTreeSet::new(),
            held: BTreeMap::new(),
            held_since: Instant::now(),
            ready: VecDeque::new(),
            has_stored: false,
            has_failed: false,
            has_namesake: false,
            has_neighbour: false,
        }
    }

    /// The destination stream.
    pub fn own(&self) -> &StreamId {
        &self.own
    }

    /// Whether a stream of the same name is known to capture the records too.
    pub fn has_namesake(&self) -> bool {
        self.has_namesake
    }

    /// Whether any other stream is known to capture the records too.
    pub fn has_neighbour(&self) -> bool {
        self.has_neighbour
    }

    /// Whether every record has its outcome.
    pub fn is_idle(&self) -> bool {
        self.awaited.is_empty() && self.ready.is_empty()
    }

    /// Notes that a record was sent with this mark.
    pub fn expect(&mut self, mark: u64) {
        self.awaited.insert(mark);
        if self.awaited.len() > MAX_AWAITED
            && let Some(oldest) = self.awaited.pop_first()
        {
            self.held.remove(&oldest);
        }
    }

    /// Notes that the stream of this name captures the records as well as the destination.
    pub fn note_neighbour(&mut self, name: &str) {
        self.has_namesake |= name == self.own.name;
        if !std::mem::replace(&mut self.has_neighbour, true) {
            self.held.retain(|_, outcome| !matches!(outcome, Outcome::Elsewhere(_)));
        }
    }

    /// Takes a reply. Returns whether it is the ack of another stream, which may have the destination's name and domain.
    pub fn take(&mut self, mark: u64, reply: &PubReply<'_>) -> bool {
        match reply {
            PubReply::Stored { stream, domain, seq } if *stream == self.own.name && *domain == self.own.domain => {
                if !self.awaited.contains(&mark) {
                    // After a failure this may be the first ack, and the failure somebody else's.
                    self.has_namesake |= self.has_failed;
                    return !self.destination.is_replicated && !self.has_failed;
                }
                self.stored(mark, LocalSeq(*seq));
            }
            PubReply::Stored { stream, domain, .. } => {
                if *stream == self.own.name || !self.awaited.contains(&mark) {
                    self.note_neighbour(stream);
                } else if !self.has_neighbour && (*domain == self.own.domain || !self.destination.may_drop) {
                    self.hold(mark, Outcome::Elsewhere(stream.clone().into_owned()));
                }
                return true;
            }
            PubReply::Refused { stream, error } if *stream == self.own.name => {
                if !self.awaited.contains(&mark) {
                    self.has_namesake = true;
                } else if self.has_namesake || !self.has_stored {
                    self.hold(mark, Outcome::Failed(error.clone()));
                } else {
                    self.resolve(mark, Outcome::Failed(error.clone()));
                }
            }
            PubReply::Nobody if self.awaited.contains(&mark) => {
                self.resolve(mark, Outcome::Failed(AnswerError::Nobody));
            }
            PubReply::Refused { .. } | PubReply::Nobody | PubReply::Other => {}
        }
        false
    }

    /// The next outcome, with its record's mark.
    pub fn next(&mut self) -> Option<(u64, Outcome)> {
        self.ready.pop_front()
    }

    /// When [`Self::release`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let (_, first) = self.held.first_key_value()?;
        Some(self.held_since + if matches!(first, Outcome::Elsewhere(_)) { ELSEWHERE } else { REFUSAL })
    }

    /// The destination has not acked the first record whose outcome is held, so that outcome counts.
    pub fn release(&mut self) {
        if let Some((mark, outcome)) = self.held.pop_first() {
            self.resolve(mark, outcome);
        }
    }

    fn stored(&mut self, mark: u64, local: LocalSeq) {
        self.has_stored = true;
        if !self.held.is_empty() {
            match self.held.remove(&mark) {
                Some(Outcome::Elsewhere(stream)) => self.note_neighbour(&stream),
                Some(_) => self.has_namesake = true,
                None => {}
            }
            // A stream answers in order, so it has said all about earlier records.
            while self.held.first_key_value().is_some_and(|(held, _)| *held < mark) {
                self.release();
            }
            self.held_since = Instant::now();
        }
        self.resolve(mark, Outcome::Stored(local));
    }

    fn hold(&mut self, mark: u64, outcome: Outcome) {
        if self.held.is_empty() {
            self.held_since = Instant::now();
        }
        if !matches!(self.held.get(&mark), Some(Outcome::Failed(_))) {
            self.held.insert(mark, outcome);
        }
    }

    fn resolve(&mut self, mark: u64, outcome: Outcome) {
        self.has_failed |= !matches!(outcome, Outcome::Stored(_));
        self.awaited.remove(&mark);
        self.held.remove(&mark);
        self.ready.push_back((mark, outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stream S in domain `leaf`, with marks 0 to 3 in flight.
    fn acks(destination: Destination) -> Acks {
        let mut acks = Acks::new(StreamId { name: "S".into(), domain: "leaf".into() }, destination);
        (0..4).for_each(|mark| acks.expect(mark));
        acks
    }

    fn stored(stream: &'static str, domain: &'static str, seq: u64) -> PubReply<'static> {
        PubReply::Stored { stream: stream.into(), domain: domain.into(), seq }
    }

    fn full() -> AnswerError {
        AnswerError::Server { code: 503, err_code: 10077, description: "maximum messages exceeded".into() }
    }

    fn refused(stream: &'static str) -> PubReply<'static> {
        PubReply::Refused { stream: stream.into(), error: full() }
    }

    fn outcomes(acks: &mut Acks) -> Vec<(u64, Outcome)> {
        std::iter::from_fn(|| acks.next()).collect()
    }

    fn at(seq: u64) -> Outcome {
        Outcome::Stored(LocalSeq(seq))
    }

    #[test]
    fn only_the_destinations_ack_counts_in_any_order() {
        for other in [PubReply::Other, stored("S", "hub", 9), stored("T", "leaf", 9), refused("S"), refused("T")] {
            let mut acks = acks(Destination::default());
            let is_ack = matches!(other, PubReply::Stored { .. });
            assert_eq!(acks.take(0, &other), is_ack);
            assert!(!acks.take(0, &stored("S", "leaf", 1)));
            acks.take(1, &stored("S", "leaf", 2));
            acks.take(1, &other);
            acks.take(2, &other);
            acks.take(3, &other);
            acks.take(2, &stored("S", "leaf", 3));
            acks.take(3, &stored("S", "leaf", 4));
            assert_eq!(outcomes(&mut acks), [(0, at(1)), (1, at(2)), (2, at(3)), (3, at(4))], "{other:?}");
            assert!(acks.is_idle() && acks.deadline().is_none());
        }
    }

    #[test]
    fn a_refusal_counts_at_once_where_no_namesake_has_answered() {
        let mut acks = acks(Destination::default());
        acks.take(0, &stored("S", "leaf", 1));
        acks.take(1, &refused("S"));
        assert_eq!(outcomes(&mut acks), [(0, at(1)), (1, Outcome::Failed(full()))]);
    }

    #[test]
    fn a_held_refusal_counts_after_a_later_ack_or_its_deadline() {
        let mut acks = acks(Destination::default());
        acks.note_neighbour("S");
        acks.take(0, &refused("S"));
        acks.take(2, &refused("S"));
        assert_eq!(acks.next(), None);
        acks.take(1, &stored("S", "leaf", 1));
        assert_eq!(outcomes(&mut acks), [(0, Outcome::Failed(full())), (1, at(1))]);
        assert!(acks.deadline().is_some_and(|deadline| deadline <= Instant::now() + REFUSAL));
        acks.release();
        assert_eq!(outcomes(&mut acks), [(2, Outcome::Failed(full()))]);
    }

    #[test]
    fn another_streams_ack_alone_is_a_mapping_unless_the_destination_may_have_dropped_the_record() {
        for (may_drop, domain, is_mapping) in [(false, "hub", true), (true, "leaf", true), (true, "hub", false)] {
            let mut acks = acks(Destination { may_drop, is_replicated: may_drop });
            acks.take(0, &stored("T", domain, 1));
            acks.release();
            assert_eq!(acks.next(), is_mapping.then(|| (0, Outcome::Elsewhere("T".into()))), "{may_drop} {domain}");
        }
    }

    #[test]
    fn a_second_ack_is_another_streams_unless_a_new_leader_may_have_sent_it() {
        for is_replicated in [false, true] {
            let mut acks = acks(Destination { may_drop: true, is_replicated });
            acks.take(0, &stored("S", "leaf", 1));
            assert_eq!(acks.take(0, &stored("S", "leaf", 1)), !is_replicated);
            assert_eq!(outcomes(&mut acks), [(0, at(1))]);
        }
    }
}
