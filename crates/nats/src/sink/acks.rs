//! Picks the destination stream's acks out of all replies to the records that one connection writes. A record is
//! identified by its reply id.
//!
//! Every receiver of a record can reply to it: core subscribers, and other streams behind a leaf node connection, which
//! may even have the destination's name. An ack names its stream and domain, but a rejection names only the stream. So
//! a rejection that may be another stream's is held until the destination has had time to reply.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use rhio_core::id::LocalSeq;
use tokio::time::Instant;

use crate::jetstream::wire::{PubReply, ResponseError};

/// How long a rejection is held while the destination stores nothing. Shorter than any timeout of the sink's callers.
const REJECTION_HOLD: Duration = Duration::from_millis(250);
/// How long the destination's ack is awaited for a record that another stream has stored.
const FOREIGN_ACK_HOLD: Duration = Duration::from_secs(3);
/// Maximum number of awaited acks. Far fewer records are in flight, so the oldest ones were dropped.
const MAX_AWAITED: usize = 1 << 15;

/// A stream, as acks and message traces name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamId {
    pub name: String,
    /// Its JetStream domain; empty for none.
    pub domain: String,
}

impl StreamId {
    pub fn is(&self, name: &str, domain: &str) -> bool {
        self.name == name && self.domain == domain
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Stored(LocalSeq),
    Failed(ResponseError),
    /// Only the stream of this name stored it: the account maps its subject.
    Elsewhere(String),
}

/// How clustering affects the destination's replies.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clustering {
    /// It may drop a record without a reply.
    pub may_drop: bool,
    /// It has replicas, so an old and a new leader may both ack a record.
    pub is_replicated: bool,
}

#[derive(Debug)]
pub(super) struct Acks {
    /// The destination stream.
    pub own: StreamId,
    clustering: Clustering,
    /// The reply ids without an outcome, by the id in their reply subject. [Pipelined](super::Sink::pipeline) records share one.
    awaited: BTreeMap<u64, Range<u64>>,
    /// Outcomes that count unless the destination acks the record.
    buffered: BTreeMap<u64, Outcome>,
    /// When the first held outcome arrived, or the destination last stored a record.
    buffered_since: Instant,
    ready: VecDeque<(u64, Outcome)>,
    has_stored: bool,
    has_failed: bool,
    /// A stream of the same name captures the records too.
    pub has_same_name_stream: bool,
    /// Another stream captures the records too, so its acks do not indicate a subject mapping.
    pub has_other_stream: bool,
}

impl Acks {
    pub fn new(own: StreamId, clustering: Clustering) -> Self {
        Self {
            own,
            clustering,
            awaited: BTreeMap::new(),
            buffered: BTreeMap::new(),
            buffered_since: Instant::now(),
            ready: VecDeque::new(),
            has_stored: false,
            has_failed: false,
            has_same_name_stream: false,
            has_other_stream: false,
        }
    }

    /// Whether every record has its outcome.
    pub fn is_idle(&self) -> bool {
        self.awaited.is_empty() && self.ready.is_empty()
    }

    /// Whether no other stream is known to reply to the records.
    pub fn is_sole_stream(&self) -> bool {
        !self.has_other_stream && !self.has_same_name_stream
    }

    /// Awaits the outcome of `reply_id` at the reply subject of `first`, which all ids between them share.
    pub fn expect(&mut self, first: u64, reply_id: u64) {
        self.awaited.entry(first).or_insert(reply_id..reply_id).end = reply_id + 1;
        if self.awaited.len() > MAX_AWAITED
            && let Some((oldest, _)) = self.awaited.pop_first()
        {
            self.buffered.remove(&oldest);
        }
    }

    /// Records that the stream of this name also captures the records.
    pub fn add_other_stream(&mut self, name: &str) {
        self.has_same_name_stream |= name == self.own.name;
        if !std::mem::replace(&mut self.has_other_stream, true) {
            self.buffered.retain(|_, outcome| !matches!(outcome, Outcome::Elsewhere(_)));
        }
    }

