//! Which value of a key stays where several write it.
//!
//! A bucket that is replicated in both directions, or from several authors, has one value of a key in the end, the same
//! everywhere: the greatest by [`Written`]. Everybody compares the same two things of every value, the time that the stream of
//! its app gave it and whose that stream is, so the order in which the values arrive does not matter. For that to hold
//! nobody may come between the look at what a key has and the write: the write names the message that was seen.

use crate::id::PublicKey;
use crate::log::record::Position;

/// When and where an app has written a value. Of two values of a key, the greater one is the newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Written {
    /// When the stream of that app stored it, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Whose stream that is.
    pub author: PublicKey,
}

/// What the local stream has last under a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Last {
    /// Nothing.
    Nothing,
    /// The end that a server has put to a value for its age.
    End,
    /// What came from the author of the record that is to be written, and where its stream had that.
    Own(Position),
    /// What came from somebody else: an app here, or another author.
    Others(Written),
}

/// What becomes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastWriteDecision {
    /// It is newer than what is there.
    Write,
    /// It is what is there: it was written before, and nobody was told.
    There,
    /// What is there is newer, or the record would end a value that it is not about.
    Passed,
}

impl Last {
    /// What becomes of an author's record. `ends_by_age`: a server there has put it to a key whose value was too old. That is
    /// about the author's value alone, and needless where that has ended by itself.
    pub fn judge(self, author: PublicKey, position: Position, ends_by_age: bool) -> LastWriteDecision {
        let is_passed = match self {
            Self::Own(last) if last == position => return LastWriteDecision::There,
            // After a power cut the author's stream gives smaller numbers to later messages.
            Self::Own(last) => position.seq < last.seq && position.time < last.time,
            // An end says nothing of values that somebody else has written.
            Self::Nothing | Self::End => ends_by_age,
            Self::Others(last) => ends_by_age || last > Written { time: position.time, author },
        };
        if is_passed { LastWriteDecision::Passed } else { LastWriteDecision::Write }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::SourceSeq;

    fn author(number: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[number; 32]).verifying_key().into()
    }

    fn at(seq: u64, time: u64) -> Position {
        Position { seq: SourceSeq(seq), time }
    }

    #[test]
    fn an_authors_own_values_follow_each_other() {
        let judge = |last, record| Last::Own(last).judge(author(1), record, false);
        assert_eq!(judge(at(5, 50), at(6, 60)), LastWriteDecision::Write);
        assert_eq!(judge(at(5, 50), at(5, 50)), LastWriteDecision::There);
        assert_eq!(judge(at(5, 50), at(4, 40)), LastWriteDecision::Passed);
        assert_eq!(judge(at(5, 50), at(4, 60)), LastWriteDecision::Write, "a number that was given again");
    }

    #[test]
    fn an_end_by_age_ends_the_authors_value_alone() {
        let judge = |last: Last| last.judge(author(1), at(5, 50), true);
        assert_eq!(judge(Last::Own(at(4, 40))), LastWriteDecision::Write);
        let other = Written { time: 1, author: author(2) };
        for last in [Last::Nothing, Last::End, Last::Others(other), Last::Own(at(6, 60))] {
            assert_eq!(judge(last), LastWriteDecision::Passed, "{last:?}");
        }
        assert_eq!(Last::End.judge(author(1), at(5, 50), false), LastWriteDecision::Write);
    }

    proptest! {
        /// Whatever comes in whatever order, also at the same time: each node has the same value in the end.
        #[test]
        fn all_nodes_end_with_the_same_value(
            values in prop::collection::vec((0..3_u8, 0..4_u64), 1..12),
            order in prop::collection::vec(any::<prop::sample::Index>(), 24),
        ) {
            // Each author's stream gives growing numbers and times.
            let mut logs = [const { Vec::new() }; 3];
            for (whose, pause) in &values {
                let log: &mut Vec<Position> = &mut logs[usize::from(*whose)];
                let before = log.last().map_or(0, |last| last.time);
                log.push(at(log.len() as u64 + 1, before + 1 + pause));
            }
            let newest = (0..3).flat_map(|whose| {
                logs[usize::from(whose)].iter().map(move |at| Written { time: at.time, author: author(whose + 1) })
            });
            let newest = newest.max().unwrap();

            // A node hears one author after the other, in turns.
            let (mut next, mut there) = ([0; 3], None::<(u8, Position)>);
            let turns = order.iter().map(|turn| turn.index(3)).chain((0..3).cycle().take(3 * values.len()));
            for whose in turns {
                let Some(record) = logs[whose].get(next[whose]) else { continue };
                next[whose] += 1;
                let whose = whose as u8;
                let last = match there {
                    None => Last::Nothing,
                    Some((of, last)) if of == whose => Last::Own(last),
                    Some((of, last)) => Last::Others(Written { time: last.time, author: author(of + 1) }),
                };
                if last.judge(author(whose + 1), *record, false) == LastWriteDecision::Write {
                    there = Some((whose, *record));
                }
            }
            let (whose, last) = there.unwrap();
            prop_assert_eq!(Written { time: last.time, author: author(whose + 1) }, newest);
        }
    }
}
