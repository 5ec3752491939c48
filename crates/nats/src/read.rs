//! Reads the messages of a stream.
//!
//! | module | reads |
//! | --- | --- |
//! | [`single`] | single messages, with one request each |
//! | `ordered` | without end, through a temporary consumer whose deliveries are checked for gaps |
//! | [`scan`] | the same, up to the stream's end |
//! | [`range`] | a range of any stream: by a scan, or singly where the stream allows no further consumer |

use bytes::Bytes;
use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use thiserror::Error;

use crate::connection::protocol::parse::Message;
use crate::connection::raw::exchange::AskError;
use crate::connection::raw::{Denied, Lost, WriteError};
use crate::fault::{Limit, ServerFault};
use crate::jetstream::wire::{AnswerError, Delivery, Single};
use crate::jetstream::{self, ErrorKind};

pub(crate) mod limits;
mod ordered;
pub(crate) mod puller;
pub mod range;
pub mod scan;
pub mod single;

pub(crate) use ordered::first_stored_after;
pub use ordered::{Start, StreamReader};

pub(crate) use crate::legacy::first_after; // legacy

/// Reading a stream failed.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The library's error.
    #[error("failed to read the stream: {0}")]
    Nats(#[source] jetstream::Error),
    /// There is no connection to read over, or it is gone.
    #[error("failed to read the stream: {0}")]
    Ask(#[from] AskError),
    /// The server ended what was asked for.
    #[error("failed to read the stream: pull request ended with status {code} ({text})")]
    Ended {
        /// As in HTTP.
        code: u16,
        /// The server's words.
        text: String,
    },
    /// The server's answer about one message.
    #[error("JetStream request failed: {0}")]
    Message(#[from] AnswerError),
    /// A message under a subject that the server can't tell in an answer.
    #[error(
        "cannot read message {0}: its subject is not valid UTF-8, which requires direct get; set allow_direct on the \
         stream and permit DIRECT.GET"
    )]
    Untold(u64),
    /// A delivery has this reply subject, which does not give the message's sequence number and time.
    #[error(
        "NATS delivered a message whose reply subject '{0:.200}' is not a JetStream ack subject that rhio can parse; check \
         the server's version, and any account import or proxy between rhio and the stream"
    )]
    Unreadable(String),
    /// The server says that messages are left, and sends none.
    #[error("the JetStream consumer stalled: timed out waiting for messages or heartbeats")]
    Stalled,
}

impl ReadError {
    /// Whether the stream or the account has as many consumers as it may. Single messages can be read all the same.
    pub fn lacks_consumers(&self) -> bool {
        matches!(self, Self::Nats(error) if error.fault() == ServerFault::Full(Limit::Consumers))
    }
}

impl From<jetstream::Error> for ReadError {
    fn from(error: jetstream::Error) -> Self {
        match error.into_kind() {
            ErrorKind::Transport(error) => Self::Ask(error),
            ErrorKind::Response(error) => Self::Message(error),
            kind => Self::Nats(kind.into()),
        }
    }
}

impl From<Lost> for ReadError {
    fn from(lost: Lost) -> Self {
        Self::Ask(lost.into())
    }
}

impl From<WriteError> for ReadError {
    fn from(error: WriteError) -> Self {
        Self::Ask(error.into())
    }
}

impl From<Denied> for ReadError {
    fn from(denied: Denied) -> Self {
        Self::Ask(AskError::Denied(denied))
    }
}

/// A message of a stream, as bytes. What it holds may share memory with other messages: copy what is kept for long.
#[derive(Clone, Debug)]
pub struct Scanned {
    /// Its sequence number.
    pub seq: u64,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Its subject.
    pub subject: Bytes,
    /// Its block of headers; empty for none.
    pub headers: Bytes,
    /// Its payload; empty when only headers were asked for.
    pub payload: Bytes,
}

impl Scanned {
    /// Where the stream holds it.
    pub fn position(&self) -> Position {
        Position { seq: SourceSeq(self.seq), time: self.time }
    }

    pub(crate) fn delivered(message: &Message, delivery: &Delivery<'_>) -> Self {
        Self {
            seq: delivery.stream_seq,
            time: delivery.time,
            subject: message.shared_subject(),
            headers: message.shared_headers(),
            payload: message.shared_payload(),
        }
    }
}

impl From<Single> for Scanned {
    fn from(single: Single) -> Self {
        Self {
            seq: single.seq,
            time: single.time,
            subject: single.subject.unwrap_or_default().into(),
            headers: single.headers.into(),
            payload: single.payload.into(),
        }
    }
}
