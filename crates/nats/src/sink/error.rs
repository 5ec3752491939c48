//! The errors of writing records to a destination stream.

use std::fmt;

use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use thiserror::Error;

use super::acks::StreamId;
use crate::connection::raw::connect::ConnectError;
use crate::connection::raw::exchange::AskError;
use crate::connection::raw::{Denied, Lost, WriteError};
use crate::fault::ServerFault;
use crate::jetstream::{self, ErrorKind};
use crate::read::ReadError;

#[derive(Debug, Error)]
pub enum SinkError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("destination stream '{0}' does not exist; create it (rhio retries automatically)")]
    Missing(String),
    #[error(
        "destination stream '{stream}' does not capture '{subject}' (its subjects: {subjects}); add the subject to \
         the stream"
    )]
    NotCaptured {
        stream: String,
        /// A record's subject, or the subscription's filter.
        subject: String,
        subjects: String,
    },
    #[error(
        "destination stream '{stream}' rewrites '{filter}' to '{destination}' (subject_transform), so rhio cannot \
         identify replicated messages after a restart; remove the transform or use another stream"
    )]
    Transformed { stream: String, filter: Filter, destination: String },
    #[error(
        "the account's subject mappings rewrite '{subject}' to {other}, so rhio cannot identify replicated messages \
         in destination stream '{stream}' after a restart; remove the mapping"
    )]
    Mapped {
        stream: String,
        subject: String,
        /// The new subject in quotes, or a phrase that names the stream that stored the record.
        other: String,
    },
    #[error("destination stream '{0}' is the author's source stream itself, so it would be no second copy")]
    IsSource(String),
    #[error(transparent)]
    Overlap(Box<Overlap>),
    /// The stream rejected a message, or would reject it.
    #[error("cannot write to destination stream '{stream}': {reason}")]
    Rejected { stream: String, fault: ServerFault, reason: String },
    /// `len` includes the headers that rhio adds.
    #[error("message of {len} bytes exceeds the destination NATS server's limit of {max} bytes; raise max_payload")]
    TooLarge { len: usize, max: usize },
    #[error(
        "subject too long: the destination NATS server rejects its control line of {0} bytes; raise max_control_line"
    )]
    SubjectTooLong(usize),
    #[error("NATS permission denied: {}; grant this permission to rhio's NATS user", .0.text)]
    Denied(Denied),
    /// The record cannot be encoded in the NATS protocol.
    #[error("cannot publish to the destination NATS server: {0}")]
    Encode(WriteError),
    #[error("lost the connection to the destination NATS server: {0}")]
    Lost(#[from] Lost),
    /// Another connection holds the write claim.
    #[error(
        "another rhio connection with this private key is writing the same messages to destination stream '{0}'; \
         waiting for NATS to close it; run only one rhio per private key"
    )]
    ClaimHeld(String),
    /// Another connection holds the write claim, with high availability.
    #[error(
        "waiting for NATS to close an earlier connection, probably a previous leader's, that could still write to destination stream '{0}'"
    )]
    NotEvicted(String),
    #[error("request to destination stream '{stream}' failed: {source}")]
    Nats { stream: String, source: jetstream::Error },
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl SinkError {
    /// Converts the error of a JetStream request on a raw connection.
    pub(super) fn from_raw(error: jetstream::Error) -> Self {
        match error.into_kind() {
            ErrorKind::Transport(error) => error.into(),
            kind => Self::Read(jetstream::Error::from(kind).into()),
        }
    }

    /// Converts the error of a request on the reconnecting connection that finds out whether the stream exists.
    pub(super) fn from_lookup(stream: &str, source: jetstream::Error) -> Self {
        let stream = stream.to_owned();
        if source.is_missing() { Self::Missing(stream) } else { Self::Nats { stream, source } }
    }
}

impl From<AskError> for SinkError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Connect(error) => Self::Connect(error),
            AskError::Lost(lost) => Self::Lost(lost),
            AskError::Denied(denied) => Self::Denied(denied),
            AskError::Write(error) => Self::Encode(error),
            error @ AskError::TimedOut(_) => Self::Read(error.into()),
        }
    }
}

impl From<WriteError> for SinkError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Lost(lost) => Self::Lost(lost),
            WriteError::TooLarge { len, max } => {
                Self::TooLarge { len, max: usize::try_from(max).unwrap_or(usize::MAX) }
            }
            error @ WriteError::Encode(_) => Self::Encode(error),
        }
    }
}

impl From<Overlap> for SinkError {
    fn from(overlap: Overlap) -> Self {
        Self::Overlap(Box::new(overlap))
    }
}

/// A second stream captures the records in a way that makes writing them unsafe.
#[derive(Clone, Debug)]
pub struct Overlap {
    pub(super) other: StreamId,
    /// A subject that both streams capture.
    pub(super) subject: Vec<u8>,
    /// The position of any record in the source stream, by which that stream can be recognised.
    pub(super) position: Position,
    pub(super) kind: OverlapKind,
}

/// What the second stream is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OverlapKind {
    Source,
    /// It has the source's name and enough messages to be the source, and cannot be queried.
    Unverified,
    /// It has the destination's name and domain, so their acks are indistinguishable.
    SameName {
        has_source_name: bool,
    },
}

impl Overlap {
    /// Whether the second stream is the source stream, or may be.
    pub fn is_loop(&self) -> bool {
        self.kind != OverlapKind::SameName { has_source_name: false }
    }
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StreamId { name, domain } = &self.other;
        let subject = String::from_utf8_lossy(&self.subject);
        let place = if domain.is_empty() { String::new() } else { format!(" in JetStream domain '{domain}'") };
        let fix = "add the subjects to 'deny_exports' of the leaf node's remote";
        write!(f, "a write to '{subject:.200}' also reaches ")?;
        match self.kind {
            OverlapKind::Source => write!(f, "its source, stream '{name}'{place}, over a leaf node connection; {fix}"),
            OverlapKind::Unverified => write!(
                f,
                "stream '{name}'{place}, which may be its source; {fix}, or, if it is another stream, let rhio's user \
                 request STREAM.INFO and STREAM.MSG.GET of it through that server's JetStream domain"
            ),
            OverlapKind::SameName { .. } => write!(
                f,
                "a second stream '{name}'{place}, whose acks look like the destination's; {fix}, or, if it is not the \
                 source, give the two NATS systems different JetStream domains"
            ),
        }
    }
}

impl std::error::Error for Overlap {}
