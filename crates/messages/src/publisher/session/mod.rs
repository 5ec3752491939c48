//! The event loop that signs a source stream into a log, from one recovery to the next error.
//!
//! It batches the messages that a NATS consumer (the [`Follower`]) delivers, signs each batch as one operation, and
//! appends that to the state stream. Only then may subscribers get it, from the live log. If the source is a queue, the
//! [`AckLedger`](rhio_messages_proto::queue::AckLedger) holds each message's ack until a subscriber has stored it.
//!
//! [`Ingest`](rhio_messages_proto::publisher::ingest::Ingest) decides whether to sign, skip or reject each delivery. A
//! message with rhio's headers (`stamped`) is not signed: it was replicated here, or an application copied those
//! headers. A few decisions need a read from NATS. Those large futures are boxed to keep the per-message future small.

mod open;
mod poll;
mod release;
mod standby_copy;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use rhio_core::budget::Allotment;
use rhio_core::headers;
use rhio_core::headers::PUBLIC_KEY;
use rhio_core::id::SourceSeq;
use rhio_core::jetstream::source::ConsumerCounts;
use rhio_core::log::commit::Commit;
use rhio_core::log::losses::Lost;
use rhio_core::log::record::Position;
use rhio_core::signed::Signatures;
use rhio_messages_proto::publisher::ingest::admission::{MessageClass, Rejection};
use rhio_messages_proto::publisher::ingest::losses::LossHistory;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::publisher::ingest::{Ingest, UnsignedLoss};
use rhio_nats::client::Ack;
use rhio_nats::source::{Delivered, Follower};
use rhio_nats::state::StateError;
use rhio_replication::runtime::clock::now_micros;
use rhio_replication::runtime::poll_timer::PollTimer;
use rhio_replication::status::{Absence, Count};
use tokio::time::{Instant, timeout};

use self::release::Handover;
use self::standby_copy::LocalWrites;
use super::error::{PublishError, is_full};
use super::failback;
use super::queue::{QueueLookup, StrandedCheck};
use super::stamps::CopiedHeaderDetector;
use crate::publication::live_log::LiveLog;
use crate::{Context, Publication};

/// Timeout for sending an acknowledgement, and for the last append of a session.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this many rejections of one append, the session skips new messages.
const SKIP_AFTER_REJECTIONS: u32 = 5;
/// The maximum number of buffered messages that are processed before the event loop runs again.
const MAX_BURST: usize = 512;

/// A queue's append that was rejected because storage is full. Ending the session would stop the acknowledgements that
/// free storage, so it keeps serving its log, and retries after each poll.
struct RejectedAppend {
    error: StateError,
    rejections: u32,
}

pub(super) struct Session {
    cx: Arc<Context>,
    publication: Arc<Publication>,
    /// The run of the NATS server that all reads must come from.
    server: String,
    live: Arc<LiveLog>,
    ingest: Ingest<Ack>,
    copied_headers: CopiedHeaderDetector,
    /// The sequence of the last message that was copied back from a subscriber after this site lost its stream.
    last_returned: SourceSeq,
    /// The memory budget for records that wait to be signed.
    memory: Allotment,
    /// The log's last sequence in the state stream.
    state_seq: u64,
    append: Option<BoxFuture<'static, Result<u64, StateError>>>,
    /// The signed operation, until it is stored.
    staged: Option<Commit>,
    rejected_append: Option<RejectedAppend>,
    opened_at: Instant,
    signed_at: Instant,
    pruned_at: Instant,
    /// The status reports a stalled queue.
    is_stalled: bool,
    /// Set while a work queue is handed over to local workers, which waits for the signed jobs. Nothing more is signed.
    release: Option<Arc<Handover>>,
    local_writes: LocalWrites,
}

