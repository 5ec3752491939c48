//! Watermarks for a source whose clock went back.
//!
//! A watermark covers the records at or below both its sequence and its timestamp. When timestamps go back, the last record
//! no longer covers the earlier ones. A *peak* is the last record before such a step, and is a watermark of its own. Raising
//! the last record's timestamp instead would also hide new messages that reuse its sequences after a restore.

use rhio_core::log::record::Position;

/// Peaks that are kept per log. Beyond this the two oldest are merged.
const MAX_PEAKS: usize = 4;

/// The peaks among an operation's records that its last record does not cover. `previous` is the record before them.
pub fn find(previous: Position, records: impl DoubleEndedIterator<Item = Position>) -> Vec<Position> {
    let mut latest_first = std::iter::once(previous).chain(records).rev();
    let mut newest = latest_first.next().map_or(0, |last| last.time);
    let mut peaks = Vec::new();
    for record in latest_first {
        if record.time > newest {
            newest = record.time;
            peaks.push(record);
        }
    }
    peaks.reverse();
    peaks
}

/// Adds new peaks to the stored ones.
pub fn merge(stored: &mut Vec<Position>, new: Vec<Position>) {
    let covers = |one: &Position, other: &Position| one.seq >= other.seq && one.time >= other.time;
    for peak in new {
        if !stored.iter().any(|known| covers(known, &peak)) {
            stored.retain(|known| !covers(&peak, known));
            stored.push(peak);
        }
    }
    stored.sort();
    while stored.len() > MAX_PEAKS {
        let oldest = stored.remove(0);
        if let Some(next) = stored.first_mut() {
            next.time = next.time.max(oldest.time);
        }
    }
}

/// The further watermarks of a log that is committed up to `through`.
pub fn watermarks(stored: &[Position], through: Position) -> impl Iterator<Item = Position> + '_ {
    let uncovered = stored.iter().filter(move |peak| peak.time > through.time);
    uncovered.map(move |peak| Position { seq: peak.seq.min(through.seq), time: peak.time })
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;
    use crate::identity::source::precedes;

    fn at(seq: u64, time: u64) -> Position {
        Position { seq: SourceSeq(seq), time }
    }

    /// The watermarks after a log with these timestamps was applied in operations of `len` records.
    fn applied(times: &[u64], len: usize) -> Vec<Position> {
        let records: Vec<_> = (1..).zip(times).map(|(seq, time)| at(seq, *time)).collect();
        let (mut stored, mut through) = (Vec::new(), Position::default());
        for operation in records.chunks(len) {
            merge(&mut stored, find(through, operation.iter().copied()));
            through = operation.last().copied().unwrap_or_default();
        }
        assert!(stored.len() <= MAX_PEAKS);
        watermarks(&stored, through).chain([through]).collect()
    }

    #[test]
    fn a_steady_clock_needs_no_peak() {
        assert_eq!(applied(&[1, 2, 2, 3], 2), [at(4, 3)]);
    }

    #[test]
    fn a_peak_does_not_cover_a_sequence_that_is_reused_after_it() {
        assert_eq!(applied(&[900, 901, 10, 11], 2), [at(2, 901), at(4, 11)]);
    }

    #[test]
    fn every_record_is_covered_however_often_the_clock_goes_back() {
        let times: Vec<u64> = (0..60).map(|n| 1000 - 15 * n + n * 37 % 41).collect();
        for len in 1..8 {
            let marks = applied(&times, len);
            for (seq, time) in (1..).zip(&times) {
                assert!(marks.iter().any(|mark| precedes(at(seq, *time), *mark)), "{seq} with {len}");
            }
        }
    }
}
