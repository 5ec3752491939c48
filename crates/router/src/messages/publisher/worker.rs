//! The task of one publication: recovers the log, signs until something fails, drains, and starts over.

use std::convert::Infallible;
use std::sync::Arc;

use rhio_core::messages::publisher::ingest::losses::LossHistory;
use rhio_core::messages::publisher::ingest::recovery::Recovery;
use rhio_nats::source::{Follower, SourceError};

use super::error::PublishError;
use super::session::Session;
use crate::messages::context::Context;
use crate::messages::publication::Publication;
use crate::runtime::supervisor::{self, BoxedTask, RetryAction, Supervised, Worker, WriteConflicts};

/// Publishes until the publication is stopped.
pub fn run(cx: Arc<Context>, publication: Arc<Publication>) -> BoxedTask {
    let state = State::START;
    let losses = LossHistory::default();
    let conflicts = WriteConflicts::default();
    Box::pin(supervisor::run(MessagePublisher { cx, publication, state, losses, conflicts }))
}

/// The states follow each other in a cycle. An error during recovery leads to a retry.
enum State {
    /// Finding the end of the log. The live log is not served.
    Recovering(Recovery),
    /// Signing what the follower delivers.
    Signing(Box<Session>, Box<Follower>),
    /// Waiting for the append in flight, which decides where the log ends.
    Draining(Box<Session>, PublishError),
}

impl State {
    const START: Self = Self::Recovering(Recovery::Start);
}

struct MessagePublisher {
    cx: Arc<Context>,
    publication: Arc<Publication>,
    state: State,
    losses: LossHistory,
    conflicts: WriteConflicts,
}

impl Worker for MessagePublisher {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<Infallible, PublishError> {
        loop {
            let state = std::mem::replace(&mut self.state, State::START);
            self.state = match state {
                State::Recovering(cause) => {
                    let (session, follower) = Session::open(&self.cx, &self.publication, cause, self.losses).await?;
                    State::Signing(Box::new(session), Box::new(follower))
                }
                State::Signing(mut session, follower) => {
                    let Err(error) = session.run(*follower).await;
                    State::Draining(session, error)
                }
                State::Draining(session, error) => {
                    self.losses = session.drain().await;
                    if let PublishError::Recover(cause) = error {
                        self.state = State::Recovering(cause);
                    }
                    return Err(error);
                }
            };
        }
    }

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
