//! What the numbers and links of signed messages say about those that are not there, or there again.

use std::collections::HashMap;

use super::Proof;
use crate::log::operation::Head;

/// Logs that are followed; messages of any further one are [`Place::Unfollowed`].
pub const MAX_LOGS: usize = 100_000;
/// Messages of a log that are remembered by their hashes: the ones with the highest numbers.
const REMEMBERED: usize = 16;
/// Gaps of a log that are remembered: the newest ones.
const MAX_GAPS: usize = 16;

/// Where a message stands among those of its log that came before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// None came before it. So many of the log are older than it.
    First(u64),
    /// Right behind the one before it.
    Next,
    /// So many are missing before it.
    Gap(u64),
    /// It should have come earlier: it was missing, or is older than the first one that came.
    Late,
    /// It was there before. Somebody has sent it again.
    Repeated,
    /// Another message has its number, or stands where it says that it follows: two clients use one key, or one has lost
    /// its memory.
    Forked,
    /// There are too many logs to tell.
    Unfollowed,
}

impl Place {
    /// Whether the log is whole and in order so far as this message tells.
    pub fn is_good(self) -> bool {
        matches!(self, Self::First(_) | Self::Next)
    }
}

/// Follows the messages of a stream, or of a subscription, in the order in which they come.
#[derive(Debug, Default)]
pub struct Order {
    /// By a hash of signer and subject.
    logs: HashMap<[u8; 32], Log>,
}

#[derive(Debug)]
struct Log {
    first: u64,
    last: u64,
    /// First and last number of what is missing in between.
    gaps: Vec<(u64, u64)>,
    remembered: Vec<Head>,
}

impl Order {
    /// Takes the next message.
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
        self.logs.insert(name, Log { first: seq, last: seq, gaps: Vec::new(), remembered: vec![proof.head] });
        Place::First(seq)
    }

    /// Logs that were followed.
    pub fn logs(&self) -> usize {
        self.logs.len()
    }
}

impl Log {
    fn place(&mut self, proof: &Proof) -> Place {
        let Head { seq, hash } = proof.head;
        if self.remembered.iter().any(|head| head.hash == hash) {
            return Place::Repeated;
        }
        let place = if self.remembered.iter().any(|head| head.seq == seq) {
            Place::Forked
        } else if seq.0 > self.last {
            self.advance(proof)
        } else if seq.0 < self.first || self.fill(seq.0) {
            Place::Late
        } else {
            Place::Repeated
        };
        self.remembered.push(proof.head);
        if self.remembered.len() > REMEMBERED {
            self.remembered.sort_unstable_by_key(|head| std::cmp::Reverse(head.seq));
            self.remembered.truncate(REMEMBERED);
        }
        place
    }

    fn advance(&mut self, proof: &Proof) -> Place {
        let seq = proof.head.seq.0;
        let missing = seq - self.last - 1;
        if missing > 0 {
            if self.gaps.len() == MAX_GAPS {
                self.gaps.remove(0);
            }
            self.gaps.push((self.last + 1, seq - 1));
        }
        self.last = seq;
        let follows = |head: &Head| head.seq.next() == proof.head.seq && Some(head.hash) == proof.backlink;
        match missing {
            0 if self.remembered.iter().any(follows) => Place::Next,
            0 => Place::Forked,
            missing => Place::Gap(missing),
        }
    }

    /// Takes a number out of the gaps; whether it was in one.
    fn fill(&mut self, seq: u64) -> bool {
        let Some(at) = self.gaps.iter().position(|(first, last)| (*first..=*last).contains(&seq)) else { return false };
        let (first, last) = self.gaps.remove(at);
        // Before a gap there is a message, so no number in one is zero.
        let parts = [(first, seq.saturating_sub(1)), (seq.saturating_add(1), last)];
        self.gaps.extend(parts.into_iter().filter(|(from, to)| from <= to));
        true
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
    fn what_is_missing_late_or_there_again_is_told() {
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
    fn what_was_sent_long_ago_and_comes_again_is_a_repeat() {
        let mut order = Order::default();
        for seq in 0..1000 {
            order.place(b"a", &message(seq, 0));
        }
        assert_eq!(order.place(b"a", &message(3, 0)), Place::Repeated);
        assert_eq!(order.place(b"a", &message(1000, 0)), Place::Next);
    }

    #[test]
    fn two_clients_with_one_key_are_noticed_where_they_part() {
        use Place::*;
        assert_eq!(places(&[(0, 0), (1, 0), (1, 1), (2, 1), (2, 0)]), [First(0), Next, Forked, Next, Forked]);
        // One that continues what is not there.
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
        /// Any order, with repeats: every message is told apart as what it is.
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
