//! Detects gaps, duplicates and forks from the sequence numbers and backlinks of signed messages.

use std::collections::HashMap;

use super::Proof;
use crate::log::operation::Head;
use crate::ranges::Ranges;

/// Maximum tracked logs. Messages of any further log are [`Place::Unfollowed`].
pub const MAX_LOGS: usize = 100_000;
/// Maximum hashes kept per log, for the highest sequence numbers.
const MAX_RECENT: usize = 16;
/// Maximum gaps kept per log; the lowest is evicted.
const MAX_GAPS: usize = 16;

/// How a message relates to those already received from its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The first message received, with the number of messages that precede it in the log.
    First(u64),
    /// The direct successor of the log's latest message.
    Next,
    /// This many messages are missing before it.
    Gap(u64),
    /// Out of order: it fills a gap, or is too old to be distinguished from a duplicate.
    Late,
    /// A duplicate of a message already received.
    Repeated,
    /// Its sequence number or backlink conflicts with another message: two clients share a key, or one has lost its
    /// state.
    Forked,
    /// The log is not tracked, because [`MAX_LOGS`] is reached.
    Unfollowed,
}

impl Place {
    /// Whether the message is in order, with no gap or conflict.
    pub fn is_good(self) -> bool {
        matches!(self, Self::First(_) | Self::Next)
    }
}

/// Tracks the signed messages of a stream or subscription, in arrival order.
#[derive(Debug, Default)]
pub struct Order {
    /// Keyed by a hash of signer and subject.
    logs: HashMap<[u8; 32], Log>,
}

#[derive(Debug)]
struct Log {
    /// Nothing is known about the sequence numbers below this one.
    first: u64,
    last: u64,
    /// The missing sequence numbers.
    gaps: Ranges,
    recent: Vec<Head>,
}

impl Order {
    /// Records and classifies the next message.
    pub fn place(&mut self, subject: &[u8], proof: &Proof) -> Place {
        let mut name = blake3::Hasher::new();
        name.update(proof.signer.as_bytes()).update(subject);
        let name = *name.finalize().as_bytes();
        let seq = proof.head.seq.0;
        if let Some(log) = self.logs.get_mut(&name) {
            return log.place(proof);
        }
        if self.logs.len() >= MAX_LOGS {
            return Place::Unfollowed;
        }
        self.logs.insert(name, Log { first: seq, last: seq, gaps: Ranges::default(), recent: vec![proof.head] });
        Place::First(seq)
    }

    /// The number of tracked logs.
    pub fn logs(&self) -> usize {
        self.logs.len()
    }
}

impl Log {
    fn place(&mut self, proof: &Proof) -> Place {
        let Head { seq, hash } = proof.head;
        if self.recent.iter().any(|head| head.hash == hash) {
            return Place::Repeated;
        }
        let place = if self.recent.iter().any(|head| head.seq == seq) {
            Place::Forked
        } else if seq.0 > self.last {
            self.advance(proof)
        } else if seq.0 < self.first || self.gaps.remove_one(seq.0) {
            Place::Late
        } else {
            Place::Repeated
        };
        self.evict_gap();
        self.recent.push(proof.head);
        if self.recent.len() > MAX_RECENT {
            self.recent.sort_unstable_by_key(|head| std::cmp::Reverse(head.seq));
            self.recent.truncate(MAX_RECENT);
        }
        place
    }

    fn advance(&mut self, proof: &Proof) -> Place {
        let seq = proof.head.seq.0;
        let missing = seq - self.last - 1;
        self.gaps.insert(self.last + 1..seq);
        self.last = seq;
        let follows = |head: &Head| head.seq.next() == proof.head.seq && Some(head.hash) == proof.backlink;
        match missing {
            0 if self.recent.iter().any(follows) => Place::Next,
            0 => Place::Forked,
            missing => Place::Gap(missing),
        }
    }

