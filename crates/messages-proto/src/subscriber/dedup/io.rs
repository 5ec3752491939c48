//! The IO that a comparison needs from its driver. Implementations send requests and decide nothing.
//!
//! Times are nanoseconds since the Unix epoch.

use std::time::Duration;

use rhio_core::id::{LocalSeq, OpSeq, PublicKey, SourceSeq};
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::wire::{LogState, Watermark};

use super::copies_end::CopiesEnd;
use super::error::DedupError;
use super::listing::Next;
use crate::subscriber::readers::{MessageReader, OperationReader, StoredMessage};

/// One subscription's IO while it opens one log.
pub trait Io: Destination + State + Provider {}

impl<I: Destination + State + Provider> Io for I {}

pub trait Driver {
    type Error: From<DedupError>;
}

#[derive(Clone, Copy, Debug)]
pub struct StreamSettings {
    pub capabilities: StreamCapabilities,
    /// The sequence at which the stream is configured to start.
    pub first_ever: LocalSeq,
    /// Newer messages replace older ones of their subject.
    pub replaces: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct StreamState {
    /// The first sequence that is still stored.
    pub first: LocalSeq,
    /// The last sequence that was assigned.
    pub last: LocalSeq,
    pub messages: u64,
}

impl StreamState {
    /// How many sequences from the first on have no message.
    pub(super) fn deleted(&self) -> u64 {
        (self.last.0 + 1).saturating_sub(self.first.0).saturating_sub(self.messages)
    }
}

/// The destination stream.
pub trait Destination: Driver {
    type Messages: MessageReader<Error = Self::Error>;

    fn settings(&self) -> StreamSettings;

    fn last_seq(&self) -> impl Future<Output = Result<LocalSeq, Self::Error>>;

    fn stream_state(&self) -> impl Future<Output = Result<StreamState, Self::Error>>;

    /// The messages under the subscription's filter, from `first` to `last` inclusive.
    fn read_headers(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages;

    /// The same without the filter.
    fn read_headers_of_all_subjects(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages;

    fn message(&self, local: LocalSeq) -> impl Future<Output = Result<Option<StoredMessage>, Self::Error>>;

    /// Whether the stream confirms a checkpoint that was stored at `committed`: any record of the log's source stream is
    /// at `local`, or has expired or been consumed there.
    fn confirms(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        committed: u64,
    ) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether a record is within the size limits, with every header that rhio can add.
    fn fits(&self, operation: &Operation, record: &Outgoing) -> bool;
}

/// A log of which the subscription has a copy.
#[derive(Clone, Debug)]
pub struct OwnLog {
    pub descriptor: LogDescriptor,
    pub has_checkpoint: bool,
}

/// Another author's running subscription that can write the same messages into the same stream.
#[derive(Clone, Debug)]
pub struct Rival {
    pub author: PublicKey,
    /// The logs of which it has a copy.
    pub logs: Vec<LogDescriptor>,
}

/// The last commit of a log.
pub struct Checkpoint<S, E> {
    /// It is stored under this node's current key.
    pub is_own: bool,
    pub descriptor: LogDescriptor,
    /// Where the log's commits are.
    pub subject: S,
    pub local: LocalSeq,
    /// When it was stored.
    pub committed: u64,
    /// An error counts only if the checkpoint concerns the compared log.
    pub last_operation: Result<Option<Operation>, E>,
}

/// The checkpoints under one id.
pub type Checkpoints<S, E> = Vec<Checkpoint<S, E>>;

/// Messages that are skipped because they are presumed delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// An upper bound, because a log shows neither a message's subject nor whether the source still has it.
    pub at_most: u64,
    /// The last of them.
    pub through: Position,
}

impl Skipped {
    pub(super) fn extend(&mut self, later: Self) {
        if later.at_most > 0 {
            self.at_most += later.at_most;
            self.through = later.through;
        }
    }
}

/// The state stream, and the node's view of its subscriptions.
pub trait State: Driver {
    /// Names the commits of one subscription's copy of a log.
    type Subject;

    fn own_logs(&self) -> Vec<OwnLog>;

    fn rivals(&self) -> Vec<Rival>;

    /// When the state stream first recorded the subscription.
    fn subscribed_at(&self) -> impl Future<Output = Result<Option<u64>, Self::Error>>;

    /// Every node's checkpoints under a [scope's id](super::StoredScope), without this node's in the logs of `except`.
    fn checkpoints(
        &self,
        id: &str,
        except: &[PublicKey],
    ) -> impl Future<Output = Result<Checkpoints<Self::Subject, Self::Error>, Self::Error>>;

    /// Whether this node has a checkpoint under a scope's id.
    fn has_checkpoint(&self, id: &str) -> impl Future<Output = Result<bool, Self::Error>>;

    /// The operations of the first commit that reaches a source sequence; empty if there is no readable one.
    fn commit_reaching(
        &self,
        subject: &Self::Subject,
        seq: SourceSeq,
    ) -> impl Future<Output = Result<Vec<Operation>, Self::Error>>;

    /// The operations of the oldest commit that is not pruned.
    fn oldest_commit(
        &self,
        subject: &Self::Subject,
    ) -> impl Future<Output = Result<Option<Vec<Operation>>, Self::Error>>;

    /// The source timestamp up to which the log has to be compared with the whole destination.
    fn uncompared_until(&self) -> Option<u64>;

    fn set_uncompared_until(&self, until: Option<u64>) -> impl Future<Output = Result<(), Self::Error>>;

    fn copies_end(&self) -> Option<CopiesEnd>;

    /// This has to precede the commit that skips the existing copies.
    fn set_copies_end(&self, end: Option<CopiesEnd>) -> impl Future<Output = Result<(), Self::Error>>;

    /// The position up to which the log's presumed messages are reported already.
    fn presumed_through(&self) -> Position;

    /// Stores the notice about presumed messages, which has to precede the commit that skips them.
    fn report_presumed(&self, skipped: Skipped) -> impl Future<Output = Result<(), Self::Error>>;

    /// Reports a watermark that existing copies have given.
    fn report_present(&self, through: Position);

    /// Records that the destination has copies from the [original](crate::subscriber::original) rhio.
    fn mark_original(&self) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Which payloads are read with a log's manifests.
#[derive(Clone, Debug)]
pub enum Payloads {
    None,
    Above(Watermark),
}

/// The node that serves the author's logs.
pub trait Provider: Driver {
    type Operations: OperationReader<Error = Self::Error>;

    /// Its key, unless it is the author.
    fn replica(&self) -> Option<PublicKey>;

    /// Looks at the logs that it announces now.
    fn with_logs<T>(&self, look: impl FnOnce(&[LogState]) -> T) -> T;

    /// Waits until [`announced`](super::listing::announced) decides for its logs. `None` after the timeout.
    fn await_announced(
        &self,
        log: &LogDescriptor,
        next: OpSeq,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<Next>, Self::Error>>;

    fn read_log(&self, log: &LogDescriptor, after: Option<Head>, payloads: Payloads) -> Self::Operations;

    /// The first operation that the author has not signed, from a heartbeat that a replica relays.
    fn first_unsigned(&self, log: &LogDescriptor) -> impl Future<Output = Option<OpSeq>>;

    /// Whether the subscription has `missing: skip`, and the author is not connected.
    fn skips_absent_author(&self) -> bool;
}
