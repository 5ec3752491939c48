//! The IO of the core's [stream writer](rhio_messages_proto::subscriber::writer), on a NATS connection. It decides
//! nothing. A `mark` is the reply id that matches an ack to its record. The node's writers of an `exclusive` stream
//! take turns under a lock, and store an [intent](rhio_messages_proto::subscriber::intent) before each write.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::headers::Stamp;
use rhio_core::id::{LocalSeq, OpHash, SourceSeq};
use rhio_core::jetstream::burst::LeaderWait;
use rhio_core::jetstream::burst::{BurstLimit, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::Tally;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::intent::{Evidence, Resolution};
use rhio_messages_proto::subscriber::writer::{
    ACK_TIMEOUT, Ack, BurstKind, Confirmed, Destination, IntentStore, ListedMessage,
};
use rhio_nats::sink::Sink;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tracing::debug;

use super::exclusive::Exclusive;
use crate::intent_log::Turn;
use crate::subscriber::error::ApplyError;
use crate::subscriber::found::find_records;
use crate::subscriber::recovery::readers::stored_message;
use crate::subscriber::recovery::retry::Clock;
use crate::subscription::Subscription;

pub struct NatsDestination<'a> {
    pub sink: Sink,
    /// `Some` exactly if the subscription is exclusive.
    pub exclusive: Option<Arc<Exclusive>>,
    pub stamps: Stamps,
    subscription: &'a Subscription,
    incarnation: String,
    /// The local subjects of the log's messages.
    local_filter: Filter,
    clock: Clock,
    /// The stream's known leader when the last exclusive burst was sent.
    leader: Option<String>,
}

/// The headers for the records of the operations that are being written.
pub struct Stamps {
    /// Each operation but the last, with the source sequence of its last record.
    earlier: Vec<(SourceSeq, Stamp)>,
    last: Stamp,
}

impl Stamps {
    pub fn of(&self, record: &Outgoing) -> &Stamp {
        let index = self.earlier.partition_point(|(through, _)| *through < record.position.seq);
        self.earlier.get(index).map_or(&self.last, |(_, stamp)| stamp)
    }
}

impl<'a> NatsDestination<'a> {
    pub fn new(
        subscription: &'a Subscription,
        log: &LogDescriptor,
        sink: Sink,
        exclusive: Option<Arc<Exclusive>>,
        clock: Clock,
    ) -> Self {
        let incarnation = log.incarnation();
        // The zero hash is a placeholder. It is replaced before anything is written.
        let stamps = Stamps { earlier: Vec::new(), last: sink.stamp(&incarnation, OpHash::from_bytes([0; 32])) };
        let local_filter = subscription.local_filter_of(log);
        Self { sink, exclusive, stamps, subscription, incarnation, local_filter, clock, leader: None }
    }

    /// The headers for an operation's records, without rollups.
    pub fn stamp_of(&self, operation: &Operation) -> Stamp {
        self.sink.stamp(&self.incarnation, operation.hash())
    }

    /// Must precede an operation's writes. `rollups` are the indexes of the records that keep `Nats-Rollup: sub`.
    pub fn begin_operation(&mut self, operation: &Operation, rollups: &[usize]) {
        self.stamps = Stamps { earlier: Vec::new(), last: self.stamp_of(operation).applying_rollups(rollups) };
    }

    /// The same for consecutive operations without rollups.
    pub fn begin_operations(&mut self, writes: &[Write]) {
        let Some((last, earlier)) = writes.split_last() else { return };
        let earlier = earlier.iter().map(|write| (write.operation.through().seq, self.stamp_of(&write.operation)));
        self.stamps = Stamps { earlier: earlier.collect(), last: self.stamp_of(&last.operation) };
    }

    /// The next reply to a record. Cancel-safe.
    pub async fn receive_ack(&mut self) -> Result<Ack<ApplyError>, ApplyError> {
        let (mark, result) = self.sink.next_ack().await?;
        Ok(Ack { mark, result: result.map_err(ApplyError::from) })
    }
}