    /// A message adds at most one gap, by skipping numbers or by splitting a gap.
    fn evict_gap(&mut self) {
        if self.gaps.iter().len() > MAX_GAPS {
            self.first = self.gaps.iter().next().map_or(self.first, |lowest| lowest.end);
            self.gaps.keep_highest(MAX_GAPS);
        }
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use proptest::prelude::*;

    use super::*;
    use crate::id::{OpHash, OpSeq};

    fn message(seq: u64, branch: u8) -> Proof {
        let hash = |seq: u64, branch: u8| {
            OpHash::from_bytes(*blake3::hash(&[&[branch], &seq.to_be_bytes()[..]].concat()).as_bytes())
        };
        Proof {
            signer: SigningKey::from_bytes(&[1; 32]).verifying_key().into(),
            head: Head { seq: OpSeq(seq), hash: hash(seq, branch) },
            backlink: seq.checked_sub(1).map(|before| hash(before, branch)),
            time: 0,
        }
    }

    fn places(messages: &[(u64, u8)]) -> Vec<Place> {
        let mut order = Order::default();
        messages.iter().map(|(seq, branch)| order.place(b"a", &message(*seq, *branch))).collect()
    }

    #[test]
    fn gaps_late_messages_and_duplicates_are_classified() {
        use Place::*;
        for (messages, expected) in [
            (&[0, 1, 2][..], &[First(0), Next, Next][..]),
            (&[7, 8], &[First(7), Next]),
            (&[0, 1, 4, 5], &[First(0), Next, Gap(2), Next]),
            (&[0, 2, 1, 3], &[First(0), Gap(1), Late, Next]),
            (&[5, 4, 6], &[First(5), Late, Next]),
            (&[0, 1, 1, 0, 2], &[First(0), Next, Repeated, Repeated, Next]),
            (&[0, 4, 2, 2, 3, 1, 5], &[First(0), Gap(3), Late, Repeated, Late, Late, Next]),
        ] {
            let messages: Vec<_> = messages.iter().map(|seq| (*seq, 0)).collect();
            assert_eq!(places(&messages), expected, "{messages:?}");
        }
    }

    #[test]
    fn duplicate_is_detected_after_its_hash_is_evicted() {
        let mut order = Order::default();
        for seq in 0..1000 {
            order.place(b"a", &message(seq, 0));
        }
        assert_eq!(order.place(b"a", &message(3, 0)), Place::Repeated);
        assert_eq!(order.place(b"a", &message(1000, 0)), Place::Next);
    }

    #[test]
    fn split_gaps_are_bounded_and_an_evicted_one_yields_no_duplicate() {
        let mut order = Order::default();
        for seq in [0, 1000].into_iter().chain((2..1000).step_by(2)) {
            order.place(b"a", &message(seq, 0));
        }
        assert!(order.logs.values().all(|log| log.gaps.iter().len() == MAX_GAPS));
        assert_eq!(order.place(b"a", &message(1, 0)), Place::Late);
    }

    #[test]
    fn two_clients_with_one_key_fork_the_log() {
        use Place::*;
        assert_eq!(places(&[(0, 0), (1, 0), (1, 1), (2, 1), (2, 0)]), [First(0), Next, Forked, Next, Forked]);
        // The backlink names an unknown message.
        assert_eq!(places(&[(0, 0), (1, 0), (2, 1)]), [First(0), Next, Forked]);
    }

    #[test]
    fn each_subject_and_each_key_has_a_log_of_its_own() {
        let mut order = Order::default();
        assert_eq!(order.place(b"a", &message(0, 0)), Place::First(0));
        assert_eq!(order.place(b"b", &message(0, 0)), Place::First(0));
        let other = Proof { signer: SigningKey::from_bytes(&[2; 32]).verifying_key().into(), ..message(0, 0) };
        assert_eq!(order.place(b"a", &other), Place::First(0));
        assert_eq!(order.logs(), 3);
    }

    proptest! {
        /// In any arrival order, exactly the duplicates are reported as repeated.
        #[test]
        fn every_message_is_counted_once(order_of in prop::collection::vec(0_u64..14, 1..60)) {
            let mut order = Order::default();
            let mut seen = std::collections::HashSet::new();
            for seq in order_of {
                let place = order.place(b"a", &message(seq, 0));
                prop_assert_eq!(place == Place::Repeated, !seen.insert(seq), "{} {:?}", seq, place);
                prop_assert_ne!(place, Place::Forked);
            }
        }
    }
}
