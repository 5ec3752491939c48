//! Decides whether a source still continues what its mirror holds. After a restore, a power cut or a re-creation, it
//! assigns sequences again that the mirror has used.

use thiserror::Error;

use super::StreamState;
use crate::log::record::Position;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Divergence {
    #[error("the source ends at sequence {source_last}, before the mirror's {mirror_last}")]
    Shorter { source_last: u64, mirror_last: u64 },
    #[error("the source has another message at sequence {0}")]
    Reused(u64),
    #[error("the source was re-created")]
    Recreated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// Both have one message with the same position, and so share everything before it.
    Shared,
    /// They have no message in common, and none that conflicts.
    Unrelated,
    Diverged(Divergence),
}

#[derive(Clone, Copy, Debug)]
pub struct Evidence {
    pub source: StreamState,
    /// Read before `source`.
    pub mirror: StreamState,
    /// The source's last message up to the mirror's last sequence. If any was reused, this one was.
    pub anchor: Option<Position>,
    /// The mirror's message with the anchor's sequence.
    pub at_anchor: Option<Position>,
    /// The mirror's last message.
    pub newest: Option<Position>,
}

impl Evidence {
    pub fn judge(&self) -> History {
        let Self { source, mirror, anchor, at_anchor, newest } = *self;
        if source.last < mirror.last {
            return History::Diverged(Divergence::Shorter { source_last: source.last, mirror_last: mirror.last });
        }
        match (anchor, newest) {
            (Some(_), _) if at_anchor == anchor => History::Shared,
            (Some(anchor), _) if at_anchor.is_some() => History::Diverged(Divergence::Reused(anchor.seq.0)),
            (Some(anchor), Some(newest)) if anchor.seq <= newest.seq && anchor.time > newest.time => {
                History::Diverged(Divergence::Reused(anchor.seq.0))
            }
            (_, Some(newest)) if source.created > newest.time => History::Diverged(Divergence::Recreated),
            _ => History::Unrelated,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SourceSeq;

    fn at(seq: u64, time: u64) -> Option<Position> {
        Some(Position { seq: SourceSeq(seq), time })
    }

    #[test]
    fn a_source_that_reuses_a_sequence_has_diverged() {
        let source = StreamState { created: 1, last: 20, ..StreamState::default() };
        let mirror = StreamState { last: 10, ..StreamState::default() };
        let same = Evidence { source, mirror, anchor: at(9, 90), at_anchor: at(9, 90), newest: at(10, 100) };
        let restored = StreamState { created: 500, ..source };
        let shorter = Divergence::Shorter { source_last: 9, mirror_last: 10 };
        for (evidence, expected) in [
            (same, History::Shared),
            (Evidence { source: restored, ..same }, History::Shared),
            (Evidence { anchor: None, at_anchor: None, ..same }, History::Unrelated),
            (Evidence { at_anchor: None, ..same }, History::Unrelated),
            (Evidence { source: StreamState { last: 9, ..source }, ..same }, History::Diverged(shorter)),
            (Evidence { anchor: at(9, 91), ..same }, History::Diverged(Divergence::Reused(9))),
            (Evidence { anchor: at(9, 600), at_anchor: None, ..same }, History::Diverged(Divergence::Reused(9))),
            (Evidence { source: restored, at_anchor: None, ..same }, History::Diverged(Divergence::Recreated)),
        ] {
            assert_eq!(evidence.judge(), expected, "{evidence:?}");
        }
    }
}
