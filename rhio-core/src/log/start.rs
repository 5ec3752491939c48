//! Orders successive logs: assigns epochs, and selects the logs that a subscriber may start.

use crate::log::watch::LogState;

/// The epoch of a log that starts at `now`, in milliseconds since the Unix epoch. It exceeds `last`, the latest known
/// epoch; using the clock also puts it after epochs that the author has lost.
pub fn next_epoch(now: u64, last: Option<u64>) -> u64 {
    now.max(last.map_or(0, |last| last.saturating_add(1)))
}

/// The unfinished logs for which every earlier, closed, overlapping log is done. Waiting fixes the earlier logs'
/// watermarks, so that the later log can skip duplicates.
pub fn startable(logs: &[LogState], is_done: impl Fn(&LogState) -> bool) -> Vec<&LogState> {
    let is_before = |earlier: &LogState, log: &LogState| {
        earlier.closed
            && earlier.descriptor.epoch < log.descriptor.epoch
            && earlier.descriptor.overlaps(&log.descriptor)
            && !is_done(earlier)
    };
    let is_ready = |log: &&LogState| !is_done(log) && !logs.iter().any(|earlier| is_before(earlier, log));
    logs.iter().filter(is_ready).collect()
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::log::descriptor::{LogDescriptor, Source};
    use crate::log::record::Position;
    use crate::log::total::Total;
    use crate::subject::Filter;

    fn log(epoch: u64, filter: &str, closed: bool) -> LogState {
        let author = SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let source = Source { stream: "s".to_owned(), created: epoch, filter: Filter::parse(filter).unwrap() };
        let descriptor = LogDescriptor::messages(author, epoch, source);
        LogState {
            descriptor,
            closed,
            head: None,
            through: Position::default(),
            total: Total::default(),
            pending: None,
            consumed: false,
            settled: None,
        }
    }

    fn epochs(logs: &[LogState], done: &[u64]) -> Vec<u64> {
        let ready = startable(logs, |log| done.contains(&log.descriptor.epoch));
        ready.into_iter().map(|log| log.descriptor.epoch).collect()
    }

    #[test]
    fn epoch_increases_regardless_of_the_clock() {
        assert_eq!(
            [next_epoch(7, None), next_epoch(7, Some(3)), next_epoch(7, Some(7)), next_epoch(1, Some(9))],
            [7, 7, 8, 10]
        );
    }

    #[test]
    fn log_waits_for_earlier_closed_logs() {
        let logs = [log(3, ">", false), log(1, ">", true), log(2, ">", true)];
        assert_eq!(epochs(&logs, &[]), [1]);
        assert_eq!(epochs(&logs, &[1]), [2]);
        assert_eq!(epochs(&logs, &[1, 2]), [3]);
        assert!(epochs(&logs, &[1, 2, 3]).is_empty());
    }

    #[test]
    fn log_does_not_wait_for_open_or_disjoint_logs() {
        assert_eq!(epochs(&[log(1, ">", false), log(2, ">", false)], &[]), [1, 2]);
        assert_eq!(epochs(&[log(1, "a.>", true), log(2, "b.>", false)], &[]), [1, 2]);
        assert_eq!(epochs(&[log(1, "a.>", true), log(2, "*.x", false)], &[]), [1]);
    }
}
