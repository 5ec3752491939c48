//! A subscriber's checkpoint and loss counts.

use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::log::total::Total;

/// A subscriber's checkpoint in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The last operation that is applied.
    pub head: Option<Head>,
    /// The last record that it covers.
    pub through: Position,
    /// Log totals including `head`.
    pub total: Total,
    /// Destination sequence of the log's last written record; 0 for none.
    pub local: LocalSeq,
    /// Cumulative count of records that were lost before replication: see [`Lost`].
    pub gone: u64,
}

impl Cursor {
    /// The first operation that is not applied.
    pub fn next(&self) -> OpSeq {
        self.head.map_or(OpSeq(0), |head| head.seq.next())
    }
}
