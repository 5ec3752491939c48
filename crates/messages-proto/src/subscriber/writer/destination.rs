//! The IO that a [`Writer`](super::Writer) needs from its driver. Implementations send requests and decide nothing.

use std::time::Duration;

use rhio_core::headers::Condition;
use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{BurstLimit, LeaderWait, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::Tally;
use rhio_core::log::record::Position;
use thiserror::Error;

use crate::subscriber::burst::OutOfOrder;
use crate::subscriber::intent::{Evidence, Resolution};

/// A failure that the writer detects. It ends the session, and the next one recovers from the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    /// No ack arrived within [`ACK_TIMEOUT`](super::ACK_TIMEOUT).
    #[error("timeout waiting for an ack")]
    Unacknowledged,
    /// Nothing was stored within [`ELECTION_TIMEOUT`](super::ELECTION_TIMEOUT).
    #[error("the stream has no leader")]
    Leaderless,
    /// The stream acknowledged a pipelined record, and not its predecessor.
    #[error("the stream dropped a message")]
    Dropped,
    /// The stream was reconfigured, or its last sequence decreased.
    #[error("the stream was reconfigured or replaced")]
    Changed,
    /// An ack repeated an earlier sequence.
    #[error("the stream was recreated")]
    Recreated,
}

/// A driver's error type.
pub trait DestinationError: From<WriteError> + From<OutOfOrder> {
    /// Whether one write failed on a working connection, so that others of its burst may be stored.
    fn is_rejection(&self) -> bool;

    /// Whether no stream received the write, as during an election.
    fn is_no_responders(&self) -> bool;
}

/// The reply to one record.
#[derive(Debug)]
pub struct Ack<E> {
    /// The mark that the record was sent with. Marks are consecutive, and unique within a session.
    pub mark: u64,
    /// The record's destination sequence, or why the server rejected it.
    pub result: Result<LocalSeq, E>,
}

/// How the server checks the records of a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BurstKind {
    /// Not at all. The replies are read with [`Destination::next_ack`].
    Plain,
    /// Several records are a fast ingest batch, of which the server stores a prefix.
    Ordered,
    /// Each record has a `Nats-Msg-Id`.
    Deduplicated,
    /// Each record expects its predecessor to be the stream's last message.
    Exclusive {
        /// The stream's last sequence before the burst.
        base: LocalSeq,
    },
}

impl BurstKind {
    /// The condition header of the burst's record at `index`.
    pub fn condition(self, index: u64, record: &Outgoing) -> Option<Condition<'_>> {
        match self {
            Self::Plain | Self::Ordered => None,
            Self::Deduplicated => Some(Condition::Unique(&record.parts.subject)),
            Self::Exclusive { base } => Some(Condition::LastOfStream(LocalSeq(base.0 + index))),
        }
    }
}

/// The stream's state, confirmed by a majority of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// Its last sequence.
    pub last: LocalSeq,
    /// Its leader is not the one that was known when the last burst was sent.
    pub has_new_leader: bool,
}

/// A message that the stream holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedMessage {
    /// Its sequence.
    pub local: LocalSeq,
    /// Its source position, if it is from the log's source stream.
    pub source: Option<Position>,
}

/// A destination stream, on one connection that never reconnects. Every request must have a timeout.
pub trait Destination {
    /// A failure that aborts the write.
    type Error: DestinationError;

    /// Milliseconds of a monotonic clock that outlives the session.
    fn now(&self) -> u64;

    /// Waits.
    fn sleep(&mut self, duration: Duration) -> impl Future<Output = ()>;

    /// Whether a record of this connection is known to have arrived unchanged. Until then only one may be in flight.
    fn is_route_verified(&self) -> bool;

    /// Whether a burst of several records is sent as a fast ingest batch. Once false, it stays false.
    fn allows_batches(&self) -> bool;

    /// Whether the server has just declined a batch, so that only single records keep their order.
    fn is_batch_declined(&self) -> bool;

    /// How many of the first records are certain to be sent. A send that fails would leave a batch uncommitted.
    fn sendable_prefix(&self, records: &[Outgoing]) -> usize;

    /// Lowers `limit` near the limits of a stream that rejects messages when it is full.
    fn capacity(&mut self, limit: BurstLimit) -> impl Future<Output = Result<BurstLimit, Self::Error>>;

    /// Fails if the stream would reject the record as full, and then remember its id.
    fn check_capacity(&mut self, record: &Outgoing) -> impl Future<Output = Result<(), Self::Error>>;

    /// Fails if the stream is gone, or does not capture the subject.
    fn check_subject(&mut self, subject: &[u8]) -> impl Future<Output = Result<(), Self::Error>>;

    /// Waits until the connection reaches a sole leader, or for a timeout.
    fn await_leader(&mut self) -> impl Future<Output = Result<LeaderWait, Self::Error>>;

