//! A subscriber's write to its destination stream, and the server's replies.

use bytes::Bytes;

/// One message.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Publish {
    pub subject: String,
    pub headers: Vec<(String, String)>,
    pub payload: Bytes,
    /// `Nats-Expected-Last-Sequence`.
    pub expected_last: Option<u64>,
    pub reply_to: ReplyTo,
}

/// The reply subject of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// It gets a reply of its own, identified by this number.
    Mark(u64),
    /// It is part of a fast ingest batch.
    Batch(BatchPart),
}

/// A message's place in a fast ingest batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPart {
    /// The batch's id.
    pub id: u64,
    /// The message's index in the batch.
    pub index: usize,
    /// It commits the batch.
    pub is_last: bool,
    /// The gap mode is `ok` instead of `fail`: the batch continues after a missing or rejected message.
    pub allows_gaps: bool,
}

/// The server's state of an open batch. Followers track it too, so it survives an election.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch {
    /// How many messages are stored, or skipped as duplicates.
    pub count: usize,
    /// The sequence of the last stored one; 0 for none.
    pub last: u64,
}

/// A reply to one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Reply {
    /// With `is_duplicate`, `seq` is that of the earlier message with the same id.
    Stored {
        seq: u64,
        is_duplicate: bool,
    },
    Rejected(Rejection),
    /// A flow ack: the batch has stored this many messages so far.
    Flow(usize),
    /// The batch is committed, or has ended at a gap or an error.
    Ended {
        count: usize,
        last: u64,
    },
}

/// Why a message was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The stream has no leader.
    NoResponders,
    /// The ingest queue is full.
    Overrun,
    /// The stream does not end at the expected sequence.
    WrongLastSequence,
    /// The batch has ended, or its first message was dropped.
    UnknownBatch,
    /// The server has too many open batches.
    TooManyBatches,
}
