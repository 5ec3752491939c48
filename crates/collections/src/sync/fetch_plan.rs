//! Plans the fetching of missing deltas from another member. No IO.
//!
//! [`Backlog`] decides which to fetch, and which to leave to replication, which would store them a second time.
//! [`Search`] decides where in the member's stream to look for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_crdt::Seen;
use tokio::time::Instant;

/// How long replication may bring none of an author's oldest missing deltas.
const SHORT_GRACE: Duration = Duration::from_secs(3);
const LONG_GRACE: Duration = Duration::from_secs(15);
const MIN_WINDOW: u64 = 64;
const GROWTH: u64 = 4;

/// Whether replication will bring an author's deltas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// They are this node's or a former member's.
    Never,
    /// The subscription has caught up, or the author is away.
    Unlikely,
    /// The subscription has a backlog, or is about to resume.
    Likely,
    /// The operator has paused it, which anti-entropy respects.
    Paused,
}

/// For each author, the deltas that have been missing longest, and when one of them last arrived. Newer ones do not count as
/// progress: an author that keeps writing would hide those that it has lost.
#[derive(Debug, Default)]
pub struct Backlog(BTreeMap<PublicKey, Oldest>);

#[derive(Debug)]
struct Oldest {
    ids: Seen,
    since: Instant,
    /// Replication has let a grace period pass, so the rest of the gap does not get a long one.
    has_stalled: bool,
}

impl Backlog {
    /// Takes what is missing at `now`, and returns the part to fetch.
    pub fn due(&mut self, missing: &Seen, outlook: impl Fn(&PublicKey) -> Outlook, now: Instant) -> Seen {
        let authors: BTreeSet<_> = missing.ranges().map(|(author, ..)| author).collect();
        self.0.retain(|author, _| authors.contains(author));
        let mut due = Seen::default();
        for author in authors {
            let grace = match outlook(&author) {
                Outlook::Never => Duration::ZERO,
                Outlook::Unlikely => SHORT_GRACE,
                Outlook::Likely if self.0.get(&author).is_some_and(|oldest| oldest.has_stalled) => SHORT_GRACE,
                Outlook::Likely => LONG_GRACE,
                Outlook::Paused => {
                    self.0.remove(&author);
                    continue;
                }
            };
            let new = || Oldest { ids: Seen::default(), since: now, has_stalled: false };
            let Oldest { ids: oldest, since, has_stalled } = self.0.entry(author).or_insert_with(new);
            let left = oldest.intersection(missing);
            if left.is_empty() || grace.is_zero() {
                (*oldest, *since) = (missing.clone(), now);
                oldest.retain_authors(|other| *other == author);
            } else if left != *oldest {
                (*oldest, *since) = (left, now);
            }
            if now.duration_since(*since) >= grace {
                *has_stalled = true;
                due.merge(oldest);
            }
        }
        due
    }
}

/// A search of a member's stream, which resumes after a failed request. Streams have no index by delta id. The search
/// starts with a window at the end and continues with larger ones before it, so its cost is proportional to the age of
/// the oldest wanted delta.
#[derive(Debug)]
pub struct Search {
    pub wanted: Seen,
    /// The window, inclusive, and the next sequence in it.
    first: u64,
    last: u64,
    next: u64,
}

impl Search {
    pub fn new(wanted: Seen, last_seq: u64) -> Self {
        let first = window_start(last_seq, wanted.len().saturating_mul(GROWTH).max(MIN_WINDOW));
        Self { wanted, first, last: last_seq, next: first }
    }

    /// The sequences to ask for; `None` once the whole stream has been searched.
    pub fn range(&self) -> Option<(u64, u64)> {
        (self.next <= self.last).then_some((self.next, self.last))
    }

    /// Records that the sequences before `next` have been searched.
    pub fn advance(&mut self, next: u64) {
        if next <= self.last {
            self.next = next;
            return;
        }
        let len = (self.last.saturating_sub(self.first) + 1).saturating_mul(GROWTH);
        self.last = self.first - 1;
        self.first = window_start(self.last, len);
        self.next = self.first;
    }
}

fn window_start(last: u64, len: u64) -> u64 {
    last.saturating_sub(len) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ranges: &[std::ops::RangeInclusive<u64>]) -> Seen {
        let (mut seen, author) = (Seen::default(), p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key());
        ranges.iter().for_each(|range| seen.insert_range(author.into(), 7, range.clone()));
        seen
    }

    /// The first second in which something is due, and what.
    fn first_due(outlook: Outlook, missing_at: impl Fn(u64) -> Seen) -> Option<(u64, Seen)> {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        let due = |second| (second, backlog.due(&missing_at(second), |_| outlook, start + Duration::from_secs(second)));
        (0..100).map(due).find(|(_, due)| !due.is_empty())
    }

    #[test]
    fn the_wait_depends_on_the_subscription() {
        let waits = [Outlook::Never, Outlook::Unlikely, Outlook::Likely, Outlook::Paused]
            .map(|outlook| first_due(outlook, |_| ids(&[1..=2, 4..=5])).map(|(second, _)| second));
        assert_eq!(waits, [Some(0), Some(3), Some(15), None]);
    }

    #[test]
    fn the_rest_of_a_gap_does_not_get_a_second_long_wait() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        let mut due = |second, missing| {
            backlog.due(&ids(&[missing]), |_| Outlook::Likely, start + Duration::from_secs(second)).len()
        };
        assert_eq!([due(0, 1..=5), due(15, 1..=7), due(16, 6..=7), due(19, 6..=7)], [0, 5, 0, 2]);
    }

    #[test]
    fn replication_that_makes_progress_is_left_alone() {
        assert_eq!(first_due(Outlook::Unlikely, |second| ids(&[second + 1..=500, 600..=700])), None);
    }

    #[test]
    fn new_deltas_in_flight_neither_hide_lost_ones_nor_are_fetched_with_them() {
        let due = first_due(Outlook::Unlikely, |second| ids(&[1..=2, 4..=5, 100 + second..=100 + second]));
        assert_eq!(due, Some((4, ids(&[1..=2, 4..=5]))));
    }

    #[test]
    fn windows_start_at_the_end_grow_and_cover_the_stream_once() {
        let mut search = Search::new(Seen::default(), 1000);
        let mut ranges = Vec::new();
        while let Some((from, to)) = search.range() {
            ranges.push((from, to));
            search.advance((from + 500).min(to + 1));
        }
        assert_eq!(ranges, [(937, 1000), (681, 936), (1, 680), (501, 680)]);
        assert_eq!(Search::new(Seen::default(), 0).range(), None);
    }
}
