//! The sealer: turns what a consumer delivers into signed operations.
//!
//! What leaves the node and when is decided by the log's [`Writer`]. Here it is decided what goes into which operation.

use std::collections::VecDeque;

use p2panda_core::SigningKey;

use crate::id::LogId;
use crate::log::descriptor::LogDescriptor;
use crate::log::manifest::{Losses, MAX_RECORDS, Manifest, ManifestEntry};
use crate::log::operation::{Head, Operation};
use crate::log::record::{Position, SourceRecord};
use crate::log::total::Total;
use crate::log::writer::Writer;
use crate::wire::batch::TARGET_BATCH_LEN;

mod logs;
mod reclaim;
mod recover;
mod source;
mod unseen;

pub use logs::{KnownLog, MAX_CLOSED, Origin, OwnLogs, WantedLog, Writable, find_log};
pub use reclaim::{HELD, OwnLog, ReclaimOutcome, RemoteReplica, ReplicaResponse, shown, take_back};
pub use recover::{Continuity, Evidence, RolloverReason, TailRecord, recover};
pub use source::{SourceEnd, tail_record};
pub use unseen::{Held, SeenCheckpoint, Unseen};

/// Canonical bytes that may wait to be sealed before the sealer takes no more.
pub const QUEUE_BYTES: usize = 4 * 1024 * 1024;
/// Records that may wait to be sealed before the sealer takes no more.
pub const QUEUE_RECORDS: usize = 8 * MAX_RECORDS;

/// Where a log ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// Its last operation, if it has any.
    pub head: Option<Head>,
    /// Position of the last record that it covers.
    pub through: Position,
    /// How much it holds.
    pub total: Total,
}

impl Tail {
    /// Where a log ends with this operation.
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

/// Seals one log.
#[derive(Debug)]
pub struct Signer {
    descriptor: LogDescriptor,
    writer: Writer,
    through: Position,
    /// The records of the operation that is staged.
    staged: Vec<SourceRecord>,
    /// Records, each with what was lost before it.
    queue: VecDeque<(SourceRecord, Losses)>,
    queued_bytes: usize,
    /// Position of the last message that was looked at, taken or not.
    taken: Position,
    /// What was lost behind the last record that was taken.
    lost: Losses,
}

impl Signer {
    /// Continues a log at its durable end. `after` is the position that the consumer starts behind.
    pub fn new(key: SigningKey, descriptor: LogDescriptor, durable: Tail, after: Position) -> Self {
        let writer = Writer::new(key, descriptor.id(), durable.head, durable.total);
        let through = durable.through;
        let (queue, taken) = (VecDeque::new(), after.max(through));
        Self { descriptor, writer, through, staged: Vec::new(), queue, queued_bytes: 0, taken, lost: Losses::default() }
    }

    /// The log.
    pub fn log(&self) -> LogId {
        self.writer.log()
    }

    /// What the log is about.
    pub fn descriptor(&self) -> &LogDescriptor {
        &self.descriptor
    }

    /// The end that the state stream has acknowledged.
    pub fn durable(&self) -> Tail {
        Tail { head: self.writer.head(), through: self.through, total: self.writer.total() }
    }

    /// Whether there is room for another record.
    pub fn has_room(&self) -> bool {
        self.queued_bytes < QUEUE_BYTES && self.queue.len() < QUEUE_RECORDS
    }

    /// The same where those that wait may take no more memory than `limit` bytes.
    pub fn has_room_within(&self, limit: usize) -> bool {
        self.has_room() && self.held() < limit
    }

    /// Bytes of memory that the records take which wait to be sealed.
    pub fn held(&self) -> usize {
        self.queued_bytes + self.queue.len() * size_of::<(SourceRecord, Losses)>()
    }

    /// Whether records wait to be sealed, or an operation to be acknowledged.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.writer.staged().is_none()
    }

    /// Takes the next message of the stream. One that was taken before is ignored: consumers deliver again.
    pub fn deliver(&mut self, record: SourceRecord) {
        if record.position.seq <= self.taken.seq {
            return;
        }
        self.taken = record.position;
        self.queued_bytes += record.record.as_bytes().len();
        self.queue.push_back((record, std::mem::take(&mut self.lost)));
    }

    /// Messages before the one at this position are not there any more. Returns whether that is new.
    pub fn gone_before(&mut self, position: Position, count: u64) -> bool {
        let new = position.seq > self.taken.seq;
        if new {
            self.lost = self.lost.plus(Losses { gone: count, ..Losses::default() });
        }
        new
    }

    /// So many numbers may have been messages that the stream no longer has. The next operation says so.
    pub fn doubt(&mut self, count: u64) {
        self.lost = self.lost.plus(Losses { unclear: count, ..Losses::default() });
    }

    /// Passes over the message at this position: it is not to be replicated, or can't be. Returns whether that is new.
    pub fn pass(&mut self, position: Position, unreplicable: bool) -> bool {
        let new = position.seq > self.taken.seq;
        if new {
            self.taken = position;
            self.lost = self.lost.plus(Losses { unreplicable: u64::from(unreplicable), ..Losses::default() });
        }
        new
    }

    /// Signs the next operation when something waits and no operation is under way. It must go to the state stream,
    /// which answers with [`Signer::appended`]; on any other answer this sealer is dropped and the log recovered.
    /// `now` is in microseconds since the Unix epoch.
    pub fn seal(&mut self, now: u64) -> Option<&Operation> {
        if self.writer.staged().is_some() || self.queue.is_empty() {
            return None;
        }
        let mut records = Vec::new();
        let (mut bytes, mut lost) = (0, Losses::default());
        while let Some((record, losses)) = self.queue.front() {
            let len = record.record.as_bytes().len();
            if !records.is_empty() && (records.len() == MAX_RECORDS || bytes + len > TARGET_BATCH_LEN) {
                break;
            }
            bytes += len;
            lost = lost.plus(*losses);
            records.extend(self.queue.pop_front().map(|(record, _)| record));
        }
        self.queued_bytes -= bytes;
        let entry = |r: &SourceRecord| ManifestEntry { position: r.position, digest: r.record.digest() };
        let entries = records.iter().map(entry).collect();
        // Records enter the queue in order and at most MAX_RECORDS leave it, so the manifest is always well-formed.
        let manifest = Manifest::new(bytes as u64, entries).ok()?.with_losses(lost);
        self.staged = records;
        self.writer.stage(manifest, now)
    }

    /// The state stream has the operation: it may leave the node now.
    pub fn appended(&mut self) -> Option<SignedBatch> {
        let operation = self.writer.appended()?;
        self.through = operation.through();
        Some(SignedBatch { operation, records: std::mem::take(&mut self.staged) })
    }
}

#[cfg(test)]
mod tests;
