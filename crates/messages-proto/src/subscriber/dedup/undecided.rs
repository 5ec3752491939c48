//! Where no message can decide whether a watermark holds, the operator does with the subscription's `start`.

use rhio_core::settings::start::Start;
use rhio_core::wire::Watermark;

use super::error::DedupError;

/// The `start` with which the operator accepts duplicates.
const FROM_THE_BEGINNING: Start = Start::Sequence(1);

/// Whether a comparison's watermarks may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    Kept,
    /// One is refuted, and the operator accepts duplicates. Any other may rest on the same messages.
    Withdrawn,
}

/// Adds the doubtful watermarks that `start` confirms, and returns those that it leaves open.
pub(super) fn apply_start(start: Start, doubtful: Vec<Watermark>, watermarks: &mut Vec<Watermark>) -> Vec<Watermark> {
    let mut undecided = Vec::new();
    for watermark in doubtful {
        match start {
            FROM_THE_BEGINNING => {}
            Start::Sequence(first) if first > watermark.through.seq.0 => watermarks.push(watermark),
            _ => undecided.push(watermark),
        }
    }
    undecided
}

/// Fails on the watermarks of an unknown subscriber, unless `start` decides. That must precede the first commit, after
/// which its messages look like this subscription's.
pub(super) fn refuse_unrecorded(
    start: Start,
    unrecorded: Vec<Watermark>,
    watermarks: &mut Vec<Watermark>,
) -> Result<(), DedupError> {
    let through = apply_start(start, unrecorded, watermarks).iter().map(|watermark| watermark.through.seq).max();
    through.map_or(Ok(()), |through| Err(DedupError::Unrecorded(through)))
}

/// Fails on a watermark that a hole refutes, unless `start` decides.
pub(super) fn refuse_refuted(
    start: Start,
    refuted: Option<Watermark>,
    watermarks: &mut Vec<Watermark>,
) -> Result<Trust, DedupError> {
    if refuted.is_some() && start == FROM_THE_BEGINNING {
        watermarks.clear();
        return Ok(Trust::Withdrawn);
    }
    refuse_unrecorded(start, Vec::from_iter(refuted), watermarks)?;
    Ok(Trust::Kept)
}