impl Destination for NatsDestination<'_> {
    type Error = ApplyError;

    fn now(&self) -> u64 {
        self.clock.now()
    }

    async fn sleep(&mut self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// Whether a record is known to have arrived without a subject mapping. Until then only one may be in flight.
    fn is_route_verified(&self) -> bool {
        self.sink.is_mapping_checked()
    }

    /// Whether a burst is sent as a NATS fast ingest batch.
    fn allows_batches(&self) -> bool {
        self.sink.allows_batches()
    }

    /// Whether the server has just refused to start such a batch, so that only single records keep their order.
    fn is_batch_declined(&self) -> bool {
        self.sink.is_batch_declined()
    }

    /// How many of the first records are certain to be sent. A send that fails would leave a batch uncommitted.
    fn sendable_prefix(&self, records: &[Outgoing]) -> usize {
        let max_len = self.sink.max_message_size();
        records.iter().take_while(|record| self.sink.fits_burst(self.stamps.of(record), record, max_len)).count()
    }

    /// Lowers the size of the next burst if the stream is nearly full and would reject messages.
    async fn capacity(&mut self, limit: BurstLimit) -> Result<BurstLimit, ApplyError> {
        Ok(self.sink.burst_capacity(limit).await?)
    }

    /// Fails if the stream would reject the record as full. It would remember the id, and drop a retry as a duplicate.
    async fn check_capacity(&mut self, record: &Outgoing) -> Result<(), ApplyError> {
        Ok(self.sink.check_capacity(self.stamps.of(record), record).await?)
    }

    /// Fails if the stream no longer exists, or no longer captures this subject.
    async fn check_subject(&mut self, subject: &[u8]) -> Result<(), ApplyError> {
        Ok(self.sink.check_captures(subject).await?)
    }

    /// Waits until exactly one server responds as the stream's leader.
    async fn await_leader(&mut self) -> Result<LeaderWait, ApplyError> {
        Ok(self.sink.await_leader().await?)
    }

    /// Sends records without waiting for replies. Marks count up from `first_mark`.
    async fn publish(&mut self, records: &[Outgoing], first_mark: u64) -> Result<(), ApplyError> {
        let stamps = &self.stamps;
        let sending = self.sink.pipeline(|record| stamps.of(record), records, first_mark);
        // A server that stops reading would block the session, and with it the watchdog.
        Ok(timeout(ACK_TIMEOUT, sending).await.map_err(|_| ApplyError::Unacknowledged)??)
    }

    /// Sends a burst, and starts a new tally of replies. `kind` supplies each record's precondition, if it has one.
    async fn send_burst(&mut self, records: &[Outgoing], first_mark: u64, kind: BurstKind) -> Result<(), ApplyError> {
        if kind == BurstKind::Plain {
            self.sink.begin_burst(first_mark, records.len());
            for (record, mark) in records.iter().zip(first_mark..) {
                self.sink.publish(self.stamps.of(record), record, mark).await?;
                failpoint::hit("record-published");
            }
            return Ok(());
        }
        if matches!(kind, BurstKind::Exclusive { .. }) {
            self.leader = self.sink.known_leader();
        }
        let stamps = &self.stamps;
        let sending = self.sink.send_burst(
            |record| stamps.of(record),
            records,
            first_mark,
            |index, record| kind.condition(index, record),
        );
        Ok(timeout(ACK_TIMEOUT, sending).await.map_err(|_| ApplyError::Unacknowledged)??)
    }

    async fn next_ack(&mut self, limit: Duration) -> Result<Option<Ack<ApplyError>>, ApplyError> {
        timeout(limit, self.receive_ack()).await.ok().transpose()
    }

    /// Adds replies to the tally until each record of the burst has an outcome, or none arrives for `silence`.
    async fn receive_replies(&mut self, silence: Duration) -> Result<(), ApplyError> {
        Ok(self.sink.receive_burst(silence).await?)
    }

    fn tally(&self) -> &Tally {
        self.sink.tally()
    }

    /// Fails if the last burst met a lasting rejection, such as by a limit, so that a retry is useless.
    fn check_retryable(&self) -> Result<(), ApplyError> {
        Ok(self.sink.check_retryable()?)
    }

    /// The error for a rejection of a message id that persists although nothing is in flight any more.
    fn id_conflict(&self) -> ApplyError {
        self.sink.id_conflict().into()
    }

    /// Queries the stream's last sequence with a probe that queues behind the records on `subject`. `None`: no leader.
    async fn probe_end(&mut self, subject: &[u8], mark: u64) -> Result<Option<StreamEnd>, ApplyError> {
        Ok(self.sink.probe_end(subject, mark).await?)
    }

    /// Polls a stream without acks until it reaches `wanted`, or for a timeout. Returns its last sequence.
    async fn poll_end(&mut self, wanted: LocalSeq) -> Result<LocalSeq, ApplyError> {
        Ok(self.sink.wait_for_seq(wanted).await?)
    }

    /// Whether the stream is seen, within `limit`, to have been reconfigured or re-created.
    async fn has_changed(&mut self, limit: Duration) -> bool {
        matches!(timeout(limit, Box::pin(self.sink.poll_state())).await, Ok(Ok(stream)) if !stream.is_unchanged)
    }

    /// A read fails while the stream has no leader. Recovery reports any lasting cause.
    async fn list(&mut self, after: LocalSeq, end: LocalSeq) -> Result<Option<Vec<ListedMessage>>, ApplyError> {
        let mut reader = self.sink.read_headers(&Filter::all(), after.next(), end);
        let mut messages = Vec::new();
        loop {
            let message = match Box::pin(reader.next()).await {
                Ok(Some(message)) => stored_message(message),
                Ok(None) => return Ok(Some(messages)),
                Err(error) => {
                    debug!(%error, "failed to read an interrupted burst back");
                    return Ok(None);
                }
            };
            messages.push(ListedMessage { local: message.local, source: message.position_in(&self.incarnation) });
        }
    }

    /// Scans the stream after `after` for these records. Returns the source position and local sequence of each found.
    async fn find(&mut self, records: &[Outgoing], after: LocalSeq) -> Result<Vec<(Position, LocalSeq)>, ApplyError> {
        // Reads the subscription's subjects and keeps this log's, except those that an overlapping subscription writes.
        let filter = &self.subscription.local_filter;
        let watermarks = self.subscription.local_watermarks(&[]);
        let (found, _) =
            find_records(&self.sink, filter, &self.local_filter, &self.incarnation, after, &watermarks).await?;
        Ok(found.among(records))
    }
}

