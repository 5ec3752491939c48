//! Which part of an author's history a new subscription skips. Times are nanoseconds since the Unix epoch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::SourceSeq;
use crate::log::descriptor::LogDescriptor;
use crate::log::record::Position;
use crate::wire::LogState;

/// Source streams that get a bound of their own.
const MAX_BOUNDS: usize = 256;

/// The `start` setting of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// Everything that the source holds.
    #[default]
    All,
    /// Messages that the source stores after the subscription first runs.
    New,
    /// Messages with this source timestamp or a later one.
    Time(u64),
    /// Messages with this source sequence or a higher one.
    Sequence(u64),
}

/// A [`Start`] that has been resolved, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartPosition {
    /// The setting that it was resolved from.
    pub setting: Start,
    /// Only older messages are skipped.
    before: u64,
    /// The last skipped sequence and timestamp of each source. Both limit the damage that a wrong clock or a restore can do.
    bounds: BTreeMap<String, (u64, u64)>,
}

impl StartPosition {
    /// `replicated` is the source timestamp of a message that the subscription has already replicated. Nothing after that is
    /// skipped, whether the setting has changed or the stored position was lost.
    pub fn resolve(setting: Start, now: u64, replicated: Option<u64>) -> Self {
        let before = match setting {
            Start::All => 0,
            Start::New => replicated.unwrap_or(now),
            Start::Time(time) => time,
            Start::Sequence(_) => u64::MAX,
        };
        Self { setting, before: before.min(replicated.unwrap_or(u64::MAX)), bounds: BTreeMap::new() }
    }

    /// Records the bounds that these logs reveal. Returns whether the position has to be stored again.
    pub fn observe(&mut self, logs: &[LogState]) -> bool {
        let known = self.bounds.len();
        let last_skipped = self.before.saturating_sub(1);
        for log in logs.iter().take(MAX_BOUNDS.saturating_sub(known)) {
            let newest = logs.iter().filter(|other| stream(&other.descriptor) == stream(&log.descriptor));
            let newest = newest.max_by_key(|other| other.descriptor.epoch).unwrap_or(log);
            let bound = match self.setting {
                // A sequence belongs to the stream as it was at first contact.
                Start::Sequence(_) if known > 0 => continue,
                Start::Sequence(_) if !log.descriptor.same_origin(&newest.descriptor) => (u64::MAX, last_skipped),
                Start::Sequence(first) if newest.through.seq.0 < first => (first - 1, last_skipped),
                Start::Sequence(first) => (first.saturating_sub(1), last_skipped.min(newest.through.time)),
                _ if log.closed => continue,
                _ if log.through.time >= self.before => (log.through.seq.0, last_skipped),
                Start::New if log.pending == Some(0) => (log.through.seq.0, last_skipped),
                _ => continue,
            };
            self.bounds.entry(self.key(&log.descriptor)).or_insert(bound);
        }
        self.bounds.len() > known
    }

    /// The watermark at and below which a log's messages are skipped. A queue has none: it would delete what is skipped.
    pub fn watermark(&self, log: &LogState) -> Option<Position> {
        let (seq, time) = match (self.bounds.get(&self.key(&log.descriptor)), self.setting) {
            _ if log.consumed => return None,
            (Some(bound), _) => *bound,
            (None, Start::Sequence(_)) => return None,
            (None, _) => (u64::MAX, self.before.saturating_sub(1)),
        };
        (seq > 0 && time > 0).then_some(Position { seq: SourceSeq(seq), time })
    }

    fn key(&self, log: &LogDescriptor) -> String {
        match (self.setting, log.filter()) {
            (Start::Sequence(_), _) | (_, None) => log.incarnation(),
            (_, Some(filter)) => format!("{} {filter}", log.incarnation()),
        }
    }
}

fn stream(log: &LogDescriptor) -> Option<&str> {
    log.source().map(|source| source.stream.as_str())
}

/// Whether it is unknown if a log's source is a queue. An author that cannot read a stream reports it as one.
pub fn is_retention_unknown(log: &LogState, logs: &[LogState]) -> bool {
    log.consumed && !logs.iter().any(|open| !open.closed && stream(&open.descriptor) == stream(&log.descriptor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::descriptor::Source;
    use crate::subject::Filter;

    fn at(seq: u64, time: u64) -> Position {
        Position { seq: SourceSeq(seq), time }
    }

    /// The open log of the stream that was created at this time.
    fn log(created: u64, through: Position, pending: u64) -> LogState {
        let author = "3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29".parse().unwrap();
        let source = Source { stream: "S".into(), created, filter: Filter::parse("s.>").unwrap() };
        let descriptor = LogDescriptor::messages(author, created, source);
        let (head, total, pending) = (None, Default::default(), Some(pending));
        LogState { descriptor, closed: false, head, through, total, pending, consumed: false, settled: None }
    }

    fn watermark(position: &mut StartPosition, log: &LogState) -> Option<Position> {
        position.observe(std::slice::from_ref(log));
        position.watermark(log)
    }

    #[test]
    fn new_skips_an_unsigned_backlog_and_is_not_moved_by_later_messages() {
        let mut position = StartPosition::resolve(Start::New, 1_000, None);
        assert_eq!(watermark(&mut position, &log(1, at(5, 50), 95)), Some(at(u64::MAX, 999)));
        assert_eq!(watermark(&mut position, &log(1, at(100, 900), 0)), Some(at(100, 999)));
        assert_eq!(watermark(&mut position, &log(1, at(200, 2_000), 0)), Some(at(100, 999)));
    }

    #[test]
    fn nothing_after_a_replicated_message_is_skipped() {
        for setting in [Start::New, Start::Time(5_000), Start::Sequence(500)] {
            let mut position = StartPosition::resolve(setting, 9_000, Some(700));
            assert_eq!(watermark(&mut position, &log(1, at(900, 8_000), 0)).unwrap().time, 699, "{setting:?}");
        }
    }

    #[test]
    fn a_sequence_does_not_apply_to_a_recreated_stream() {
        let mut position = StartPosition::resolve(Start::Sequence(50), 0, None);
        let (former, current) = (LogState { closed: true, ..log(1, at(900, 10), 0) }, log(2, at(100, 900), 0));
        assert!(position.observe(&[former.clone(), current.clone()]));
        assert_eq!(position.watermark(&former).unwrap().seq.0, u64::MAX);
        assert_eq!(position.watermark(&current), Some(at(49, 900)));
        assert_eq!(watermark(&mut position, &log(3, at(100, 2_000), 0)), None);
    }

    #[test]
    fn nothing_of_a_queue_is_skipped() {
        let queue = LogState { consumed: true, ..log(1, at(100, 900), 0) };
        assert_eq!(watermark(&mut StartPosition::resolve(Start::New, 1_000, None), &queue), None);
        let closed = LogState { closed: true, ..queue.clone() };
        assert!(is_retention_unknown(&closed, std::slice::from_ref(&closed)));
        assert!(!is_retention_unknown(&closed, &[closed.clone(), queue]));
    }
}
