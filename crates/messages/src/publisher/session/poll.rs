//! The periodic work of the session that signs a source stream: polls the stream's bounds, reports messages that left
//! it unsigned, and prunes the log.
//!
//! For a queue it also maintains rhio's consumer, and checks the stranded messages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_core::id::SourceSeq;
use rhio_core::jetstream::source::ConsumerCounts;
use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::losses::Lost;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::publisher::ingest::recovery::check_bounds;
use rhio_messages_proto::queue::drained::Drained;
use rhio_nats::source::{Follower, QueueConsumer};
use rhio_nats::state::StateStore;
use rhio_replication::runtime::clock::{now_millis, now_nanos};
use rhio_replication::runtime::poll_timer::PollTimer;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::time::Instant;
use tracing::debug;

use super::{Session, standby_copy};
use crate::publication::live_log::LiveLog;
use crate::publisher::error::PublishError;
use crate::publisher::pruning::prune_log;
use crate::publisher::queue::{self, StrandedCheck};

const PRUNE_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum age at which an outgrown log is replaced, because a new log interrupts its subscribers.
const MIN_LOG_AGE: Duration = Duration::from_secs(600);
/// The maximum number of stranded messages that one poll checks for deletion.
const MAX_STRANDED_READS: usize = 64;

impl Session {
    /// Starts a poll. It returns the stream's bounds, and a queue's consumer counters and stranded messages.
    /// `redeliver` is set if the last poll found that deliveries or their acks were lost.
    pub(super) fn poll(
        &mut self,
        consumer: Option<QueueConsumer>,
        redeliver: bool,
        timer: &PollTimer,
    ) -> BoxFuture<'static, Result<(SourceBounds, ConsumerCounts, StrandedCheck), PublishError>> {
        let live = Arc::clone(&self.live);
        let state = Arc::clone(&self.cx.state);
        let now = self.now();
        live.evict_stale();
        // Deliveries that are neither replicated nor acknowledged count against `max_ack_pending` until abandoned.
        let passed = self.ingest.ledger.take_passed(now);
        let interval = failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(PRUNE_INTERVAL, Duration::from_secs);
        // The reserve is padding in the state stream, which is purged when storage is full so that a queue can drain.
        // `rejected_append` is set while storage is too full for the log's next operation.
        let refills = live.source.is_queue() && self.rejected_append.is_none() && self.ingest.signer.is_idle();
        let prunes = self.rejected_append.is_some() || self.pruned_at.elapsed() >= timer.maintenance_interval(interval);
        if prunes {
            self.pruned_at = Instant::now();
        }
        let checkpoint = if prunes || self.ingest.is_checkpoint_stale() { self.ingest.take_checkpoint() } else { None };
        let drained = self.ingest.ledger.drained(self.ingest.signer.durable().through.time);
        let stranded = self.ingest.ledger.stranded(&live.committed().borrow()).take(MAX_STRANDED_READS).collect();
        let waits_in_closed_log = self.ingest.ledger.waits_in_closed_log(live.descriptor.epoch);
        let cx = Arc::clone(&self.cx);
        let publication = Arc::clone(&self.publication);
        let release = self.release.clone();
        let is_withheld = self.local_writes.is_withheld();
        Box::pin(async move {
            // The next session reads the withheld messages again.
            if is_withheld && !Box::pin(standby_copy::withholds(&cx, &publication)).await? {
                return Err(RecoveryCause::Start.into());
            }
            // A work queue is being handed over to local workers. The session restarts once no signed job is left.
            if let Some(release) = release
                && !Box::pin(release.is_waiting(&state, &publication, &live.source)).await?
            {
                return Err(RecoveryCause::Start.into());
            }
            if let Some((consumer, passed)) = consumer.as_ref().zip(passed) {
                consumer.abandon(passed).await?;
            }
            if let Some(consumer) = consumer.as_ref().filter(|_| redeliver) {
                consumer.redeliver().await?;
            }
            // Read the log's end before the stream's bounds, or a message signed in between would look lost.
            let tail = live.progress().borrow().tail;
            let bounds = live.source.bounds().await?;
            if let Some(subjects) = live.source.polled_subjects() {
                publication.update_subjects(&subjects);
            }
            let counts = match consumer {
                Some(consumer) => consumer.counts().await?.ok_or(RecoveryCause::ConsumerModified)?,
                None => ConsumerCounts::default(),
            };
            check_bounds(&bounds, live.source.created(), tail)?;
            if prunes {
                prune(&state, &live, &bounds, tail, &drained).await?;
            }
            if refills {
                state.refill_reserve().await;
            }
            // The checkpoint says how far losses have been counted. Without it the next process only reports more
            // possible losses, so a full state stream must not stop signing.
            if let Some(checkpoint) = checkpoint
                && let Err(error) = state.put_loss_checkpoint(live.log, checkpoint).await
            {
                debug!(%error, "failed to store the scan position");
            }
            Ok((bounds, counts, StrandedCheck::run(&cx, &publication, &live, stranded, waits_in_closed_log).await?))
        })
    }

    /// Whether polls may become rarer while their result stays the same.
    pub(super) fn may_back_off(&self, bounds: &SourceBounds, counts: ConsumerCounts) -> bool {
        // Unless every missing sequence proves a loss (`counts_head_gap`), losses are estimated. A message that comes
        // and goes between two polls then counts as possibly lost.
        let is_estimating = bounds.may_lose && !self.ingest.counts_head_gap(bounds);
        self.ingest.signer.is_idle()
            && counts.ack_pending == 0
            && !self.is_stalled
            && self.release.is_none()
            && !self.local_writes.is_withheld()
            && !(is_estimating && self.live.source.info().has_short_retention())
    }

    /// Reports the losses and the stall that a poll reveals. `unsigned` counts messages that may have left unsigned.
    pub(super) fn polled(&mut self, follower: &mut Follower, bounds: &SourceBounds) {
        // Pending messages that have left the stream will not be delivered, so none is unread or being signed.
        if bounds.first > bounds.last && self.ingest.signer.is_idle() {
            self.live.set_pending(0, false);
        }
        let has_backlog = self.live.progress().borrow().pending != Some(0);
        let unsigned = self.ingest.polled(bounds, has_backlog, now_nanos());
        self.publication.status.count_possibly_lost(Lost { unsigned, ..Lost::default() });
        if self.ingest.counts_head_gap(bounds) {
            self.report_gap(Position { seq: bounds.first, time: 0 }, follower.lost_before(bounds.first));
        }
        let now = self.now();
        let stranded =
            self.ingest.ledger.poll_stranded(&self.live.committed().borrow(), now).map(queue::diagnose_stranded);
        let full = self.rejected_append.as_ref().map(|rejected_append| Diagnostic::from(&rejected_append.error));
        let stall =
            full.or(self.ingest.ledger.stall(now).map(queue::diagnose)).or(stranded).or(self.local_writes.diagnose());
        let was_stalled = std::mem::replace(&mut self.is_stalled, stall.is_some());
        match stall {
            Some(stall) => self.publication.status.set_waiting(stall),
            None if was_stalled => self.publication.status.set_active(),
            None => {}
        }
    }
}

/// Drops the operations whose messages have left the stream, and replaces a log that lists many times more messages
/// than the stream holds. `drained` says how far a queue's messages have been acknowledged.
async fn prune(
    state: &StateStore,
    live: &LiveLog,
    bounds: &SourceBounds,
    tail: Tail,
    drained: &Drained,
) -> Result<(), PublishError> {
    let (Some(head), subject) = (tail.head, state.own_subject(live.log)) else { return Ok(()) };
    let mut first = bounds.first;
    if live.source.is_queue() {
        queue::store_drained(state, &live.descriptor, drained).await;
        first = first.min(SourceSeq(drained.seq));
    }
    prune_log(state, &subject, first, head.seq).await?;
    // Where newer messages replace older ones, the first may stay forever and block pruning.
    let age = Duration::from_millis(now_millis().saturating_sub(live.descriptor.epoch));
    let min_age = failpoint::setting("RHIO_TEST_CERTAIN_SECONDS").map_or(MIN_LOG_AGE, Duration::from_secs);
    if age >= min_age && state.is_outgrown(&subject, tail.total.items, bounds.messages).await? {
        return Err(RecoveryCause::LogOutgrown.into());
    }
    Ok(())
}
