//! Collects consecutive verified operations (signed batches of messages) that are written to the destination together.
//!
//! A replicated stream is written in bursts, each of which costs a round trip through its Raft log. An author with live
//! traffic signs an operation for every few messages, so a burst for each could not keep up with it.
//!
//! Only the last destination sequence of the whole group is known. A checkpoint must therefore cover all of a group or
//! none of it, and a group is no larger than one checkpoint.

use rhio_core::log::commit::{MAX_OPERATIONS, TARGET_LEN};
use rhio_core::wire::batch::{Batch, TARGET_BATCH_LEN};

use crate::subscriber::applier::Write;

/// The bytes that an operation takes in a checkpoint, at most.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointLen(usize);

impl CheckpointLen {
    pub fn of(batch: &Batch) -> Self {
        Self(batch.operation.len() + batch.omission.as_ref().map_or(0, |omission| omission.len()))
    }
}

#[derive(Debug, Default)]
pub struct Group {
    writes: Vec<Write>,
    checkpoint_len: usize,
    payload_len: usize,
}

impl Group {
    /// Whether an operation may be added. If not, the group is written first, and then the operation alone.
    pub fn admits(&self, write: &Write, len: CheckpointLen) -> bool {
        // An operation that recovery has found stored is checkpointed by itself, even if the next write keeps failing.
        let is_done = self.writes.is_empty() && write.records.is_empty();
        let reorders = !write.delete.is_empty() || write.late > 0;
        !is_done && !reorders && self.writes.len() < MAX_OPERATIONS && self.checkpoint_len + len.0 <= TARGET_LEN
    }

    pub fn push(&mut self, write: Write, len: CheckpointLen) {
        self.checkpoint_len += len.0;
        self.payload_len += write.records.iter().map(|record| record.parts.payload.len()).sum::<usize>();
        self.writes.push(write);
    }

    /// Whether to add an operation that has already arrived. A driver never waits for one.
    pub fn wants_more(&self) -> bool {
        !self.writes.is_empty() && self.checkpoint_len < TARGET_LEN / 2 && self.payload_len < TARGET_BATCH_LEN / 2
    }

    pub fn writes(&self) -> &[Write] {
        &self.writes
    }
}
