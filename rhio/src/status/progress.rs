//! How complete a subscription is, and when it will have caught up.

use std::collections::BTreeMap;

use rhio_api::model::{Direction, Kind, Subscription, Transfer};
use rhio_router::BucketStats;

/// The fewest seconds of samples from which a rate is taken.
const MIN_WINDOW: f64 = 3.0;

/// What a subscription has replicated and what it lacks: messages, or for a bucket bytes plus one per object, so that both a
/// large object and many empty ones show progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    done: u64,
    /// What is missing.
    pub backlog: u64,
}

impl Progress {
    /// `None` while the lag is unknown. `buckets` and `transfers` come from the same status as `entry`.
    pub fn of(entry: &Subscription, buckets: &BTreeMap<String, BucketStats>, transfers: &[Transfer]) -> Option<Self> {
        if entry.kind == Kind::Subject {
            let done = entry.position.as_ref().map_or(0, |at| at.messages);
            return Some(Self { done, backlog: entry.lag.messages? });
        }
        let objects = entry.lag.objects?;
        let bytes = entry.lag.bytes?;
        let stored =
            buckets.get(&entry.id).map_or(0, |bucket| bucket.objects.bytes.saturating_add(bucket.objects.messages));
        let scope = entry.local_scope();
        let is_ours = |one: &&Transfer| {
            one.direction == Direction::Receive
                && Some(&one.bucket) == entry.bucket.as_ref()
                && one.key.starts_with(&scope)
        };
        let received = transfers.iter().filter(is_ours).map(|one| one.done).sum::<u64>().min(bytes);
        Some(Self { done: stored.saturating_add(received), backlog: objects.saturating_add(bytes - received) })
    }

    /// Rounded down to a tenth, and 100 only without a backlog.
    pub fn percent(self) -> f64 {
        if self.backlog == 0 {
            return 100.0;
        }
        let share = self.done as f64 / (self.done as f64 + self.backlog as f64);
        ((share * 1000.0).floor() / 10.0).min(99.9)
    }

    /// Extrapolates from the backlog some seconds ago. New data counts against the rate, so a subscription that is slower
    /// than its publisher has no estimate.
    pub fn seconds_remaining(self, earlier: Option<(u64, f64)>) -> Option<f64> {
        if self.backlog == 0 {
            return Some(0.0);
        }
        let (backlog, seconds) =
            earlier.filter(|(backlog, seconds)| *backlog > self.backlog && *seconds >= MIN_WINDOW)?;
        Some(self.backlog as f64 * seconds / (backlog - self.backlog) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_no_backlog_is_complete() {
        let percent = |done, backlog| Progress { done, backlog }.percent();
        assert_eq!([percent(0, 0), percent(0, 5), percent(1, 2), percent(u64::MAX, 1)], [100.0, 0.0, 33.3, 99.9]);
    }

    #[test]
    fn only_a_shrinking_backlog_has_an_estimate() {
        let remaining = |backlog, earlier| Progress { done: 0, backlog }.seconds_remaining(earlier);
        assert_eq!(remaining(300, Some((400, 10.0))), Some(30.0));
        assert_eq!(remaining(0, None), Some(0.0));
        for earlier in [None, Some((300, 10.0)), Some((200, 10.0)), Some((400, 0.5))] {
            assert_eq!(remaining(300, earlier), None, "{earlier:?}");
        }
    }
}
