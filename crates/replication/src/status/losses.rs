//! Distinguishes lost messages from those that are absent by design, and rate-limits the log lines about both.
//!
//! An author signs its stream's messages in batches, the operations of its log. A message can leave the stream before
//! it is signed (`unsigned`), or after that but before a subscriber has fetched it (`unfetched`).

use std::time::Duration;

use rhio_core::id::OpSeq;
use rhio_core::log::losses::Lost;
use rhio_core::log::operation::Head;
use tokio::time::Instant;

use super::conditions::{LOG_INTERVAL, RecentLosses};
use super::diagnostic::{Diagnostic, ErrorCode};

/// Why messages that do not arrive may be absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    Loss,
    /// They are history from before the publication or the subscriber first began.
    History,
    /// The stream removes signed messages by design: newer ones replace them, or another subscriber takes them.
    Retention,
}

impl Absence {
    /// The part that counts as lost. Messages that cannot be replicated always do.
    fn loss(self, missing: Lost) -> Lost {
        match self {
            Self::Loss => missing,
            Self::History => Lost { unsigned: 0, unfetched: 0, ..missing },
            Self::Retention => Lost { unfetched: 0, ..missing },
        }
    }
}

/// Classifies the absent messages in one subscriber's pull of one log.
#[derive(Clone, Copy, Debug)]
pub struct AbsenceRule {
    /// The last operation that was signed before the subscriber began.
    pub history_through: Option<OpSeq>,
    removes_by_design: bool,
}

impl AbsenceRule {
    /// `is_new`: the subscriber has nothing of the stream yet, so the log up to `head` is history. So is the first operation
    /// in any case, because it reports what had left the stream before the log began.
    /// `removes_by_design`: newer messages replace older ones, or the source is a queue that other nodes may take from.
    pub fn new(is_new: bool, head: Option<Head>, removes_by_design: bool) -> Self {
        Self { history_through: is_new.then(|| head.map_or(OpSeq(0), |head| head.seq)), removes_by_design }
    }

    /// Why messages of this operation may be absent.
    pub fn of(self, operation: OpSeq) -> Absence {
        match self.history_through {
            Some(last) if operation <= last => Absence::History,
            _ if self.removes_by_design => Absence::Retention,
            _ => Absence::Loss,
        }
    }
}

/// Counts that have not been logged yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unlogged {
    /// Absent by design.
    pub skipped: u64,
    /// An upper bound on further losses, such as missing messages that the subscriber's filter may not have matched.
    pub possibly_lost: Lost,
    /// Absent KV messages, any of which may have been a delete marker.
    pub deletes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    warning: Throttled<Lost>,
    notice: Throttled<Unlogged>,
    gone: RecentLosses,
    unreplicable: RecentLosses,
}

/// The first log line about a loss often counts only one message, so the second follows after this short delay.
const FOLLOW_UP: Duration = Duration::from_secs(4);

/// Counts to log: at once, again after [`FOLLOW_UP`], and then every [`LOG_INTERVAL`] while they grow.
#[derive(Debug, Default)]
struct Throttled<T> {
    pending: T,
    /// The earliest time of the next line.
    next: Option<Instant>,
}

impl<T: Default + PartialEq> Throttled<T> {
    fn take(&mut self, now: Instant) -> T {
        if self.next.is_some_and(|next| now < next) || self.pending == T::default() {
            return T::default();
        }
        let is_first = self.next.is_none_or(|next| now >= next + LOG_INTERVAL);
        self.next = Some(now + if is_first { FOLLOW_UP } else { LOG_INTERVAL });
        std::mem::take(&mut self.pending)
    }
}

impl Losses {
    pub(super) fn add(&mut self, missing: Lost, absence: Absence, now: Instant) {
        let lost = absence.loss(missing);
        self.warning.pending = self.warning.pending.plus(lost);
        self.notice.pending.skipped = self.notice.pending.skipped.saturating_add(missing.since(lost).items());
        self.gone.add(lost.unsigned.saturating_add(lost.unfetched), now);
        self.unreplicable.add(lost.unreplicable, now);
    }

