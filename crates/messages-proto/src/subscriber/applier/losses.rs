//! The losses that no checkpoint counts yet.

use std::collections::VecDeque;

use rhio_core::id::SourceSeq;
use rhio_core::log::losses::Lost;

/// Losses by source sequence, for at most [`MAX_STAGED`](super::MAX_STAGED) operations.
///
/// A session that skips what the destination has acknowledged takes them over from the previous one, because providers do not
/// report losses below a watermark.
#[derive(Clone, Debug, Default)]
pub struct PendingLosses {
    /// In sequence order.
    entries: VecDeque<Entry>,
    /// An earlier session has recorded the losses up to here.
    inherited: Option<SourceSeq>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    seq: SourceSeq,
    certain: Lost,
    possible: Lost,
}

impl PendingLosses {
    pub(super) fn is_inherited(&self, seq: SourceSeq) -> bool {
        Some(seq) <= self.inherited
    }

    /// Records losses at or just before `seq`, unless an earlier session has.
    pub(super) fn record(&mut self, seq: SourceSeq, certain: Lost, possible: Lost) {
        if !self.is_inherited(seq) && certain.plus(possible).items() > 0 {
            self.entries.push_back(Entry { seq, certain, possible });
        }
    }

    /// The certain and the possible losses from `first` to `last`.
    pub(super) fn sum(&self, first: SourceSeq, last: SourceSeq) -> (Lost, Lost) {
        let start = self.entries.partition_point(|entry| entry.seq < first);
        let entries = self.entries.range(start..).take_while(|entry| entry.seq <= last);
        entries.fold(Default::default(), |(certain, possible): (Lost, Lost), entry| {
            (certain.plus(entry.certain), possible.plus(entry.possible))
        })
    }

    /// Drops what a checkpoint has counted.
    pub(super) fn committed(&mut self, through: SourceSeq) {
        self.entries.retain(|entry| entry.seq > through);
    }

    /// The part that a session needs which skips the records up to `through`.
    pub(super) fn up_to(&self, through: SourceSeq) -> Self {
        let entries = self.entries.iter().copied().take_while(|entry| entry.seq <= through).collect();
        Self { entries, inherited: Some(through) }
    }
}