    /// Handles a reply. Returns whether it is the ack of another stream, which may have the destination's name and domain.
    pub fn on_reply(&mut self, reply_id: u64, reply: &PubReply<'_>) -> bool {
        match reply {
            PubReply::Stored { stream, domain, seq } if self.own.is(stream, domain) => {
                if !self.awaited.contains_key(&reply_id) {
                    // The record has its outcome already, so a second stream with this name and domain sent the ack.
                    // There are two exceptions: an old and a new leader may both ack, and an earlier failure may have
                    // been that of a stream with the same name, which makes this the destination's first reply.
                    self.has_same_name_stream |= self.has_failed;
                    return !self.clustering.is_replicated && !self.has_failed;
                }
                self.stored(reply_id, LocalSeq(*seq));
            }
            PubReply::Stored { stream, domain, .. } => {
                // Either a second stream captures the subject too, or a subject mapping has diverted the record. Only a
                // missing ack of the destination shows a mapping, and not even that if the destination may drop records
                // and the other stream is in another domain.
                if *stream == self.own.name || !self.awaited.contains_key(&reply_id) {
                    self.add_other_stream(stream);
                } else if !self.has_other_stream && (*domain == self.own.domain || !self.clustering.may_drop) {
                    self.hold(reply_id, Outcome::Elsewhere(stream.clone().into_owned()));
                }
                return true;
            }
            PubReply::Rejected { stream, error } if *stream == self.own.name => {
                if !self.awaited.contains_key(&reply_id) {
                    self.has_same_name_stream = true;
                } else if self.has_same_name_stream || !self.has_stored {
                    // Before the first ack, a stream with the same name may exist without having been noticed.
                    self.hold(reply_id, Outcome::Failed(error.clone()));
                } else {
                    self.resolve(reply_id, Outcome::Failed(error.clone()));
                }
            }
            PubReply::NoResponders if self.awaited.contains_key(&reply_id) => {
                self.resolve(reply_id, Outcome::Failed(ResponseError::NoResponders));
            }
            PubReply::Rejected { .. } | PubReply::NoResponders | PubReply::Other => {}
        }
        false
    }

    /// The next outcome, with its record's reply id.
    pub fn next(&mut self) -> Option<(u64, Outcome)> {
        self.ready.pop_front()
    }

