//! Has objects brought here, and deletes done, as many at once as may be.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rhio_blobs::bucket::BucketError;
use rhio_core::catalog::followed::CatalogCopy;
use rhio_core::catalog::landing::{Outcome, Refusal, SMALL, Task};
use rhio_core::fan_out::LARGE_CONTENT;
use rhio_core::object::ObjectKey;
use rhio_core::spread::WantedContent;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::arrival_events;
use super::error::SubscribeError;
use super::session::{Finished, Session};
use crate::objects::writer::error::WriteError;
use crate::objects::writer::fetcher::Fetcher;
use crate::objects::writer::multipart_checkpoint;
use crate::objects::writer::put::Landed;
use crate::runtime::clock::now_millis;
use crate::status::Count;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

impl Session<'_> {
    /// Lets as much be done at once as may be.
    pub(super) fn fill(&mut self) {
        while self.in_flight.len() < self.depth.most() {
            let Some(task) = self.held.plan.next(now_millis()) else { return };
            let key = task.key();
            let nested = matches!(task, Task::Land { .. }) && self.held.plan.is_nested(key);
            // Whether one is in the other's way, the bucket can tell only when the first is there.
            if nested && self.in_flight.keys().any(|other| other.is_below(key) || key.is_below(other)) {
                self.held.plan.put_off(key, task.entry(), now_millis());
                continue;
            }
            let stop = CancellationToken::new();
            let Some(log) = self.held.copy().map(CatalogCopy::log) else { return };
            let spared = self.spared(&task);
            let wanted = WantedContent { log, entry: task.entry(), is_rare: false, spares_author: spared.is_some() };
            let (cx, subscription) = (Arc::clone(self.cx), Arc::clone(self.subscription));
            let (refused, is_asked) = (self.foresee(&task), AtomicBool::new(false));
            let landing = Fetcher { cx, subscription, wanted, refused, is_asked, stop: stop.clone() };
            let here = match &task {
                Task::Land { put, .. } => self.held.plan.find(&put.hash).cloned(),
                Task::Remove { .. } => None,
            };
            self.in_flight.insert(task.key().clone(), (task.entry(), stop));
            self.running.spawn(async move {
                // Before it takes any memory. What is here already is copied.
                if let Some((size, until)) = spared
                    && here.is_none()
                {
                    let waiting = landing.subscription.sources.defer(wanted, size, until);
                    landing.stop.run_until_cancelled(waiting).await;
                }
                let outcome = match work(&landing, &task, here, nested).await {
                    // Nothing comes back to an upload that nobody wants any more.
                    Err(_) if landing.stop.is_cancelled() => {
                        let bucket = &*landing.subscription.bucket;
                        multipart_checkpoint::abort(&landing.cx, bucket, task.key())
                            .await
                            .and(Err(WriteError::Superseded))
                    }
                    outcome => outcome,
                };
                Finished { task, outcome, is_asked: landing.is_asked.into_inner() }
            });
        }
    }

    /// The size of an object that is to come from other readers, and until when. Of large ones the author decides that itself.
    fn spared(&self, task: &Task) -> Option<(u64, u64)> {
        let Task::Land { put, .. } = task else { return None };
        let until = self.subscription.sources.spares_until(task.entry(), self.held.plan.received())?;
        (1..LARGE_CONTENT).contains(&put.size).then_some((put.size, until))
    }

    /// Why there is no point in fetching an object: the bucket has refused it before this session, or had no room for a
    /// smaller one. Whether it still does, the plan has found out with one of them.
    fn foresee(&self, task: &Task) -> Option<Diagnostic> {
        let Task::Land { key, put, .. } = task else { return None };
        let (plan, subscription) = (&self.held.plan, self.subscription);
        if plan.failures(key) == 0
            && let Some(diagnostic) = subscription.failures.get(key.as_str())
            && matches!(refusal(diagnostic.cause()), Some(Refusal::Forbidden | Refusal::Retained))
        {
            return Some(diagnostic);
        }
        let words = subscription.room.lacks(put.size).filter(|_| !plan.is_trial(key))?;
        Some(Diagnostic::new(ErrorCode::BucketFull, format!("failed to replicate '{key}': {words}; retrying")))
    }

    /// Takes note of what came of it.
    pub(super) async fn finished(&mut self, finished: Finished) -> Result<(), SubscribeError> {
        let Finished { task, outcome, is_asked } = finished;
        let (key, entry) = (task.key(), task.entry());
        self.in_flight.remove(key);
        match outcome {
            Ok(outcome) => {
                // What is known of its key may be about what the author has said since.
                if self.held.plan.is_current(key, entry) {
                    self.tell(&task, outcome);
                }
                // What was here already has not come a long way.
                if is_asked && matches!(&task, Task::Land { put, .. } if put.size <= SMALL) {
                    self.depth.landed(self.provider.connection.round_trip(), self.begun.elapsed());
                }
                self.held.settle(&task, outcome, now_millis());
                self.moved = Instant::now();
            }
            Err(WriteError::State(error)) => return Err(error.into()),
            Err(error) if error.is_connection() => return Err(SubscribeError::Land(error)),
            // What a server says about one object may be about all of them: then there is no point in going on.
            Err(WriteError::Bucket(error)) if error.is_general() && self.subscription.bucket.check().await.is_err() => {
                return Err(error.into());
            }
            Err(error) if error.is_crowded() => {
                debug!(
                    parent: self.subscription.status.span(),
                    %key,
                    "author is at its fan-out limit; waiting for a replica to have the object"
                );
                self.held.plan.put_off(key, entry, now_millis());
            }
            Err(error) => {
                self.tell_failure(&task, &error);
                if let (Task::Land { put, .. }, WriteError::Bucket(BucketError::Full { .. })) = (&task, &error) {
                    self.subscription.room.was_lacking(put.size, error.to_string());
                }
                match refusal((&error).into()).filter(|_| matches!(task, Task::Land { .. })) {
                    Some(why) => self.held.plan.refuse(key, entry, why, now_millis()),
                    None => self.held.plan.fail(key, entry, now_millis()),
                }
            }
        }
        self.show_lag();
        Ok(())
    }

    fn tell(&self, task: &Task, outcome: Outcome) {
        let key = task.key();
        if outcome == Outcome::Kept && matches!(task, Task::Land { .. }) {
            let words = format!(
                "cannot replicate '{key}': the destination bucket has an object with this key that was not \
                 replicated from this author"
            );
            self.subscription.lacks(key, &Diagnostic::new(ErrorCode::KeyTaken, words));
        } else {
            self.subscription.failures.clear(key.as_str());
            let bytes = match task {
                Task::Land { put, .. } if outcome == Outcome::Done => put.size,
                _ => 0,
            };
            self.subscription.status.progress(Count { messages: 1, bytes });
        }
    }

    fn tell_failure(&self, task: &Task, error: &WriteError) {
        let key = task.key();
        if let WriteError::Refused(diagnostic) = error {
            self.subscription.lacks(key, diagnostic);
        } else if error.is_violation() {
            // Who sent it was named there.
            let diagnostic = Diagnostic::from(error).with_message(format!("rejected the content of '{key}': {error}"));
            self.subscription.failures.meet(key.as_str(), &diagnostic);
        } else if matches!(error, WriteError::Superseded | WriteError::Again(_))
            || (error.is_unavailable() && self.held.plan.failures(key) == 0)
        {
            // An object that is overwritten while it is fetched: its next version is about to be told of.
            debug!(parent: self.subscription.status.span(), %key, %error, "object not replicated yet");
        } else {
            let action = match task {
                Task::Land { .. } => "replicate",
                Task::Remove { .. } => "replicate the deletion of",
            };
            let words = format!("failed to {action} '{key}': {error}; retrying");
            self.subscription.lacks(key, &Diagnostic::from(error).with_message(words));
        }
    }
}

