//! Follows an author's catalog: receives its operations, lets objects land, and notes what is settled.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_blobs::bucket::{BucketError, Page};
use rhio_core::catalog::CatalogEntry;
use rhio_core::catalog::depth::Depth;
use rhio_core::catalog::followed::{Append, CatalogCopies, Outlook};
use rhio_core::catalog::landing::{Outcome, Task};
use rhio_core::charter::Offer;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_core::seal::Tail;
use rhio_core::wire::{Batch, CloseCode, Frame, LogState};
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::checkpoint::{Copied, FollowedBucket, show, show_copy};
use super::error::{STALL, SubscribeError};
use super::missing::Awaited;
use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::objects::subscription::queries::Query;
use crate::objects::subscription::resync::Comparison;
use crate::objects::writer::error::WriteError;
use crate::replication::client::{self, Compared};
use crate::replication::log_watch::LogWatch;
use crate::replication::source_selection::Provider;
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::IdleTimeout;
use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::{Count, Lag, Rejection};

use rhio_nats::state::{Note, StateError};

/// How often progress is looked at.
const TICK: Duration = Duration::from_millis(500);
/// How long the author may be without a log before that is a state worth a word.
const PATIENCE: Duration = Duration::from_secs(3);
/// How often a lag is logged.
const LAG_LOG: Duration = Duration::from_secs(30);

pub(crate) type Storing = Option<Pin<Box<dyn Future<Output = Result<u64, StateError>> + Send>>>;
pub(crate) type Noting = Option<Pin<Box<dyn Future<Output = Result<Note, StateError>> + Send>>>;

/// Something that was done with an object, or tried.
pub(crate) struct Finished {
    pub(crate) task: Task,
    pub(crate) outcome: Result<Outcome, WriteError>,
    /// Content was asked for.
    pub(crate) is_asked: bool,
}

pub(crate) struct Session<'a> {
    pub(crate) cx: &'a Arc<Context>,
    pub(crate) subscription: &'a Arc<BucketSubscription>,
    /// Who tells what there is.
    pub(crate) provider: &'a Provider,
    pub(crate) held: FollowedBucket,
    /// Tells the author what is stored here.
    pub(crate) writer: Option<FrameWriter>,
    pub(crate) in_flight: HashMap<ObjectKey, (u64, CancellationToken)>,
    pub(crate) running: JoinSet<Finished>,
    /// How many may be in flight.
    pub(crate) depth: Depth,
    pub(crate) begun: Instant,
    pub(crate) moved: Instant,
    /// With a provider that has more of the catalog.
    pub(crate) patience: IdleTimeout,
    pub(crate) lagged: Instant,
    pub(crate) awaited: Awaited,
    /// Where its logs end was compared with what is here.
    pub(crate) compared: Compared,
}