impl Session {
    pub async fn run(&mut self, mut follower: Follower) -> Result<!, PublishError> {
        let mut poll = None;
        let mut lookup = None;
        let mut redeliver = false;
        let mut committed = self.live.committed();
        let mut tick = PollTimer::new(&self.cx.client, POLL_INTERVAL);
        let mut last_poll = None;
        loop {
            // Signing pauses if it would evict a cached batch that even the fastest subscriber has not been sent yet.
            let is_ahead = self.live.is_ahead(self.ingest.signer.queued_memory());
            if self.append.is_none() && !is_ahead {
                self.sign();
            }
            self.memory.hold(self.ingest.signer.queued_memory());
            // A queue may redeliver a message from before the log's end. A lookup finds out whether it was signed.
            if lookup.is_none()
                && let Some(wanted) = self.ingest.lookup()
            {
                let streams = QueueLookup { state: Arc::clone(&self.cx.state), live: Arc::clone(&self.live) };
                lookup = Some(Box::pin(wanted.run(streams)));
            }
            // Poll now if skipped messages fill half of `max_ack_pending`: the poll makes the consumer forget them.
            if poll.is_none() && self.ingest.ledger.is_congested() {
                tick.reset_immediately();
            }
            let may_read = self.skips_unsigned() || self.ingest.signer.has_capacity_within(self.memory.limit());
            tokio::select! {
                biased;
                Some(result) = OptionFuture::from(self.append.as_mut()) => {
                    self.append = None;
                    self.appended(result)?;
                }
                _ = committed.changed() => self.acknowledge().await?,
                Some(outcomes) = OptionFuture::from(lookup.as_mut()) => {
                    lookup = None;
                    let now = self.now();
                    for seq in self.ingest.ledger.resolve(outcomes?, now) {
                        self.reject(seq, &Rejection::Skipped);
                    }
                    self.acknowledge().await?;
                }
                () = self.live.behind.notified() => return Err(RecoveryCause::SubscriberAhead.into()),
                () = self.live.diverged.notified() => return Err(RecoveryCause::SubscriberDiverged.into()),
                Some(result) = OptionFuture::from(poll.as_mut()) => {
                    poll = None;
                    let (bounds, counts, stranded): (_, ConsumerCounts, StrandedCheck) = result?;
                    stranded.apply(&mut self.ingest.ledger);
                    self.acknowledge().await?;
                    self.polled(&mut follower, &bounds);
                    if may_read && self.ingest.signer.is_idle() {
                        Box::pin(follower.check_progress(&self.live.source, bounds.last)).await?;
                    }
                    if self.rejected_append.is_some() && self.append.is_none() {
                        self.check_server()?;
                        self.start_append();
                    }
                    // Request a redelivery if deliveries never arrived here, or if the consumer waits for acks that the
                    // ledger does not hold.
                    redeliver = follower.poll_missed(counts.deliveries, self.ingest.signer.is_idle());
                    redeliver |= self.ingest.ledger.poll_orphans(counts);
                    // The poll interval grows while nothing changes. `touch` ends that backoff.
                    if last_poll.replace((bounds, counts)) != Some((bounds, counts)) || !self.may_back_off(&bounds, counts) {
                        tick.touch();
                    }
                }
                () = self.live.wait_for_pace(), if is_ahead => {}
                () = tick.tick(), if poll.is_none() => {
                    self.check_server()?;
                    self.check_workers()?;
                    poll = Some(self.poll(follower.consumer().cloned(), redeliver, &tick));
                }
                delivered = follower.next_update(), if may_read => {
                    let delivered = delivered?;
                    tick.touch();
                    // A restarted server may deliver other messages under sequences that are already signed.
                    self.check_server()?;
                    self.check_workers()?;
                    self.take_burst(delivered, &mut follower).await?;
                }
            }
        }
    }

    /// Waits for the append in flight. Returns the losses that the next session must not count again.
    pub async fn drain(mut self: Box<Self>) -> LossHistory {
        if let Some(append) = self.append.take()
            && let Ok(result) = timeout(SEND_TIMEOUT, append).await
        {
            // The next recovery finds whatever went wrong.
            let _ = self.appended(result);
        }
        self.ingest.finish()
    }

