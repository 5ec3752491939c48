//! Checkpoints replication, and then updates the counters, metrics and receipts (signed statements of what is stored).
//!
//! Once the destination stream has acknowledged all records of an operation, the operation is committed to the state
//! stream. Only then does the provider get an ack of the new head.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use rhio_core::id::OpSeq;
use rhio_core::log::commit::Commit;
use rhio_core::log::operation::Head;
use rhio_nats::state::StateError;
use rhio_replication::status::Count;
use tokio::time::Instant;

use super::{Committing, Session, end_of};
use crate::subscriber::error::ApplyError;

/// The minimum interval between two small commits. Consumers do not wait for a commit, and one per message would cost
/// the local server as much as the messages do.
const COMMIT_LINGER: Duration = Duration::from_millis(10);

impl Session<'_> {
    /// Starts a commit if one is due, and handles the next reply of the state stream or the destination. Returns the head to
    /// acknowledge to the provider. Cancel-safe.
    pub(super) async fn advance(&mut self, committing: &mut Committing) -> Result<Option<Head>, ApplyError> {
        let linger_until = self.linger_until();
        if committing.is_none()
            && linger_until.is_none()
            && let Some(commit) = self.applier.commit()
        {
            *committing = Some(self.append(commit));
            self.commit_started_at = Instant::now();
        }
        tokio::select! {
            biased;
            Some(stored) = OptionFuture::from(committing.as_mut()) => {
                *committing = None;
                let stored = stored.map_err(ApplyError::from);
                self.is_commit_refused = stored.as_ref().is_err_and(ApplyError::is_checkpoint_refused);
                self.state_seq = stored?;
                failpoint::hit("commit-stored");
                Ok(self.committed())
            }
            next_ack = self.writer.next_ack() => {
                next_ack?;
                self.collect_stored();
                // Many acks arrive together.
                while self.writer.state().unacknowledged() > 0 && self.writer.next_ack().now_or_never().transpose()?.is_some() {
                    self.collect_stored();
                }
                Ok(None)
            }
            Some(()) = OptionFuture::from(linger_until.map(tokio::time::sleep_until)) => Ok(None),
        }
    }

    /// Until when the next commit waits for more operations, if it does. It waits only while few are uncommitted
    /// (`is_light`), and never if a source queue needs it or recovery might not find the writes (`commits_eagerly`).
    fn linger_until(&self) -> Option<Instant> {
        let may_wait = !self.applier.is_idle() && self.applier.is_light() && !self.writer.commits_eagerly();
        Some(self.commit_started_at + COMMIT_LINGER).filter(|until| may_wait && *until > Instant::now())
    }

    fn append(&self, commit: Commit) -> BoxFuture<'static, Result<u64, StateError>> {
        let state = Arc::clone(&self.cx.state);
        let subject = self.subject.clone();
        let expected = self.state_seq;
        let replica = Arc::clone(&self.replica);
        // A queue removes consumed messages, so its commit lists the stored source sequences, for the receipts.
        let summary = self.writer.sink().capabilities().is_queue.then(|| self.tracker.summary(commit.operations.len()));
        Box::pin(
            async move { state.append_copy(&replica.descriptor, &subject, &commit, summary.as_ref(), expected).await },
        )
    }

    /// Handles a stored commit. Returns the head to acknowledge to the provider. `gone` counts the messages that the
    /// log includes but that were lost before replication.
    pub(super) fn committed(&mut self) -> Option<Head> {
        let before = self.applier.durable();
        let lost = self.applier.lost();
        let possible_losses = self.applier.possible_losses();
        let head = self.applier.committed()?;
        let after = self.applier.durable();
        if let Some(delta) = self.tracker.committed(&after) {
            self.subscription.journal.committed(&self.subject, delta);
        }
        // The acks and write-ahead entries that were kept for recovery are dropped, now that a checkpoint covers them.
        self.writer.retry.committed(&self.replica.descriptor, after.through);
        if let Some(exclusive) = self.writer.exclusive() {
            exclusive.committed(after.through.seq);
        }
        self.replica.advance(end_of(&after));
        let gone = after.gone - before.gone;
        let messages = (after.total.items - before.total.items).saturating_sub(gone);
        let paused = std::mem::replace(&mut self.committed_at, Instant::now()).elapsed();
        // If the destination's sequence (`local`) grew by more than these messages, others wrote to the stream. That
        // can hide a restore from a backup, so `pause` makes the next poll check the message at the earlier checkpoint.
        if before.local.0 > 0 && after.local.0 - before.local.0 > messages {
            self.pause = self.pause.max(Some((paused, before.local)));
        }
        let bytes = after.total.bytes - before.total.bytes;
        self.subscription.status.count_done(Count { messages, bytes });
        self.subscription.status.count_absent(self.applier.lost().since(lost), self.absence.of(before.next()));
        self.subscription.status.count_possibly_lost(self.applier.possible_losses().since(possible_losses));
        self.report_end();
        self.subscription.status.set_active();
        self.record_latency(head.seq);
        Some(head)
    }

    /// Reports how far the log is durably applied.
    pub(super) fn report_end(&self) {
        self.subscription.report_end(self.log, end_of(&self.applier.durable()));
    }

    /// Observes the latency of the batches up to this operation, which are committed.
    fn record_latency(&mut self, through: OpSeq) {
        let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
        while let Some(batch) = self.pending.pop_front_if(|batch| batch.seq <= through) {
            let metrics = &self.cx.metrics;
            metrics.apply_seconds.observe(batch.arrived.elapsed().as_secs_f64());
            // Another cluster's clock may be ahead of ours.
            let age = Duration::from_nanos(now.saturating_sub(batch.oldest));
            metrics.replication_seconds.observe(age.as_secs_f64());
            if let Some(traced) = batch.traced {
                self.cx.traces.applied(*traced, self.commit_started_at);
            }
        }
    }
}
