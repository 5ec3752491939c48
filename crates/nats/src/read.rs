//! Reads the messages of a stream.
//!
//! | module | reads |
//! | --- | --- |
//! | [`single`] | single messages, with one request each |
//! | `large` | single messages whose response would close a leaf node link |
//! | `ordered` | without end, through a temporary consumer whose deliveries are checked for gaps |
//! | [`scan`] | the same, up to the stream's end |
//! | [`durable`] | new messages at least once, through a durable consumer |
//! | [`range`] | a range of any stream: by a scan, or singly where the stream allows no further consumer |

use bytes::Bytes;
use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use thiserror::Error;

use crate::connection::raw::{Denied, Lost, WriteError};
use crate::connection::{AskError, Message};
use crate::fault::{Limit, ServerFault};
use crate::jetstream::wire::{Delivery, ResponseError, StoredMessage};
use crate::jetstream::{self, ErrorKind};

pub mod durable;
mod large;
pub(crate) mod limits;
pub(crate) mod listings;
mod ordered;
pub(crate) mod puller;
pub mod range;
pub mod scan;
pub mod single;

pub use large::needs_direct_get;
pub(crate) use ordered::first_stored_after;
pub use ordered::{Start, StreamReader};

/// What a consumer delivers of each message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    HeadersOnly,
    WithPayloads,
}

#[derive(Debug, Error)]
pub enum ReadError {
    #[error("failed to read the stream: {0}")]
    Nats(#[source] jetstream::Error),
    /// A request on a raw connection (rhio's own, which never reconnects) got no response.
    #[error("failed to read the stream: {0}")]
    Request(#[from] AskError),
    #[error("failed to read the stream: pull request ended with status {code} ({text})")]
    Ended { code: u16, text: String },
    #[error("JetStream request failed: {0}")]
    Response(#[from] ResponseError),
    #[error(
        "cannot read message {0}: its subject is not valid UTF-8, which requires direct get; set allow_direct on the \
         stream and permit DIRECT.GET"
    )]
    BinarySubject(u64),
    #[error(
        "stream '{0}' may have a message above two thirds of max_payload, and reading that would close the leaf node link; \
         set allow_direct on the stream and permit DIRECT.GET, or set its max_msg_size below that size"
    )]
    NeedsDirectGet(String),
    /// A delivery has this reply subject, which does not give the message's sequence number and time.
    #[error(
        "NATS delivered a message whose reply subject '{0:.200}' is not a JetStream ack subject that rhio can parse; check \
         the server's version, and any account import or proxy between rhio and the stream"
    )]
    InvalidAckSubject(String),
    #[error("the JetStream consumer stalled: timed out waiting for messages or heartbeats")]
    Stalled,
}

impl ReadError {
    /// Whether the stream or the account is at its consumer limit. Messages can still be read singly.
    pub fn is_consumer_limit(&self) -> bool {
        matches!(self, Self::Nats(error) if error.fault() == ServerFault::Full(Limit::Consumers))
    }
}

impl From<jetstream::Error> for ReadError {
    fn from(error: jetstream::Error) -> Self {
        match error.into_kind() {
            ErrorKind::Transport(error) => Self::Request(error),
            ErrorKind::Response(error) => Self::Response(error),
            // A read stores nothing. A cluster responds with "insufficient resources" while the stream's server restarts.
            ErrorKind::Request { fault: ServerFault::Full(Limit::Storage), api, message } => {
                Self::Nats(ErrorKind::Request { fault: ServerFault::Other, api, message }.into())
            }
            kind => Self::Nats(kind.into()),
        }
    }
}

impl From<Lost> for ReadError {
    fn from(lost: Lost) -> Self {
        Self::Request(lost.into())
    }
}

impl From<WriteError> for ReadError {
    fn from(error: WriteError) -> Self {
        Self::Request(error.into())
    }
}

impl From<Denied> for ReadError {
    fn from(denied: Denied) -> Self {
        Self::Request(AskError::Denied(denied))
    }
}

/// A stored message. Its parts may share the read buffer with other messages, so copy what is kept for long.
#[derive(Clone, Debug)]
pub struct ScannedMessage {
    pub seq: u64,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    pub subject: Bytes,
    /// The header block; empty if there is none.
    pub headers: Bytes,
    /// Empty if only headers were requested.
    pub payload: Bytes,
}

impl ScannedMessage {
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

impl From<StoredMessage> for ScannedMessage {
    fn from(single: StoredMessage) -> Self {
        Self {
            seq: single.seq,
            time: single.time,
            subject: single.subject.unwrap_or_default().into(),
            headers: single.headers.into(),
            payload: single.payload.into(),
        }
    }
}

impl From<ScannedMessage> for StoredMessage {
    fn from(scanned: ScannedMessage) -> Self {
        Self {
            seq: scanned.seq,
            time: scanned.time,
            subject: Ok(scanned.subject.into()),
            headers: scanned.headers.into(),
            payload: scanned.payload.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_never_blames_full_storage() {
        for (fault, expected) in [
            (ServerFault::Full(Limit::Storage), ServerFault::Other),
            (ServerFault::Full(Limit::Consumers), ServerFault::Full(Limit::Consumers)),
        ] {
            let error = ReadError::from(jetstream::Error::new(fault, "insufficient resources"));
            assert!(matches!(&error, ReadError::Nats(cause) if cause.fault() == expected), "{error:?}");
            assert!(error.to_string().contains("insufficient resources"), "{error}");
        }
    }
}
