//! The task of one stream publication. Each attempt finds the end of the publication's signed log, and signs the source
//! stream's messages into it until something fails. The supervisor then retries, as `classify_error` decides.

use std::sync::Arc;

use rhio_messages_proto::publisher::ingest::losses::LossHistory;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_nats::source::SourceError;
use rhio_replication::runtime::supervisor::{self, BoxedTask, RetryAction, Supervised, Worker, WriteConflicts};

use super::error::PublishError;
use super::session::Session;
use crate::{Context, Publication};

pub fn run(cx: Arc<Context>, publication: Arc<Publication>) -> BoxedTask {
    let losses = LossHistory::default();
    let conflicts = WriteConflicts::default();
    Box::pin(supervisor::run(MessagePublisher { cx, publication, reason: RecoveryCause::Start, losses, conflicts }))
}

struct MessagePublisher {
    cx: Arc<Context>,
    publication: Arc<Publication>,
    /// Why the next attempt has to find the end of the log.
    reason: RecoveryCause,
    /// The losses counted so far, because the next attempt may read the same gaps again.
    losses: LossHistory,
    /// Retries a single failed compare-and-set on the log. A second soon after shows that another process writes it.
    conflicts: WriteConflicts,
}

impl Drop for MessagePublisher {
    fn drop(&mut self) {
        self.cx.consumers.forget_stream(&self.publication.stream);
    }
}

impl Worker for MessagePublisher {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<!, PublishError> {
        let reason = std::mem::replace(&mut self.reason, RecoveryCause::Start);
        let (session, follower) = Box::pin(Session::open(&self.cx, &self.publication, reason, self.losses)).await?;
        let mut session = Box::new(session);
        let Err(error) = session.run(follower).await;
        // The append in flight decides where the log ends.
        self.losses = session.drain().await;
        if let PublishError::Recover(reason) = error {
            self.reason = reason;
        }
        Err(error)
    }

    /// Runs between attempts, and stops serving the open log until the next attempt has found its end.
    fn suspend(&self) {
        self.publication.suspend();
    }

    fn classify_error(&mut self, failure: &PublishError) -> RetryAction {
        match failure {
            PublishError::Recover(_) => RetryAction::Immediately,
            // A server restart causes this once; it is reported only if it persists.
            PublishError::Source(SourceError::Interrupted(_)) => RetryAction::Transient(failure.into()),
            PublishError::OtherWriter => self.conflicts.classify_error(failure.into()),
            PublishError::Source(_)
            | PublishError::State(_)
            | PublishError::AckTimeout
            | PublishError::ConsumersOnQueue(_) => RetryAction::Backoff(failure.into()),
        }
    }
}