    /// When [`Self::release`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        let (_, first) = self.buffered.first_key_value()?;
        Some(
            self.buffered_since
                + if matches!(first, Outcome::Elsewhere(_)) { FOREIGN_ACK_HOLD } else { REJECTION_HOLD },
        )
    }

    /// Makes the first held outcome final, because the destination has not acked that record.
    pub fn release(&mut self) {
        if let Some((reply_id, outcome)) = self.buffered.pop_first() {
            self.resolve(reply_id, outcome);
        }
    }

    fn stored(&mut self, reply_id: u64, local: LocalSeq) {
        self.has_stored = true;
        if !self.buffered.is_empty() {
            match self.buffered.remove(&reply_id) {
                Some(Outcome::Elsewhere(stream)) => self.add_other_stream(&stream),
                Some(_) => self.has_same_name_stream = true,
                None => {}
            }
            // A stream replies in order, so no ack of an earlier record can follow.
            while self.buffered.first_key_value().is_some_and(|(buffered, _)| *buffered < reply_id) {
                self.release();
            }
            self.buffered_since = Instant::now();
        }
        self.resolve(reply_id, Outcome::Stored(local));
    }

    fn hold(&mut self, reply_id: u64, outcome: Outcome) {
        if self.buffered.is_empty() {
            self.buffered_since = Instant::now();
        }
        if !matches!(self.buffered.get(&reply_id), Some(Outcome::Failed(_))) {
            self.buffered.insert(reply_id, outcome);
        }
    }

    fn resolve(&mut self, reply_id: u64, outcome: Outcome) {
        self.has_failed |= !matches!(outcome, Outcome::Stored(_));
        self.buffered.remove(&reply_id);
        let Entry::Occupied(mut awaited) = self.awaited.entry(reply_id) else { return };
        self.ready.extend(awaited.get_mut().next().map(|oldest| (oldest, outcome)));
        if awaited.get().is_empty() {
            awaited.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stream S in domain `leaf`, with reply ids 0 to 3 in flight.
    fn acks(clustering: Clustering) -> Acks {
        let mut acks = Acks::new(StreamId { name: "S".into(), domain: "leaf".into() }, clustering);
        (0..4).for_each(|reply_id| acks.expect(reply_id, reply_id));
        acks
    }

    fn stored(stream: &'static str, domain: &'static str, seq: u64) -> PubReply<'static> {
        PubReply::Stored { stream: stream.into(), domain: domain.into(), seq }
    }

    fn full() -> ResponseError {
        ResponseError::Server { code: 503, err_code: 10077, description: "maximum messages exceeded".into() }
    }

    fn refused(stream: &'static str) -> PubReply<'static> {
        PubReply::Rejected { stream: stream.into(), error: full() }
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
            let mut acks = acks(Clustering::default());
            let is_ack = matches!(other, PubReply::Stored { .. });
            assert_eq!(acks.on_reply(0, &other), is_ack);
            assert!(!acks.on_reply(0, &stored("S", "leaf", 1)));
            acks.on_reply(1, &stored("S", "leaf", 2));
            acks.on_reply(1, &other);
            acks.on_reply(2, &other);
            acks.on_reply(3, &other);
            acks.on_reply(2, &stored("S", "leaf", 3));
            acks.on_reply(3, &stored("S", "leaf", 4));
            assert_eq!(outcomes(&mut acks), [(0, at(1)), (1, at(2)), (2, at(3)), (3, at(4))], "{other:?}");
            assert!(acks.is_idle() && acks.deadline().is_none());
        }
    }

    #[test]
    fn a_shared_reply_subject_needs_an_ack_for_each_record() {
        let mut acks = Acks::new(StreamId { name: "S".into(), domain: "leaf".into() }, Clustering::default());
        (0..3).for_each(|reply_id| acks.expect(0, reply_id));
        acks.expect(3, 3);
        for reply in [stored("S", "leaf", 1), PubReply::Other, stored("T", "hub", 9), stored("S", "leaf", 3)] {
            acks.on_reply(0, &reply);
        }
        acks.on_reply(3, &stored("S", "leaf", 4));
        assert_eq!(outcomes(&mut acks), [(0, at(1)), (1, at(3)), (3, at(4))]);
        assert!(!acks.is_idle());
    }

    #[test]
    fn a_rejection_counts_at_once_without_a_stream_of_the_same_name() {
        let mut acks = acks(Clustering::default());
        acks.on_reply(0, &stored("S", "leaf", 1));
        acks.on_reply(1, &refused("S"));
        assert_eq!(outcomes(&mut acks), [(0, at(1)), (1, Outcome::Failed(full()))]);
    }

    #[test]
    fn a_held_rejection_counts_after_a_later_ack_or_its_deadline() {
        let mut acks = acks(Clustering::default());
        acks.add_other_stream("S");
        acks.on_reply(0, &refused("S"));
        acks.on_reply(2, &refused("S"));
        assert_eq!(acks.next(), None);
        acks.on_reply(1, &stored("S", "leaf", 1));
        assert_eq!(outcomes(&mut acks), [(0, Outcome::Failed(full())), (1, at(1))]);
        assert!(acks.deadline().is_some_and(|deadline| deadline <= Instant::now() + REJECTION_HOLD));
        acks.release();
        assert_eq!(outcomes(&mut acks), [(2, Outcome::Failed(full()))]);
    }

    #[test]
    fn another_streams_ack_alone_is_a_mapping_unless_the_destination_may_have_dropped_the_record() {
        for (may_drop, domain, is_mapping) in [(false, "hub", true), (true, "leaf", true), (true, "hub", false)] {
            let mut acks = acks(Clustering { may_drop, is_replicated: may_drop });
            acks.on_reply(0, &stored("T", domain, 1));
            acks.release();
            assert_eq!(acks.next(), is_mapping.then(|| (0, Outcome::Elsewhere("T".into()))), "{may_drop} {domain}");
        }
    }

    #[test]
    fn a_second_ack_is_another_streams_unless_a_new_leader_may_have_sent_it() {
        for is_replicated in [false, true] {
            let mut acks = acks(Clustering { may_drop: true, is_replicated });
            acks.on_reply(0, &stored("S", "leaf", 1));
            assert_eq!(acks.on_reply(0, &stored("S", "leaf", 1)), !is_replicated);
            assert_eq!(outcomes(&mut acks), [(0, at(1))]);
        }
    }
}
