//! The end of a log, and what an author appends there.

use super::operation::{Head, Operation};
use super::record::{Position, SourceRecord};
use super::total::Total;

/// Where a log ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// Its last operation, if it has any.
    pub head: Option<Head>,
    /// Position of the last record that it covers.
    pub through: Position,
    /// The log's totals.
    pub total: Total,
}

impl Tail {
    /// The tail of a log whose last operation is `operation`.
    pub fn after(operation: &Operation) -> Self {
        Self { head: Some(operation.head()), through: operation.through(), total: operation.after() }
    }
}

/// An operation and the records that it covers, in its order. Durable when [`Signer::appended`] returns it.
#[derive(Clone, Debug)]
pub struct SignedBatch {
    /// The signed operation.
    pub operation: Operation,
    /// Its records.
    pub records: Vec<SourceRecord>,
}
