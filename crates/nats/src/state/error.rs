//! The errors of the state stream, the JetStream stream in which a node keeps its signed logs, checkpoints and other
//! state.

use rhio_core::codec::DecodeError;
use thiserror::Error;

use crate::connection::raw::exchange::AskError;
use crate::jetstream;
use crate::read::ReadError;

#[derive(Debug, Error)]
pub enum StateError {
    /// A request failed. The outcome of a write is unknown.
    #[error("state stream {stream}: {source}")]
    Nats { stream: String, source: jetstream::Error },
    /// A request was denied, or its connection failed.
    #[error("state stream {stream}: {error}")]
    Request { stream: String, error: AskError },
    /// A compare-and-set failed: another process has written to the subject since this one read it.
    #[error(
        "write conflict in state stream {stream}: another process appended to the log; run only one rhio per private \
         key"
    )]
    Conflict { stream: String },
    /// A message is corrupt, or was not written by rhio.
    #[error("state stream {stream}, message {seq} is corrupt: {reason}")]
    Corrupt { stream: String, seq: u64, reason: String },
    #[error("state stream {stream}, message {seq}: unsupported format, written by another version of rhio ({format})")]
    Format { stream: String, seq: u64, format: DecodeError },
    #[error("state stream: {0}")]
    Read(#[from] ReadError),
}
