use rhio_core::id::SourceSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;

use super::site::{at, descriptor, now};
use crate::subscriber::applier::Cursor;
use crate::subscriber::peaks::{StoredPeaks, watermarks};
use crate::subscriber::resume::{Committed, Copies};

const PEAK: Position = Position { seq: SourceSeq(5), time: 900 };

/// Every log has [`PEAK`], and this checkpoint.
struct Checkpoint(Option<Position>);

impl Copies for Checkpoint {
    type Error = !;

    async fn known(&self) -> Result<Vec<LogDescriptor>, !> {
        unreachable!()
    }

    async fn last(&self, _: &LogDescriptor) -> Result<Option<Committed>, !> {
        Ok(self.0.map(|through| Committed { seq: 1, time: 1, cursor: Cursor { through, ..Cursor::default() } }))
    }

    async fn all(&self, _: &LogDescriptor) -> Result<Vec<Committed>, !> {
        unreachable!()
    }

    async fn repeat(&self, _: &LogDescriptor, _: u64, _: u64) -> Result<Option<u64>, !> {
        unreachable!()
    }

    async fn forget(&self, _: &LogDescriptor, _: u64) -> Result<(), !> {
        unreachable!()
    }

    async fn retire(&self, _: &LogDescriptor, _: u64) -> Result<(), !> {
        unreachable!()
    }
}

impl StoredPeaks for Checkpoint {
    async fn peaks(&self, _: &LogDescriptor) -> Result<Option<Vec<Position>>, !> {
        Ok(Some(vec![PEAK]))
    }
}

fn inherited(from: LogDescriptor, checkpoint: Option<Position>) -> Vec<Position> {
    let found = now(watermarks(&Checkpoint(checkpoint), &[from], &descriptor(1, 2, 1))).unwrap();
    found.into_iter().map(|watermark| watermark.through).collect()
}

#[test]
fn a_peak_counts_only_up_to_its_logs_checkpoint() {
    assert_eq!(inherited(descriptor(1, 1, 1), Some(at(7))), [PEAK]);
    assert_eq!(inherited(descriptor(1, 1, 1), Some(at(3))), [Position { seq: SourceSeq(3), ..PEAK }]);
    assert_eq!(inherited(descriptor(1, 1, 1), None), []);
}

#[test]
fn a_peak_counts_only_in_other_logs_of_its_stream() {
    assert_eq!(inherited(descriptor(1, 2, 1), Some(at(7))), []);
    assert_eq!(inherited(descriptor(1, 1, 9), Some(at(7))), []);
}