/// Whether a bucket that refuses an object so may take it later, and refuses others as well.
fn refusal(cause: ErrorCode) -> Option<Refusal> {
    match cause {
        ErrorCode::BucketFull => Some(Refusal::Full),
        ErrorCode::S3Permission | ErrorCode::S3Refuses => Some(Refusal::Forbidden),
        ErrorCode::ObjectRetained => Some(Refusal::Retained),
        _ => None,
    }
}

/// `nested`: there may be an object above or below its key.
async fn work(landing: &Fetcher, task: &Task, here: Option<ObjectKey>, nested: bool) -> Result<Outcome, WriteError> {
    let (put, before) = match task {
        Task::Remove { key, .. } => {
            landing.remove(key).await?;
            return Ok(Outcome::Done);
        }
        Task::Land { put, before, .. } => (put, *before),
    };
    if nested {
        landing.subscription.bucket.check_nested(&put.key).await?;
    }
    match landing.land(put, before, here).await? {
        Landed::Conflict => Ok(Outcome::Kept),
        Landed::Still => Ok(Outcome::Done),
        Landed::Here(etag) => {
            let (local, proven) = (&landing.subscription.bucket, &landing.subscription.proven);
            // Of smaller ones the bucket tells whether an app has written over them.
            if put.size > local.limits().held {
                proven.note(&put.key, &etag, &put.hash);
            }
            if let Some(publication) = landing.cx.registry.publication(local.name()) {
                publication.inventory_mut().exclude(&put.key, &etag.0);
            }
            arrival_events::landed(landing, put).await?;
            failpoint::hit("arrival-told");
            Ok(Outcome::Done)
        }
    }
}