pub struct ExclusiveTurn {
    exclusive: Arc<Exclusive>,
    state: OwnedMutexGuard<Turn>,
}

impl IntentStore for NatsDestination<'_> {
    type Turn = ExclusiveTurn;

    /// Locks out this node's other writers of the stream, resolves an open intent, and returns the last sequence.
    async fn take_turn(&mut self) -> Result<(ExclusiveTurn, LocalSeq), ApplyError> {
        // Only exclusive subscriptions call this, so the error is not expected. It would restart the session.
        let exclusive = self.exclusive.clone().ok_or(ApplyError::DestinationChanged)?;
        let (state, end) = exclusive.turn(&mut self.sink).await?;
        Ok((ExclusiveTurn { exclusive, state }, end))
    }

    /// Whether another client writes to the stream regularly.
    fn is_shared(&self, turn: &ExclusiveTurn) -> bool {
        turn.state.is_shared()
    }

    /// Whether a stream whose last sequence is `end` has never stored a message.
    fn is_unused(&self, end: LocalSeq) -> bool {
        end < self.sink.configured_first_seq()
    }

    /// Reads the last sequence from a leader that a majority of the stream's replicas confirms.
    async fn confirm(&mut self) -> Result<Confirmed, ApplyError> {
        let (last, leader) = self.sink.confirmed_leader().await?;
        Ok(Confirmed { last, has_new_leader: self.leader.is_some() && leader != self.leader })
    }

    /// Durably assigns the sequences after `base` to the messages at these source positions.
    async fn begin_intent(
        &mut self,
        turn: &mut ExclusiveTurn,
        base: LocalSeq,
        positions: &[Position],
    ) -> Result<(), ApplyError> {
        turn.exclusive.begin(&mut turn.state, &self.sink, base, positions).await
    }

    /// Closes an intent whose messages are all acknowledged, in memory only. The next intent stores that.
    fn complete_intent(&mut self, turn: &mut ExclusiveTurn, end: LocalSeq) {
        turn.exclusive.complete(&mut turn.state, end);
    }

    /// After a failed write, finds which messages were stored, from the replies (`evidence`) and the stream itself.
    async fn resolve_intent(
        &mut self,
        turn: &mut ExclusiveTurn,
        end: LocalSeq,
        evidence: Vec<Evidence>,
    ) -> Result<Resolution, ApplyError> {
        turn.exclusive.resolve(&mut turn.state, &self.sink, end, evidence).await
    }

    /// Stores the last intent's outcome, so that recovery cannot mistake later messages for that intent's.
    async fn store_outcome(&mut self, turn: &mut ExclusiveTurn) -> Result<(), ApplyError> {
        turn.exclusive.store_outcome(&mut turn.state).await
    }
}
