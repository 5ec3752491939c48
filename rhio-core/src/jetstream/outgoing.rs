//! The unit that a subscriber writes to its destination.

use crate::log::record::{Position, RecordParts};

/// A record to write to the destination.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// Its index in the operation.
    pub index: usize,
    /// Its source position.
    pub position: Position,
    /// Its subject, headers and payload.
    pub parts: RecordParts,
}
