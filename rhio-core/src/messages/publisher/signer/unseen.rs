//! What left a stream before it was looked at, where nothing tells whose it was.
//!
//! Where other subjects are in a stream, too, its sequence numbers do not tell how many messages of a publication it has dropped.
//! But no more can be lost than numbers that are gone and never came. Where the stream keeps its messages until they were looked
//! at, that is none.

use crate::id::SourceSeq;

/// What a stream holds at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Its first sequence number.
    pub first: SourceSeq,
    /// Its last one.
    pub last: SourceSeq,
    /// Numbers between those that it does not hold, as far as that may have taken messages from a publication.
    pub holes: u64,
}

/// What is kept of an [`Unseen`] for the next process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeenCheckpoint {
    /// Behind what was seen, or is counted.
    pub next: SourceSeq,
    /// The holes that the stream had then.
    pub holes: u64,
    /// So many messages may be lost, and no operation says so yet.
    pub unsaid: u64,
}

/// Bounds how many messages of a publication a stream may have dropped before they came.
#[derive(Debug)]
pub struct Unseen {
    /// What is before this number came, was of others, or is counted.
    next: u64,
    /// Where the first gap began since the stream was looked at, and how many numbers did not come since.
    gaps: Option<(u64, u64)>,
    /// Where the stream ended when it was looked at last, if nothing came since.
    end: Option<u64>,
    /// How many holes it had then; `None` before the first look.
    holes: Option<u64>,
}

impl Unseen {
    /// Begins with this number.
    pub fn new(next: SourceSeq) -> Self {
        Self { next: next.0, gaps: None, end: None, holes: None }
    }

    /// Goes on where another one ended, or with this number when that is later.
    pub fn resume(seen: SeenCheckpoint, next: SourceSeq) -> Self {
        Self { holes: Some(seen.holes), ..Self::new(seen.next.max(next)) }
    }

    /// Where it is. Nothing is known yet of what no operation says.
    pub fn seen(&self) -> SeenCheckpoint {
        // Gaps that were not judged yet are looked at again.
        let next = self.gaps.map_or(self.next, |(start, _)| start);
        SeenCheckpoint { next: SourceSeq(next), holes: self.holes.unwrap_or_default(), unsaid: 0 }
    }

    /// Whether numbers were skipped since the last look.
    pub fn has_gaps(&self) -> bool {
        self.gaps.is_some()
    }

    /// The message with this number came. What was skipped may have been of others, or gone: the next look tells how many were
    /// gone at most.
    pub fn came(&mut self, seq: SourceSeq) {
        let Some(gap) = seq.0.checked_sub(self.next) else { return };
        if gap > 0 {
            let (start, missing) = self.gaps.unwrap_or((self.next, 0));
            self.gaps = Some((start, missing.saturating_add(gap)));
        }
        self.next = seq.0.saturating_add(1);
        self.end = None;
    }

    /// The stream holds this now. `is_idle`: as far as is known, nothing waits to be delivered. Returns how many messages may be
    /// lost that were not counted yet.
    pub fn look(&mut self, held: Held, is_idle: bool) -> u64 {
        let Held { first: SourceSeq(first), last: SourceSeq(last), holes } = held;
        // Whatever the stream held at the last look and was wanted has come since.
        if let Some(end) = self.end.take().filter(|_| is_idle) {
            self.next = self.next.max(end.saturating_add(1));
        }
        let (start, missing) = self.gaps.take().unwrap_or((self.next, 0));
        let mut gone = missing.min(first.saturating_sub(start));
        // What comes next tells of the rest while something is on its way.
        if is_idle {
            gone = gone.saturating_add(first.saturating_sub(self.next));
            self.next = self.next.max(first);
            self.end = Some(last);
        }
        // Older ones were there when what is before them was looked at.
        let new = holes.saturating_sub(self.holes.replace(holes).unwrap_or_default());
        let unread = missing.saturating_add(last.saturating_add(1).saturating_sub(self.next));
        gone.saturating_add(new.min(unread.saturating_sub(gone)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(first: u64, last: u64) -> Held {
        Held { first: SourceSeq(first), last: SourceSeq(last), holes: 0 }
    }

    fn at(next: u64) -> Unseen {
        Unseen::new(SourceSeq(next))
    }

    #[test]
    fn what_a_stream_still_holds_is_not_lost() {
        let mut unseen = at(1);
        for seq in [3, 4, 90] {
            unseen.came(SourceSeq(seq));
        }
        assert_eq!(unseen.look(held(1, 100), false), 0);
        assert_eq!(unseen.look(held(91, 200), true), 0, "the first ones went after they had come");
    }

    #[test]
    fn what_went_before_the_first_look_may_be_lost_once() {
        let mut unseen = at(1);
        assert_eq!(unseen.look(held(901, 1000), true), 900);
        assert_eq!(unseen.look(held(901, 1000), true), 0);
        unseen.came(SourceSeq(950));
        assert_eq!(unseen.look(held(901, 1000), true), 0);

        // The same when something was delivered before anybody looked.
        let mut unseen = at(1);
        unseen.came(SourceSeq(950));
        assert_eq!(unseen.look(held(901, 1000), false), 900);
    }

    #[test]
    fn a_reader_that_falls_behind_may_lose_what_it_did_not_get() {
        let mut unseen = at(1);
        (1..=10).for_each(|seq| unseen.came(SourceSeq(seq)));
        assert_eq!(unseen.look(held(1, 500), false), 0);
        unseen.came(SourceSeq(400));
        unseen.came(SourceSeq(420));
        assert_eq!(unseen.look(held(300, 900), false), 289, "11 to 299");
    }

    #[test]
    fn others_messages_pass_by_a_quiet_publication_without_a_doubt() {
        let mut unseen = at(1);
        assert_eq!(unseen.look(held(1, 100), true), 0);
        for round in 1..50 {
            assert_eq!(unseen.look(held(round * 100 - 50, round * 100 + 100), true), 0, "{round}");
        }
        assert_eq!(unseen.look(held(9_000, 9_100), true), 9_000 - 5_001, "so much within one look");
    }

    #[test]
    fn messages_that_were_deleted_in_its_midst_may_be_lost_too() {
        let mut unseen = at(1);
        assert_eq!(unseen.look(Held { holes: 7, ..held(1, 100) }, false), 7);
        unseen.came(SourceSeq(100));
        assert_eq!(unseen.look(Held { holes: 7, ..held(1, 100) }, true), 0, "they are counted");
        assert_eq!(unseen.look(Held { holes: 20, ..held(1, 100) }, true), 0, "these had come");
    }

    #[test]
    fn the_next_process_goes_on_where_this_one_was() {
        let mut unseen = at(1);
        unseen.look(Held { holes: 5, ..held(1, 100) }, true);
        unseen.look(Held { holes: 5, ..held(1, 100) }, true);
        let seen = unseen.seen();
        assert_eq!(seen, SeenCheckpoint { next: SourceSeq(101), holes: 5, unsaid: 0 });
        let mut next = Unseen::resume(seen, SourceSeq(20));
        assert_eq!(next.look(Held { holes: 5, ..held(90, 200) }, true), 0);
        let mut later = Unseen::resume(seen, SourceSeq(20));
        assert_eq!(later.look(Held { holes: 5, ..held(150, 200) }, true), 49);
    }
}
