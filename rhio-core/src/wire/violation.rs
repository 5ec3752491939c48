//! Protocol violations by a log's provider.

use thiserror::Error;

use crate::codec::DecodeError;
use crate::id::OpSeq;
use crate::log::operation::OperationError;
use crate::wire::close::CloseCode;

/// Why a provider's data was rejected. None of it is written.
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
        /// Slots received.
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
    /// A record outside the requested filter.
    #[error("record {index} of operation {seq} was not requested")]
    Unasked {
        /// The operation.
        seq: OpSeq,
        /// The record in it.
        index: usize,
    },
    /// A requested record was omitted.
    #[error("record {index} of operation {seq} was requested but omitted")]
    Withheld {
        /// The operation.
        seq: OpSeq,
        /// The record in it.
        index: usize,
    },
    /// The reported start of the log precedes the next expected operation.
    #[error("peer reports the log as pruned up to operation {got}, but the next expected operation is {expected}")]
    Pruned {
        /// The next operation.
        expected: OpSeq,
        /// The reported first operation.
        got: OpSeq,
    },
    /// A replica lacks data that the author may still have. This is not misbehaviour: try another provider.
    #[error(
        "replica lacks all or part of operations {from} to {until}, and the publisher has not declared them pruned"
    )]
    Lacking {
        /// The first missing or incomplete operation.
        from: OpSeq,
        /// The end of the range, exclusive.
        until: OpSeq,
    },
    /// The peer exceeded the in-flight limit.
    #[error("peer sent more data than requested")]
    Flood,
    /// An unexpected frame.
    #[error("unexpected frame: {0}")]
    Frame(&'static str),
    /// A malformed frame.
    #[error("frame {0}")]
    Decode(#[from] DecodeError),
}

impl Violation {
    /// The code with which to close the stream.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Operation(OperationError::Backlink(_)) => CloseCode::Diverged,
            Self::Operation(_) | Self::Digest { .. } | Self::Withheld { .. } => CloseCode::Unverified,
            Self::Lacking { .. } => CloseCode::Done,
            _ => CloseCode::Protocol,
        }
    }
}
