//! Batches a consumer's deliveries into signed operations.
//!
//! The [`Signer`] decides which records go into each operation. The log's [`Writer`] decides when one may be sent.

use std::collections::VecDeque;

use p2panda_core::SigningKey;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::manifest::{Losses, MAX_RECORDS, Manifest, ManifestEntry};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::{BatchHasher, Position, SourceRecord};
use rhio_core::log::tail::{SignedBatch, Tail};
use rhio_core::log::writer::Writer;
use rhio_core::wire::batch::TARGET_BATCH_LEN;

mod logs;
mod recover;
mod source;
mod unseen;

pub use logs::{KnownLog, MAX_CLOSED, Origin, OwnLogs, WantedLog, Writable, find_log};
pub use recover::{Continuity, Evidence, RolloverReason, TailRecord, recover};
pub use source::{SourceEnd, tail_record};
pub use unseen::{LossEstimator, SourceSnapshot};

/// Queued canonical bytes at which the signer applies backpressure.
pub const QUEUE_BYTES: usize = 2 * 1024 * 1024;
/// Queued records at which the signer applies backpressure.
pub const QUEUE_RECORDS: usize = 8 * MAX_RECORDS;
/// The records that a drained queue keeps capacity for.
const IDLE_QUEUE_RECORDS: usize = 64;

/// Batches and signs the records of one log.
#[derive(Debug)]
pub struct Signer {
    descriptor: LogDescriptor,
    writer: Writer,
    through: Position,
    /// The records of the operation that is staged.
    staged: Vec<SourceRecord>,
    /// Unsigned records, each with the losses that precede it.
    queue: VecDeque<(SourceRecord, Losses)>,
    queued_bytes: usize,
    /// Position of the last message that was queued or skipped.
    last_read: Position,
    /// Losses since the last queued record.
    lost: Losses,
}

impl Signer {
    /// Continues a log at its durable tail. The consumer starts after the position `after`.
    pub fn new(key: SigningKey, descriptor: LogDescriptor, durable: Tail, after: Position) -> Self {
        Self {
            writer: Writer::new(key, descriptor.id(), durable.head, durable.total),
            descriptor,
            through: durable.through,
            staged: Vec::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            last_read: after.max(durable.through),
            lost: Losses::default(),
        }
    }

    /// The log.
    pub fn log(&self) -> LogId {
        self.writer.log()
    }

    /// The log's descriptor.
    pub fn descriptor(&self) -> &LogDescriptor {
        &self.descriptor
    }

    /// The end that the state stream has acknowledged.
    pub fn durable(&self) -> Tail {
        Tail { head: self.writer.head(), through: self.through, total: self.writer.total() }
    }

    /// Whether the queue can take another record.
    pub fn has_capacity(&self) -> bool {
        self.queued_bytes < QUEUE_BYTES && self.queue.len() < QUEUE_RECORDS
    }

    /// Like [`has_capacity`](Self::has_capacity), with the queue's memory also limited to `limit` bytes.
    pub fn has_capacity_within(&self, limit: usize) -> bool {
        self.has_capacity() && self.queued_memory() < limit
    }

    /// Memory used by the queued records, in bytes.
    pub fn queued_memory(&self) -> usize {
        self.queued_bytes + self.queue.len() * size_of::<(SourceRecord, Losses)>()
    }

    /// Whether no record is queued and no operation awaits acknowledgement.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.writer.staged().is_none()
    }

    /// Queues the stream's next message. Redeliveries are ignored.
    pub fn deliver(&mut self, record: SourceRecord) {
        if record.position.seq <= self.last_read.seq {
            return;
        }
        self.last_read = record.position;
        self.queued_bytes += record.record.as_bytes().len();
        self.queue.push_back((record, std::mem::take(&mut self.lost)));
    }

    /// Records `count` lost messages before `position`. Returns `false`, and counts nothing, for a redelivery.
    pub fn gone_before(&mut self, position: Position, count: u64) -> bool {
        let new = position.seq > self.last_read.seq;
        if new {
            self.lost = self.lost.plus(Losses { gone: count, ..Losses::default() });
        }
        new
    }

    /// Records `count` possible losses. The operation that lists the next delivered record reports them.
    pub fn record_possible_losses(&mut self, count: u64) {
        self.lost = self.lost.plus(Losses { unclear: count, ..Losses::default() });
    }

    /// Skips the message at `position`, counting it as a loss if it is `unreplicable`. Returns `false` for a
    /// redelivery.
    pub fn pass(&mut self, position: Position, unreplicable: bool) -> bool {
        let new = position.seq > self.last_read.seq;
        if new {
            self.last_read = position;
            self.lost = self.lost.plus(Losses { unreplicable: u64::from(unreplicable), ..Losses::default() });
        }
        new
    }

    /// Signs the next batch; `None` if the queue is empty or an operation is in flight. `now` is in microseconds since
    /// the Unix epoch.
    ///
    /// The caller appends the operation to the state stream and calls [`Signer::appended`]. If the append fails, the
    /// caller must drop this signer and recover the log.
    pub fn sign_batch(&mut self, now: u64) -> Option<&Operation> {
        if self.writer.staged().is_some() || self.queue.is_empty() {
            return None;
        }
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut lost = Losses::default();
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
        // Spare capacity counts against no budget, and each of many logs would keep that of its largest burst.
        if self.queue.len() <= self.queue.capacity() / 4 {
            self.queue.shrink_to(IDLE_QUEUE_RECORDS.max(2 * self.queue.len()));
        }
        let mut hasher = BatchHasher::default();
        let entry = |r: &SourceRecord| ManifestEntry { position: r.position, digest: hasher.digest(&r.record) };
        let entries = records.iter().map(entry).collect();
        // Records enter the queue in order and at most MAX_RECORDS leave it, so the manifest is always well-formed.
        let manifest = Manifest::new(bytes as u64, entries).ok()?.with_losses(lost);
        self.staged = records;
        self.writer.stage(manifest, now)
    }

    /// Records that the staged operation is durable, and returns its batch for sending.
    pub fn appended(&mut self) -> Option<SignedBatch> {
        let operation = self.writer.appended()?;
        self.through = operation.through();
        Some(SignedBatch { operation, records: std::mem::take(&mut self.staged) })
    }
}

#[cfg(test)]
mod tests;