    /// The time for the core's decisions, in milliseconds since the session opened.
    fn now(&self) -> u64 {
        u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn check_server(&self) -> Result<(), RecoveryCause> {
        if self.cx.server_id() == self.server { Ok(()) } else { Err(RecoveryCause::ServerRestarted) }
    }

    /// Restarts the session when a reload has added or removed a work queue's `consumers`.
    fn check_workers(&self) -> Result<(), RecoveryCause> {
        let has_workers = release::workers_conflict(&self.publication, &self.live.source).is_some();
        if has_workers == self.release.is_some() { Ok(()) } else { Err(RecoveryCause::Start) }
    }

    /// Whether unsigned messages are read and dropped. A signed message is acknowledged through its redelivery, which
    /// can be behind more of them than the signer buffers. They stay queued, and the next session reads them again.
    fn skips_unsigned(&self) -> bool {
        self.release.is_some()
            || self.local_writes.is_withheld()
            || self.rejected_append.as_ref().is_some_and(|it| it.rejections >= SKIP_AFTER_REJECTIONS)
    }

    fn sign(&mut self) {
        let Some(operation) = self.ingest.signer.sign_batch(now_micros()) else { return };
        self.staged = Some(Commit::own(operation.raw().clone()));
        self.signed_at = Instant::now();
        self.start_append();
    }

    fn start_append(&mut self) {
        let Some(commit) = self.staged.clone() else { return };
        let state = Arc::clone(&self.cx.state);
        let live = Arc::clone(&self.live);
        let expected = self.state_seq;
        let is_retry = self.rejected_append.is_some();
        self.append = Some(Box::pin(async move {
            // Purge the state stream's reserved padding as late as possible: producers compete for the freed storage.
            if is_retry {
                state.release_reserve().await;
            }
            state.append_own(&live.descriptor, &state.own_subject(live.log), &commit, expected).await
        }));
    }

    /// Handles the result of an append, and releases the stored operation to subscribers.
    fn appended(&mut self, result: Result<u64, StateError>) -> Result<(), PublishError> {
        // A restarted server that has lost the end of the log refuses the append too.
        if let Err(StateError::Conflict { .. }) = result {
            self.check_server()?;
        }
        self.state_seq = match result {
            Err(error) if self.live.source.is_queue() && is_full(&error) => {
                let rejections =
                    self.rejected_append.as_ref().map_or(1, |previous| previous.rejections.saturating_add(1));
                self.rejected_append = Some(RejectedAppend { error, rejections });
                return Ok(());
            }
            result => result?,
        };
        let has_skipped = self.skips_unsigned();
        (self.staged, self.rejected_append) = (None, None);
        failpoint::hit("operation-stored");
        if let Some(batch) = self.ingest.stored() {
            let bytes = batch.operation.body().content.amount().bytes;
            self.publication.status.count_done(Count { messages: batch.records.len() as u64, bytes });
            self.publication.status.count_operation();
            self.cx.metrics.sign_seconds.observe(self.signed_at.elapsed().as_secs_f64());
            self.cx.traces.signed(&self.live.descriptor, &batch, self.signed_at);
            self.live.release(batch, !self.ingest.signer.is_idle());
            failpoint::hit("operation-released");
        }
        // Restart the session, so that it reads the messages that were skipped while storage was full.
        if has_skipped { Err(RecoveryCause::Start.into()) } else { Ok(()) }
    }

    /// Acknowledges the queue's messages that a subscriber has stored.
    async fn acknowledge(&mut self) -> Result<(), PublishError> {
        let now = self.now();
        let acks = self.ingest.ledger.release(&self.live.committed().borrow(), now);
        for ack in acks {
            // If the ack is lost, a poll notices the unacknowledged message and has it redelivered.
            timeout(SEND_TIMEOUT, self.cx.client.acknowledge(ack)).await.map_err(|_| PublishError::AckTimeout)?;
            failpoint::hit("queue-acknowledged");
        }
        Ok(())
    }

    fn reject(&self, seq: SourceSeq, rejection: &Rejection) {
        self.publication.status.count_unreplicable(&format!("cannot replicate source message {seq}: {rejection}"));
    }

    /// Processes the follower's delivery, and the messages that are buffered after it.
    async fn take_burst(&mut self, first: Option<Delivered>, follower: &mut Follower) -> Result<(), PublishError> {
        let signatures = self.publication.signatures();
        let limit = self.memory.limit();
        let now = self.now();
        let mut next = first;
        let mut taken = 0;
        let mut last = None;
        while let Some(delivered) = next.take() {
            last = Some(delivered.position.seq);
            self.take(delivered, signatures, now).await?;
            taken += 1;
            if taken <= MAX_BURST && self.ingest.signer.has_capacity_within(limit) {
                next = follower.next_update().now_or_never().transpose()?.flatten();
            }
        }
        self.live.set_pending(follower.pending, !self.ingest.signer.is_idle());
        if let Some(last) = last.filter(|_| !self.skips_unsigned()) {
            self.live.set_read_through(last);
        }
        Ok(())
    }

    async fn take(&mut self, delivered: Delivered, signatures: Signatures, now: u64) -> Result<(), PublishError> {
        let Delivered { position, record, stamped, is_signed, lost_before: gone, ack, .. } = delivered;
        if self.local_writes == LocalWrites::Unseen
            && let Ok(Some(record)) = &record
        {
            let withholds = Box::pin(standby_copy::withholds(&self.cx, &self.publication)).await?;
            self.publication.set_withholds_writes(withholds);
            self.local_writes = if withholds {
                LocalWrites::Withheld(record.subject().escape_ascii().to_string())
            } else {
                LocalWrites::Published
            };
        }
        // Earlier logs may have signed more than this one.
        let is_signed_earlier = self.release.as_ref().is_some_and(|release| position.seq <= release.signed);
        if self.skips_unsigned() && position.seq > self.ingest.signer.durable().through.seq && !is_signed_earlier {
            return Ok(());
        }
        let is_new = self.ingest.arrived(position)?;
        if gone > 0 {
            // Check again whether each missing sequence was this publication's, because only then is a gap a loss.
            if self.ingest.needs_attribution(self.now()) {
                let bounds = Box::pin(self.live.source.bounds()).await?;
                self.ingest.attribute(&bounds, self.now());
            }
            self.report_gap(position, gone);
        }
        let source = &self.live.source;
        let is_copied = match &stamped {
            Some(message) => {
                Box::pin(self.copied_headers.is_copied(&self.cx, &self.publication, source, message)).await?
            }
            None => false,
        };
        if let Some(message) = stamped.as_ref().filter(|_| !is_copied) {
            self.publication.foreign_authors.record(headers::get(&message.headers, PUBLIC_KEY).unwrap_or_default());
        }
        let content = match record {
            _ if is_copied => MessageClass::CopiedHeaders,
            Ok(Some(record)) => {
                // A KV value must not be published if a newer one of its key was copied back from a subscriber.
                // `Foreign` is the class of the messages that this node skips without an error.
                let is_superseded = position.seq < self.last_returned
                    && Box::pin(failback::is_superseded(source, record.subject(), self.cx.me)).await?;
                if is_superseded { MessageClass::Foreign } else { MessageClass::Record { record, is_signed } }
            }
            Ok(None) => MessageClass::Foreign,
            Err(error) => MessageClass::Malformed(error),
        };
        if let Some(rejection) = self.ingest.admit(position, content, ack, signatures, now).filter(|_| is_new) {
            self.reject(position.seq, &rejection);
        }
        Ok(())
    }

    /// Reports that `gone` messages left the stream unread before `next`, if they were the publication's.
    fn report_gap(&mut self, next: Position, gone: u64) {
        if let Some(UnsignedLoss { count, is_history }) = self.ingest.gap(next, gone) {
            let absence = if is_history { Absence::History } else { Absence::Loss };
            self.publication.status.count_absent(Lost { unsigned: count, ..Lost::default() }, absence);
        }
    }
}