    /// Sends pipelined records of one operation with consecutive marks. Each requests an ack, because another client's write
    /// would hide a dropped record from a count of sequences.
    ///
    /// The replies to all but the last record may be given their marks in the order of arrival.
    fn publish(&mut self, records: &[Outgoing], first_mark: u64) -> impl Future<Output = Result<(), Self::Error>>;

    /// Sends a burst with consecutive marks, and resets the [tally](Self::tally).
    fn send_burst(
        &mut self,
        records: &[Outgoing],
        first_mark: u64,
        kind: BurstKind,
    ) -> impl Future<Output = Result<(), Self::Error>>;

    /// The next reply to a pipelined record or a plain burst, including late ones. `None` on timeout.
    fn next_ack(&mut self, timeout: Duration) -> impl Future<Output = Result<Option<Ack<Self::Error>>, Self::Error>>;

    /// Receives replies until each record of the burst has a verdict, or none arrives for `silence`.
    fn receive_replies(&mut self, silence: Duration) -> impl Future<Output = Result<(), Self::Error>>;

    /// All replies to the last burst so far, however they were received.
    fn tally(&self) -> &Tally;

    /// Checks that the rest of the last burst can be sent again. Fails after a lasting rejection, such as by a limit.
    fn check_retryable(&self) -> Result<(), Self::Error>;

    /// The error for an [id conflict](rhio_core::jetstream::tally::Rejection::IdConflict) that outlasts everything in flight.
    fn id_conflict(&self) -> Self::Error;

    /// Queries the stream's end with a probe that follows the records on `subject`. `None` if there is no leader.
    fn probe_end(&mut self, subject: &[u8], mark: u64) -> impl Future<Output = Result<Option<StreamEnd>, Self::Error>>;

    /// Polls a stream without acks until it reaches `wanted`, or for a timeout. Returns its last sequence.
    fn poll_end(&mut self, wanted: LocalSeq) -> impl Future<Output = Result<LocalSeq, Self::Error>>;

    /// Whether the stream's configuration or creation time is seen to have changed, within the timeout.
    fn has_changed(&mut self, timeout: Duration) -> impl Future<Output = bool>;

    /// The messages of any subject after sequence `after`, up to `end`. `None` if the stream does not respond.
    fn list(
        &mut self,
        after: LocalSeq,
        end: LocalSeq,
    ) -> impl Future<Output = Result<Option<Vec<ListedMessage>>, Self::Error>>;

    /// Scans the stream after sequence `after`, and returns [`FoundRecords::among`] these records.
    ///
    /// [`FoundRecords::among`]: crate::subscriber::applier::FoundRecords::among
    fn find(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
    ) -> impl Future<Output = Result<Vec<(Position, LocalSeq)>, Self::Error>>;
}

/// The durable [intents](crate::subscriber::intent) of a stream. Used only by exclusive subscriptions.
pub trait IntentStore: Destination {
    /// Excludes the node's other writers of the stream until it is dropped.
    type Turn;

    /// Waits for the turn, resolves an intent that is still open, and returns the stream's last sequence.
    fn take_turn(&mut self) -> impl Future<Output = Result<(Self::Turn, LocalSeq), Self::Error>>;

    /// Whether another client writes to the stream regularly.
    fn is_shared(&self, turn: &Self::Turn) -> bool;

    /// Waits until a majority has responded to the stream's leader.
    fn confirm(&mut self) -> impl Future<Output = Result<Confirmed, Self::Error>>;

    /// Whether a stream that ends here has never stored a message.
    fn is_unused(&self, end: LocalSeq) -> bool {
        end == LocalSeq(0)
    }

    /// Durably assigns the sequences after `base` to these messages. The intent of an [unused](Self::is_unused) stream
    /// must also apply to a stream that replaces it before the intent is resolved.
    fn begin_intent(
        &mut self,
        turn: &mut Self::Turn,
        base: LocalSeq,
        positions: &[Position],
    ) -> impl Future<Output = Result<(), Self::Error>>;

    /// Closes, in memory, an intent whose messages are all acknowledged. The next intent stores that.
    fn complete_intent(&mut self, turn: &mut Self::Turn, end: LocalSeq);

    /// Closes the open intent from the replies in `evidence` and the stream's contents. Nothing is in flight.
    fn resolve_intent(
        &mut self,
        turn: &mut Self::Turn,
        end: LocalSeq,
        evidence: Vec<Evidence>,
    ) -> impl Future<Output = Result<Resolution, Self::Error>>;

    /// Stores the last intent's outcome, so that recovery cannot take later messages for its own.
    fn store_outcome(&mut self, turn: &mut Self::Turn) -> impl Future<Output = Result<(), Self::Error>>;
}