    pub(super) fn add_possibly_lost(&mut self, possibly_lost: Lost) {
        self.notice.pending.possibly_lost = self.notice.pending.possibly_lost.plus(possibly_lost);
    }

    pub(super) fn add_deletes(&mut self, count: u64) {
        self.notice.pending.deletes = self.notice.pending.deletes.saturating_add(count);
    }

    /// The counts to log now: certain losses, and the rest. Each has its own rate limit, so no notice delays a warning.
    pub(super) fn take_unlogged(&mut self, now: Instant) -> (Lost, Unlogged) {
        (self.warning.take(now), self.notice.take(now))
    }

    /// The losses that degrade health now.
    pub(super) fn conditions(&self, now: Instant) -> Vec<Diagnostic> {
        let kinds = [
            (self.gone, ErrorCode::MessagesLost, "removed from the source stream before they were replicated"),
            (self.unreplicable, ErrorCode::Unreplicable, "skipped because they cannot be replicated"),
        ];
        let condition = |(recent, error_code, what): (RecentLosses, ErrorCode, &str)| {
            Some(Diagnostic::new(error_code, format!("messages {what}: {}", recent.count(now)?)))
        };
        kinds.into_iter().filter_map(condition).collect()
    }
}

/// The counts that are not zero, each with its reason.
pub(super) fn reasons(lost: Lost) -> impl Iterator<Item = (u64, &'static str)> {
    let Lost { unsigned, unfetched, unreplicable } = lost;
    let all = [
        (unsigned, "removed from the source stream before the author signed them"),
        (unfetched, "removed from the source stream before the subscriber fetched them"),
        (unreplicable, "not replicable; see message-not-replicable in the log of this node or the author"),
    ];
    all.into_iter().filter(|(messages, _)| *messages > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSING: Lost = Lost { unsigned: 1, unfetched: 10, unreplicable: 0 };

    #[test]
    fn only_real_losses_warn_and_degrade_health() {
        for (absence, lost) in [(Absence::Loss, 11), (Absence::Retention, 1), (Absence::History, 0)] {
            let (mut losses, now) = (Losses::default(), Instant::now());
            losses.add(MISSING, absence, now);
            let (warning, notice) = losses.take_unlogged(now);
            assert_eq!((warning.items(), notice.skipped), (lost, 11 - lost), "{absence:?}");
            assert_eq!(losses.conditions(now).len(), usize::from(lost > 0), "{absence:?}");
        }
    }

    #[test]
    fn warnings_are_rate_limited_and_a_notice_does_not_delay_one() {
        let (mut losses, now) = (Losses::default(), Instant::now());
        losses.add(MISSING, Absence::History, now);
        assert_eq!(losses.take_unlogged(now).1.skipped, 11);
        for logged in [11, 0, 0] {
            losses.add(MISSING, Absence::Loss, now);
            assert_eq!(losses.take_unlogged(now).0.items(), logged);
        }
        let follow_up = now + FOLLOW_UP;
        assert_eq!(losses.take_unlogged(follow_up).0.items(), 22);
        losses.add(MISSING, Absence::Loss, follow_up);
        assert_eq!(losses.take_unlogged(follow_up + LOG_INTERVAL / 2).0.items(), 0);
        assert_eq!(losses.take_unlogged(follow_up + LOG_INTERVAL).0.items(), 11);
    }

    #[test]
    fn history_ends_where_the_log_ended_when_the_subscriber_joined() {
        let rule = AbsenceRule { history_through: Some(OpSeq(3)), removes_by_design: false };
        assert_eq!([3, 4].map(|seq| rule.of(OpSeq(seq))), [Absence::History, Absence::Loss]);
        assert_eq!(AbsenceRule { removes_by_design: true, ..rule }.of(OpSeq(4)), Absence::Retention);
    }
}
