//! The readers through which a driver shows a destination's messages and a provider's operations.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::wire::Slot;

/// A message of the destination stream.
#[derive(Clone, Debug)]
pub struct StoredMessage {
    pub local: LocalSeq,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The local subject.
    pub subject: Bytes,
    /// The header block; empty if there is none.
    pub headers: Bytes,
    /// May be empty if only headers were requested.
    pub payload: Bytes,
}

/// The content of a replicated message's [`headers::SOURCE`].
#[derive(Clone, Copy, Debug)]
pub struct SourceHeader<'a> {
    pub incarnation: &'a [u8],
    pub position: Position,
}

impl StoredMessage {
    pub fn source_header(&self) -> Option<SourceHeader<'_>> {
        let (incarnation, position) = headers::get(&self.headers, headers::SOURCE).and_then(headers::read_source)?;
        Some(SourceHeader { incarnation, position })
    }

    /// The source position of a message that was replicated from this incarnation of a stream.
    pub fn position_in(&self, incarnation: &str) -> Option<Position> {
        self.source_header().filter(|source| source.incarnation == incarnation.as_bytes()).map(|source| source.position)
    }

    /// A message from a backup or mirror has no header, and keeps its sequence and timestamp.
    pub fn source_position(&self) -> Position {
        let own = Position { seq: SourceSeq(self.local.0), time: self.time };
        self.source_header().map_or(own, |source| source.position)
    }

    /// The author of a replicated message, in hex digits.
    pub fn author(&self) -> Option<&[u8]> {
        headers::get(&self.headers, headers::PUBLIC_KEY)
    }
}

/// Reads a range of the destination, in order.
pub trait MessageReader {
    type Error;

    fn next(&mut self) -> impl Future<Output = Result<Option<StoredMessage>, Self::Error>>;
}

/// A verified operation of the requested log.
#[derive(Clone, Debug)]
pub struct ReadOperation {
    pub operation: Operation,
    /// One for each record. They are not verified.
    pub slots: Vec<Slot>,
}

/// Reads a provider's log in order, past pruned operations. It acknowledges nothing, or a queue would release messages.
pub trait OperationReader {
    type Error;

    /// `None` if no operation arrives within `grace`. Without a grace period one is expected, and a timeout is an error.
    fn next(&mut self, grace: Option<Duration>) -> impl Future<Output = Result<Option<ReadOperation>, Self::Error>>;
}