impl Session<'_> {
    pub(crate) async fn run(
        &mut self,
        watch: &mut LogWatch,
        questions: &mut mpsc::Receiver<Query>,
        storing: &mut Storing,
        noting: &mut Noting,
    ) -> Result<Infallible, SubscribeError> {
        // The author's log, once it is known which one it is.
        let mut pulled: Option<FrameReader> = None;
        let mut comparing: Option<Comparison> = None;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.fill();
            if storing.is_none() {
                *storing = self.store();
            }
            if noting.is_none() {
                *noting = self.note();
            }
            tokio::select! {
                biased;
                Some(stored) = OptionFuture::from(storing.as_mut()) => {
                    *storing = None;
                    let seq = stored?;
                    failpoint::hit("catalog-copied");
                    self.stored(seq).await?;
                }
                Some(noted) = OptionFuture::from(noting.as_mut()) => {
                    *noting = None;
                    self.held.noted(noted?);
                    failpoint::hit("landing-noted");
                    self.forget_older().await?;
                }
                Some(finished) = self.running.join_next() => {
                    if let Ok(finished) = finished {
                        self.finished(finished).await?;
                    }
                }
                () = self.subscription.resync.asked(), if comparing.is_none() => {
                    let (resync, bucket) = (&self.subscription.resync, &self.subscription.bucket);
                    comparing = Comparison::begin(resync, bucket, &mut self.held.plan);
                }
                Some(page) = OptionFuture::from(comparing.as_mut().map(Comparison::next)) => {
                    if let Some(comparison) = &mut comparing && self.compare(comparison, page) {
                        comparing = None;
                    }
                }
                () = self.subscription.confirmed.notified() => {
                    if let Some(held) = self.held.plan.deletes_held() {
                        info!(
                            parent: self.subscription.status.span(),
                            code = "deletes_confirmed",
                            objects = held.count,
                            "mass delete confirmed; deleting the objects"
                        );
                        self.held.plan.confirm_deletes();
                        self.subscription.status.active();
                    }
                }
                Some(question) = questions.recv() => question.answer(&self.held.plan),
                _ = tick.tick() => {
                    self.check()?;
                    self.forget_older().await?;
                }
                logs = watch.next() => {
                    self.subscription.sources.refer(watch.referred());
                    if self.hear(logs?).await? && pulled.is_none() {
                        pulled = Some(self.pull().await?);
                    }
                }
                Some(frame) = OptionFuture::from(pulled.as_mut().map(FrameReader::next)),
                    if !self.held.is_full() => match frame?
                {
                    Some(Frame::Batch(batch)) => self.receive(batch)?,
                    Some(_) => return Err(StreamError::Unexpected.into()),
                    None => return Err(StreamError::Closed(CloseCode::Done).into()),
                },
            }
        }
    }

    /// Takes a page of the local bucket's listing. Returns whether that was all.
    fn compare(&mut self, comparison: &mut Comparison, page: Result<Page, BucketError>) -> bool {
        match comparison.take(page, &self.subscription.resync, &mut self.held.plan) {
            Ok(None) => false,
            Ok(Some(missing)) => {
                info!(
                    parent: self.subscription.status.span(),
                    code = "resync_compared",
                    missing,
                    "resync has listed the destination bucket; fetching any missing objects"
                );
                self.subscription.missed.store(now_millis(), Ordering::Relaxed);
                self.held.has_changed();
                self.show_lag();
                true
            }
            Err(error) => {
                let words = format!("failed to list the destination bucket for resync: {error}; retrying");
                self.subscription.status.diagnostic(&Diagnostic::from(&error).with_message(words));
                false
            }
        }
    }

    /// The provider says how far the log is; the first time also which one it is. Returns whether there is anything to ask
    /// it for.
    async fn hear(&mut self, logs: Vec<LogState>) -> Result<bool, SubscribeError> {
        let violation = |what: &str| SubscribeError::Violation(Rejection::Protocol, what.to_owned());
        let (state, is_holder) = (logs.into_iter().next(), self.provider.is_replica());
        if let Some(state) = &state {
            let descriptor = &state.descriptor;
            if descriptor.author != self.subscription.author
                || descriptor.bucket_name() != Some(self.subscription.remote.as_str())
            {
                return Err(violation("a log that was not requested"));
            }
            if self.held.listed().is_none() {
                self.subscription.status.active();
            }
            let told = (&self.subscription.held, std::slice::from_ref(state));
            client::compare(&self.cx.replication, &self.subscription.status, self.provider, told, &mut self.compared)
                .await;
            if is_holder {
                // Of a catalog that it has less of than we do it has objects all the same.
                self.subscription.sources.join(self.provider.peer, &self.provider.connection, state);
            }
        }
        let copies = Copied::new(self.cx, self.subscription);
        let heard = self.held.hear(&copies, state, is_holder).await?;
        match heard {
            Outlook::Anew => return Err(StreamError::Closed(CloseCode::Unavailable).into()),
            Outlook::Older => return Err(violation("an outdated catalog epoch")),
            Outlook::Nothing | Outlook::More => {}
        }
        if let Some(copy) = self.held.copy()
            && self.subscription.held.find(copy.log()).is_none()
        {
            debug!(parent: self.subscription.status.span(), log = %copy.log().short(), "following a new catalog epoch");
            show_copy(&copies, copy);
        }
        self.show_lag();
        Ok(heard == Outlook::More)
    }

    /// Asks for what the copy lacks.
    async fn pull(&mut self) -> Result<FrameReader, SubscribeError> {
        let Some(copy) = self.held.copy() else { return Err(StreamError::Unexpected.into()) };
        let (pull, head) = (copy.pull(), copy.chain.head());
        let (writer, reader) = client::pull::<SubscribeError>(&self.provider.connection, pull, head).await?;
        self.writer = Some(writer);
        Ok(reader)
    }

    fn receive(&mut self, batch: Batch) -> Result<(), SubscribeError> {
        let operation = Operation::verify(batch.operation)?;
        if !batch.slots.is_empty() {
            return Err(SubscribeError::Violation(Rejection::Protocol, "messages in a bucket catalog".to_owned()));
        }
        let came = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        self.held.receive(operation)?;
        self.subscription.status.verified(came);
        self.moved = Instant::now();
        Ok(())
    }

    /// The copy has what was being stored.
    async fn stored(&mut self, seq: u64) -> Result<(), SubscribeError> {
        let stored = self.held.stored(seq, now_millis());
        stored.iter().for_each(|operation| self.subscription.hear(operation.entries()));
        if stored.iter().any(|operation| operation.entries().contains(&CatalogEntry::Complete)) {
            self.subscription.prune_obstacles(&self.held.plan);
        }
        let held = self.held.copy().and_then(|copy| self.subscription.held.find(copy.log()));
        if let (Some(held), Some(last)) = (held, stored.last()) {
            held.advance(Tail::after(last));
        }
        for (key, (entry, stop)) in &self.in_flight {
            if !self.held.plan.is_current(key, *entry) {
                stop.cancel();
            }
        }
        self.show_lag();
        if let (Some(writer), Some(last)) = (&mut self.writer, stored.last()) {
            client::acknowledge::<SubscribeError>(writer, last.head()).await?;
        }
        Ok(())
    }

    /// Appends what waits to the copy.
    fn store(&mut self) -> Storing {
        let Append { log, commit, expected } = self.held.store()?;
        let (state, subject) = (Arc::clone(&self.cx.state), Copied::new(self.cx, self.subscription).subject(log));
        let descriptor = self.held.copy()?.descriptor.clone();
        Some(Box::pin(async move { state.append_copy(&descriptor, &subject, &commit, expected).await }))
    }

    /// Notes which entries are settled.
    fn note(&mut self) -> Noting {
        let (mut note, payload) = self.held.note()?;
        let state = Arc::clone(&self.cx.state);
        Some(Box::pin(async move { state.write_note(&mut note, payload).await.map(|()| note) }))
    }

    /// Drops older epochs that are of no use any more; not the one that others go by.
    async fn forget_older(&mut self) -> Result<(), SubscribeError> {
        let author = self.subscription.author;
        let charter = self.cx.replication.grants.get(author, Offer::Bucket(self.subscription.remote.clone()).name());
        let is_needed =
            |of: &LogDescriptor| charter.as_ref().is_some_and(|c| c.said().terms(author, of.id()).is_some());
        for descriptor in self.held.give_up(is_needed) {
            let (log, copies) = (descriptor.id(), Copied::new(self.cx, self.subscription));
            let (note, _) = copies.settled(log).await?;
            self.subscription.held.drop(log);
            self.cx.state.forget(&descriptor, &copies.subject(log), Some(&note)).await?;
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), SubscribeError> {
        if self.provider.is_replica() && self.subscription.sources.has_lied(&self.provider.peer) {
            let words = "object content that does not match the author's signed hash".to_owned();
            return Err(SubscribeError::Violation(Rejection::Digest, words));
        }
        let held = self.held.plan.deletes_held();
        self.subscription.holds.store(held.is_some(), Ordering::Relaxed);
        if let Some(held) = held {
            let words = format!(
                "the author deleted {} of {} objects at once; these deletes are on hold until you confirm them with: \
                 nats request rhio.deletes '{}'",
                held.count,
                held.of,
                self.subscription.bucket.name()
            );
            self.subscription.status.waiting(Diagnostic::new(ErrorCode::DeletesHeld, words));
        } else if self.held.listed().is_some() {
            match self.provider.is_replica() && self.in_flight.is_empty() && !self.held.lacks_operations() {
                true => self.rest()?,
                false => self.subscription.status.active(),
            }
        } else if self.begun.elapsed() > PATIENCE {
            if self.provider.has_others {
                // Whoever holds the catalog may serve it.
                return Err(SubscribeError::Nothing);
            }
            let words = format!(
                "the author is not serving the catalog of bucket '{}': its publication is still starting or waiting",
                self.subscription.remote
            );
            self.subscription.status.waiting(Diagnostic::new(ErrorCode::PeerUnavailable, words));
        }
        self.show_lag();
        self.patience.came(self.moved);
        if !self.held.lacks_operations() {
            self.moved = self.moved.max(Instant::now() - STALL / 2);
        } else if self.patience.is_over(&self.provider.connection) {
            return Err(SubscribeError::Stalled);
        }
        Ok(())
    }

    pub(super) fn show_lag(&mut self) {
        show(self.subscription, &mut self.held);
        if self.provider.is_replica() {
            // What the author has said since nobody knows.
            self.awaited.explain(&self.subscription.failures, 0);
            self.subscription.status.set_lag(Lag::default());
            return;
        }
        let (Some(said), Some(listed)) = (self.held.lag(), self.held.listed()) else { return };
        // While the author has not looked at its whole bucket, nobody knows how much there is.
        let Some(pending) = listed.pending else {
            self.subscription.status.set_lag(Lag::default());
            return;
        };
        let (objects, bytes) = (said.items + pending, said.bytes);
        self.subscription.status.set_lag(Lag::new(said.items, bytes, Some(pending)));
        self.awaited.explain(&self.subscription.failures, pending);
        if objects > 0 && self.lagged.elapsed() >= LAG_LOG {
            self.lagged = Instant::now();
            info!(
                parent: self.subscription.status.span(),
                code = "bucket_catching_up",
                objects,
                bytes,
                "destination bucket is behind the author; catching up"
            );
        }
        if objects == 0 {
            self.lagged = Instant::now();
        }
    }
}
