//! What a peer may do wrong when it sends a log.

use thiserror::Error;

use crate::codec::DecodeError;
use crate::id::OpSeq;
use crate::log::operation::OperationError;
use crate::wire::close::CloseCode;

/// A peer sent what can't be accepted. Nothing of it is written.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum Violation {
    /// The operation is not valid, or not the next one.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// A batch without exactly one slot per record.
    #[error("batch for operation {seq} has {got} record slots, expected {expected}")]
    Slots {
        /// The operation.
        seq: OpSeq,
        /// Records in its manifest.
        expected: usize,
        /// Slots that came.
        got: usize,
    },
    /// A record that is not what the author signed.
    #[error("record {index} of operation {seq} does not match its signed digest")]
    Digest {
        /// The operation.
        seq: OpSeq,
        /// The record in it.
        index: usize,
    },
    /// A record outside of what was asked for.
    #[error("record {index} of operation {seq} was not requested")]
    Unasked {
        /// The operation.
        seq: OpSeq,
        /// The record in it.
        index: usize,
    },
    /// A record that was asked for and left out.
    #[error("record {index} of operation {seq} was requested but omitted")]
    Withheld {
        /// The operation.
        seq: OpSeq,
        /// The record in it.
        index: usize,
    },
    /// The log is said to begin before where it was, or in a place that was applied.
    #[error("peer reports the log as pruned up to operation {got}, but the next expected operation is {expected}")]
    Pruned {
        /// The next operation.
        expected: OpSeq,
        /// What was said.
        got: OpSeq,
    },
    /// No breach: a holder lacks something that its author may still have. Another one is to be asked.
    #[error(
        "replica lacks all or part of operations {from} to {until}, and the publisher has not declared them pruned"
    )]
    Lacking {
        /// The first operation that is not there whole.
        from: OpSeq,
        /// The first one behind those.
        until: OpSeq,
    },
    /// A peer that does not wait.
    #[error("peer sent more data than requested")]
    Flood,
    /// A frame that does not belong here.
    #[error("unexpected frame: {0}")]
    Frame(&'static str),
    /// Bytes that are no frame.
    #[error("frame {0}")]
    Decode(#[from] DecodeError),
}

impl Violation {
    /// How the stream is closed.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Operation(OperationError::Backlink(_)) => CloseCode::Diverged,
            Self::Operation(_) | Self::Digest { .. } | Self::Withheld { .. } => CloseCode::Unverified,
            Self::Lacking { .. } => CloseCode::Done,
            _ => CloseCode::Protocol,
        }
    }
}
