//! One session of a bucket subscription: follows the catalog, the author's signed log of the bucket's changes, from one
//! provider. That is the author, or another subscriber (a replica).
//!
//! The event loop stores received operations in the state stream (rhio's own JetStream stream), passes them to the plan
//! of outstanding transfers, runs the [`Scheduler`], and checkpoints progress. An epoch is one generation of the
//! catalog. `catalog.listed()` is what the provider last announced. Its `pending` counts the changes that the author
//! has not signed yet, and is `None` while that is unknown.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use author_listing::AuthorListing;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use pacing::Pacing;
use resync::ResyncListing;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::tail::Tail;
use rhio_core::peers::grant::Offer;
use rhio_core::wire::{Batch, CloseCode, Frame, LogState};
use rhio_nats::state::{RecordHandle, StateError};
use rhio_net::rpc::IdleTimeout;
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use rhio_objects_proto::subscriber::replica::{Append, CatalogAction, CatalogCopies, CatalogCopy};
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::client::{self, LastCompared};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::timeouts::FRAME_TIMEOUT;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::{Count, Lag, Rejection};
use screening::VerdictLookups;
use tokio::time::Instant;
use tracing::{debug, info};

use super::checkpoint::{LocalCatalog, StoredCatalogs, poll_blocking, publish_progress};
use super::error::{STALL_TIMEOUT, SubscribeError, check_index};
use super::missing::{self, AuthorBacklog};
use super::scheduler::Scheduler;
use crate::context::Context;
use crate::fencing::suspects::Fence;
use crate::index::blocking;
use crate::subscription::BucketSubscription;
use crate::writer::destination::Destination;

mod author_listing;
mod holds;
mod pacing;
mod resync;
mod screening;

/// How often timeouts are checked and retries start.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// A tick that is this late shows that the session was busy, as with a pass over a large plan.
const LATE_TICK: Duration = Duration::from_secs(2);
/// How long the author may list no catalog before the subscription counts as waiting.
const NO_CATALOG_TIMEOUT: Duration = Duration::from_secs(3);
const LAG_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How long writes to the state stream may take when a session ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a session with a replica is idle before the status shows it.
const IDLE_STATUS_DELAY: Duration = Duration::from_secs(3);
/// The minimum duration of a session before it switches to a replica that is further ahead.
const MIN_SESSION: Duration = Duration::from_secs(20);

enum Feed {
    /// The provider has not announced a catalog that is ahead of the local copy.
    Closed,
    Open {
        acks: FrameWriter,
        operations: Box<FrameReader>,
    },
}

impl Feed {
    /// Cancel-safe.
    async fn next(&mut self) -> Result<Batch, StreamError> {
        let Self::Open { operations, .. } = self else { return pending().await };
        match operations.next().await? {
            Some(Frame::Batch(batch)) => Ok(batch),
            Some(_) => Err(StreamError::Unexpected),
            None => Err(StreamError::Closed(CloseCode::Done)),
        }
    }
}

/// A write that the state stream has acknowledged.
enum Durable {
    /// Operations were appended to the catalog's copy, at this sequence.
    Operations(u64),
    /// The checkpoint. If it completes a `rhio resync`, also that request's id and the number of missing objects.
    Checkpoint(RecordHandle, Option<(u64, u64)>),
}

pub struct Session<'a> {
    cx: &'a Context,
    stored: StoredCatalogs<'a>,
    /// Tracks the keys that an earlier process's requests may still change.
    fence: Option<&'a Fence>,
    subscription: &'a BucketSubscription,
    provider: &'a Provider,
    catalog: LocalCatalog,
    feed: Feed,
    scheduler: Scheduler<'a>,
    /// For `require: valid`, which stores only the objects that validators have voted valid.
    verdicts: VerdictLookups<'a>,
    resync: ResyncListing<'a>,
    /// At most one of each kind.
    writes: FuturesUnordered<BoxFuture<'static, Result<Durable, StateError>>>,
    has_failed_write: bool,
    pacing: Pacing,
    started: Instant,
    last_progress: Instant,
    stall: IdleTimeout,
    lag_logged: Instant,
    /// These two report in the status that the author cannot read some objects, or cannot list its bucket.
    author_backlog: AuthorBacklog,
    author_listing: AuthorListing,
    compared: LastCompared,
}

impl<'a> Session<'a> {
    pub fn new(destination: &'a Arc<Destination>, provider: &'a Provider, mut catalog: LocalCatalog) -> Self {
        let now = Instant::now();
        Self {
            cx: &destination.cx,
            stored: StoredCatalogs::of(destination),
            fence: destination.fence.as_ref(),
            subscription: &destination.subscription,
            provider,
            verdicts: VerdictLookups::new(&destination.subscription, &destination.cx.validation, &mut catalog.plan),
            catalog,
            feed: Feed::Closed,
            scheduler: Scheduler::new(destination, &provider.connection),
            resync: ResyncListing::new(destination),
            writes: FuturesUnordered::new(),
            has_failed_write: false,
            pacing: Pacing::default(),
            started: now,
            last_progress: now,
            stall: IdleTimeout::new(STALL_TIMEOUT, FRAME_TIMEOUT),
            lag_logged: now,
            author_backlog: AuthorBacklog::default(),
            author_listing: AuthorListing::default(),
            compared: LastCompared::default(),
        }
    }

    pub async fn run(&mut self, watch: &mut LogWatch) -> Result<!, SubscribeError> {
        let subscription = self.subscription;
        let mut queries = subscription.queries.receiver.lock().await;
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pins = subscription.pins.watch();
        let mut is_outdated = subscription.is_outdated(&self.catalog.plan);
        loop {
            self.catalog.plan.trim();
            if !is_outdated {
                self.scheduler.dispatch(&mut self.catalog);
            }
            self.verdicts.start(&mut self.catalog.plan);
            self.start_writes();
            check_index(&self.catalog.plan)?;
            let accepts_operations = !self.catalog.is_full() && !self.pacing.is_full() && !is_outdated;
            // The plan is outdated if the pins, the key prefixes that an on-demand subscription stores, have changed.
            // The next session builds a new plan from the checkpoint, so the writes in flight finish first.
            if is_outdated && self.writes.is_empty() {
                return Err(SubscribeError::Reselected);
            }
            tokio::select! {
                biased;
                Ok(()) = pins.changed() => is_outdated = subscription.is_outdated(&self.catalog.plan),
                Some(durable) = self.writes.next() => match durable.inspect_err(|_| self.has_failed_write = true)? {
                    Durable::Operations(seq) => self.on_stored(seq).await?,
                    Durable::Checkpoint(handle, resynced) => {
                        self.on_checkpoint(handle, resynced);
                        self.drop_old_epochs().await?;
                    }
                },
                () = self.pacing.resumed() => {}
                event = self.scheduler.next() => {
                    if self.scheduler.handle(event, &mut self.catalog).await? {
                        self.last_progress = Instant::now();
                        subscription.queries.notify();
                    }
                    self.update_lag();
                }
                event = self.resync.next() => {
                    self.resync.handle(event, &mut self.catalog);
                    subscription.queries.notify();
                    self.update_lag();
                }
                event = self.verdicts.next() => self.verdicts.handle(event, &mut self.catalog.plan),
                () = subscription.deletes_confirmed.notified() => self.confirm_deletes(),
                Some(query) = queries.recv() => query(&mut self.catalog),
                due = tick.tick() => {
                    // That is no stall of the provider.
                    if due.elapsed() > LATE_TICK {
                        self.last_progress = Instant::now();
                    }
                    self.check_health()?;
                    // Reports the objects that lack a valid verdict, and checks the keys that `fence` tracks.
                    self.verdicts.list_held(&self.catalog.plan);
                    self.scheduler.recheck(&self.catalog);
                    self.drop_old_epochs().await?;
                }
                logs = watch.next() => {
                    // The author may redirect this node to replicas.
                    subscription.sources.refer(watch.referred());
                    if self.on_announced(logs?).await? && matches!(self.feed, Feed::Closed) {
                        self.open_feed().await?;
                    }
                }
                batch = self.feed.next(), if accepts_operations => self.on_batch(batch?)?,
            }
        }
    }

    /// Stops the transfers, and awaits the writes to the state stream. The next attempt has to load the catalog if one
    /// takes effect without an acknowledgement.
    pub async fn close(mut self) -> LocalCatalog {
        self.scheduler.shutdown().await;
        self.subscription.sources.end();
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while let Ok(Some(durable)) = tokio::time::timeout_at(deadline, self.writes.next()).await {
            match durable {
                Ok(Durable::Operations(seq)) => drop(self.apply_stored(seq)),
                Ok(Durable::Checkpoint(handle, resynced)) => self.on_checkpoint(handle, resynced),
                Err(error) => {
                    debug!(parent: self.subscription.status.span(), %error, "failed to store the state");
                    self.has_failed_write = true;
                }
            }
        }
        if let Feed::Open { mut acks, .. } = self.feed {
            acks.reset(CloseCode::Done);
        }
        // An index that is ahead of the stored checkpoint would have to be rebuilt.
        if !self.has_failed_write && self.writes.is_empty() {
            blocking(|| self.catalog.save());
        }
        self.catalog
    }

    /// The provider has announced its catalog. Returns whether it has operations to pull.
    async fn on_announced(&mut self, logs: Vec<LogState>) -> Result<bool, SubscribeError> {
        let violation = |what: &str| SubscribeError::Violation(Rejection::Protocol, what.to_owned());
        let subscription = self.subscription;
        let provider = self.provider;
        let state = logs.into_iter().next();
        if let Some(state) = &state {
            let descriptor = &state.descriptor;
            if descriptor.author != subscription.author || descriptor.bucket_name() != Some(&subscription.remote) {
                return Err(violation("a log that was not requested"));
            }
            self.scheduler.live.announced(state.total.items);
            if self.catalog.listed().is_none() {
                subscription.status.set_active();
            }
            let BucketSubscription { status, catalog_copies: held, .. } = subscription;
            let announced = std::slice::from_ref(state);
            // Detects a fork, a second signed version of the catalog, even at a provider that has nothing to pull.
            client::compare_heads(&self.cx.replication, status, provider, held, announced, &mut self.compared).await;
            if provider.is_replica() {
                // Even a replica whose catalog is behind is a source for the objects that it has.
                subscription.sources.join(provider.peer, &provider.connection, state);
            }
        }
        let log = state.as_ref().map(|state| state.descriptor.id());
        let is_new_epoch = log.is_some() && log != self.catalog.copy().map(CatalogCopy::log);
        let handling = self.catalog.on_log_state(&self.stored, state, provider.is_replica());
        // A new epoch takes a pass over the plan.
        let action = if is_new_epoch { poll_blocking(handling).await? } else { handling.await? };
        match action {
            // The provider has dropped or replaced the catalog that it announced, so the session starts again.
            CatalogAction::Anew => return Err(StreamError::Closed(CloseCode::Unavailable).into()),
            // After a violation of order, the copies are compared with the provider's. That shows an author a lost epoch.
            CatalogAction::Older => {
                return Err(SubscribeError::Violation(Rejection::Order, "an outdated catalog epoch".to_owned()));
            }
            CatalogAction::Nothing | CatalogAction::More => {}
        }
        if let Some(copy) = self.catalog.copy().filter(|copy| subscription.catalog_copies.find(copy.log()).is_none()) {
            debug!(parent: subscription.status.span(), log = %copy.log().short(), "following a new catalog epoch");
            self.stored.advertise(copy);
        }
        self.update_lag();
        Ok(action == CatalogAction::More)
    }

    async fn open_feed(&mut self) -> Result<(), SubscribeError> {
        let Some(copy) = self.catalog.copy() else { return Err(StreamError::Unexpected.into()) };
        let pull = copy.pull();
        let head = copy.chain.head();
        let replica = self.subscription.catalog_copies.find(copy.log());
        let interrupted = replica.map(|replica| replica.interrupted.clone()).unwrap_or_default();
        let connection = &self.provider.connection;
        let (acks, operations) = client::resume_pull::<SubscribeError>(connection, pull, head, &interrupted).await?;
        self.feed = Feed::Open { acks, operations: Box::new(operations) };
        Ok(())
    }

    fn on_batch(&mut self, batch: Batch) -> Result<(), SubscribeError> {
        let operation = Operation::verify(batch.operation)?;
        if !batch.slots.is_empty() {
            return Err(SubscribeError::Violation(Rejection::Protocol, "messages in a bucket catalog".to_owned()));
        }
        let received = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        let puts = operation.entries().iter().filter(|entry| matches!(entry, CatalogEntry::Put(_))).count();
        self.pacing.received(&operation);
        self.catalog.receive(operation)?;
        self.subscription.status.count_verified(received);
        self.subscription.status.count_announced(puts as u64);
        self.last_progress = Instant::now();
        Ok(())
    }

    /// Starts to store the received operations and the checkpoint, and saves the index when that is due.
    fn start_writes(&mut self) {
        if self.pacing.is_save_due(self.scheduler.is_idle() && !self.catalog.lacks_operations()) {
            // A save needs a checkpoint of the plan as it is, and none can start while another write is in flight.
            if !self.writes.is_empty() {
                return;
            }
            self.start_checkpoint();
            blocking(|| self.catalog.save());
            self.pacing.saved();
        }
        if !self.pacing.is_paused() {
            self.start_append();
        }
        self.start_checkpoint();
    }

    fn start_append(&mut self) {
        if let Some(Append { log, commit, expected }) = self.catalog.store()
            && let Some(descriptor) = self.catalog.copy().map(|copy| copy.descriptor.clone())
        {
            let subject = self.stored.subject(log);
            let state = Arc::clone(&self.cx.state);
            self.writes.push(Box::pin(async move {
                state.append_copy(&descriptor, &subject, &commit, None, expected).await.map(Durable::Operations)
            }));
            self.pacing.changed();
        }
    }

    fn start_checkpoint(&mut self) {
        if let Some((mut handle, payload)) = self.catalog.begin_checkpoint() {
            self.pacing.changed();
            let state = Arc::clone(&self.cx.state);
            let resynced = self.resync.take_result();
            self.writes.push(Box::pin(async move {
                state.update_raw_record(&mut handle, payload).await.map(|()| Durable::Checkpoint(handle, resynced))
            }));
        }
    }

    fn on_checkpoint(&mut self, handle: RecordHandle, resynced: Option<(u64, u64)>) {
        self.catalog.end_checkpoint(handle);
        failpoint::hit("landing-noted");
        resynced.into_iter().for_each(|(id, missing)| self.subscription.resync.complete(id, missing));
    }

    /// Applies and acknowledges the received operations, which are now durable.
    async fn on_stored(&mut self, seq: u64) -> Result<(), SubscribeError> {
        failpoint::hit("catalog-copied");
        let started = Instant::now();
        let stored = self.apply_stored(seq);
        check_index(&self.catalog.plan)?;
        if self.scheduler.is_transferring() {
            self.pacing.pause(started.elapsed());
        }
        let Some(last) = stored.last() else { return Ok(()) };
        self.scheduler.cancel_superseded(&self.catalog.plan);
        self.update_lag();
        if let Feed::Open { acks, .. } = &mut self.feed {
            client::acknowledge::<SubscribeError>(acks, last.head()).await?;
        }
        Ok(())
    }

    /// Passes the operations of an acknowledged append to the plan and to the list of failed objects (`missing`).
    fn apply_stored(&mut self, seq: u64) -> Vec<Operation> {
        // An epoch begins by listing the whole bucket. Only later entries are live, and may overtake that backlog.
        let is_live = self.catalog.plan.is_complete();
        let stored = blocking(|| self.catalog.stored(seq, now_millis()));
        self.pacing.stored(&stored);
        for operation in stored.iter().filter(|_| is_live) {
            self.scheduler.live.receive(operation, |key| self.subscription.selects(key));
        }
        if let Some(fence) = self.fence {
            fence.apply(&stored);
        }
        for entry in stored.iter().flat_map(Operation::entries) {
            missing::apply_entry(self.subscription, entry, &self.catalog.plan);
        }
        let replica = self.catalog.copy().and_then(|copy| self.subscription.catalog_copies.find(copy.log()));
        if let Some((replica, last)) = replica.zip(stored.last()) {
            replica.advance(Tail::after(last));
        }
        self.subscription.queries.notify();
        stored
    }

    /// Deletes the copies of superseded epochs, except those that a forwarding grant or the journal still needs.
    async fn drop_old_epochs(&mut self) -> Result<(), SubscribeError> {
        // The entry of a key that a former leader was writing may be in an older epoch.
        if self.fence.is_some_and(Fence::has_unscheduled) {
            return Ok(());
        }
        let author = self.subscription.author;
        let grant = self.cx.replication.grants.get(author, Offer::Bucket(self.subscription.remote.clone()).name());
        let is_granted = |log: &LogDescriptor| {
            grant.as_ref().is_some_and(|grant| grant.statement().terms(author, log.id()).is_some())
        };
        let BucketSubscription { keys, journal, catalog_copies, .. } = self.subscription;
        // `catalog_copies` lacks the unsigned ones, which a restore could not verify.
        let is_unjournaled = |log: &LogDescriptor| {
            keys.backup_prefix.is_some()
                && catalog_copies.find(log.id()).is_some()
                && !journal.closed.lock().contains(&log.id())
        };
        for descriptor in self.catalog.retire_old_epochs(|log| is_granted(log) || is_unjournaled(log)) {
            let log = descriptor.id();
            let (checkpoint, _) = self.stored.settled(log).await?;
            self.subscription.catalog_copies.remove(log);
            self.cx.state.delete_log(&descriptor, &self.stored.subject(log), Some(&checkpoint)).await?;
        }
        Ok(())
    }

    fn confirm_deletes(&mut self) {
        if !blocking(|| holds::confirm(self.subscription, &mut self.catalog.plan)) {
            return self.subscription.losses.confirmed.notify_one();
        }
        self.subscription.status.set_active();
    }

    /// Updates the status, which also notes a prefix that matches no key. Fails if the provider stalls or is untrusted.
    fn check_health(&mut self) -> Result<(), SubscribeError> {
        let subscription = self.subscription;
        let provider = self.provider;
        if provider.is_replica() && subscription.sources.is_banned(&provider.peer) {
            let message = "object content that does not match the author's signed hash".to_owned();
            return Err(SubscribeError::Violation(Rejection::Digest, message));
        }
        let held = holds::describe(subscription, &self.catalog.plan);
        subscription.snapshot.lock().holds_deletes = held.is_some();
        subscription.snapshot.lock().has_whole_catalog =
            self.catalog.listed().is_some() && !self.catalog.lacks_operations();
        if let Some(held) = held {
            subscription.status.set_waiting(held);
        } else if self.catalog.listed().is_some() {
            match provider.is_replica() && self.scheduler.is_idle() && !self.catalog.lacks_operations() {
                true => self.check_idle_replica()?,
                false => subscription.status.set_active(),
            }
        } else if self.started.elapsed() > NO_CATALOG_TIMEOUT {
            if provider.has_others {
                // A replica may serve the catalog.
                return Err(SubscribeError::NoCatalog);
            }
            let message = format!(
                "the author is not serving the catalog of bucket '{}': its publication is still starting or waiting",
                subscription.remote
            );
            subscription.status.set_waiting(Diagnostic::new(ErrorCode::PeerUnavailable, message));
        }
        self.update_lag();
        if let Some(listed) = self.catalog.listed().filter(|_| !self.catalog.lacks_operations()) {
            let is_complete = !provider.is_replica() && listed.pending == Some(0);
            // Subscribers that divide the keys among themselves need the whole catalog to hand objects over.
            subscription.handover.set_caught_up(listed.descriptor.id(), is_complete);
            missing::check_prefix(subscription, &self.catalog.plan);
        }
        // Only the catalog can stall here, and it is followed even during a pause. While none of it is outstanding, the
        // timer is held at half the timeout, which leaves the provider the other half once it announces more.
        self.stall.restart(self.last_progress);
        if !self.catalog.lacks_operations() {
            self.last_progress = self.last_progress.max(Instant::now() - STALL_TIMEOUT / 2);
        } else if self.stall.is_expired(&provider.connection) {
            return Err(SubscribeError::Stalled);
        }
        Ok(())
    }

    /// Ends an idle session with a replica if another replica is further ahead. Otherwise the subscription is active
    /// only if it has every valid object, and the author's relayed heartbeat shows that it keeps up.
    fn check_idle_replica(&self) -> Result<(), SubscribeError> {
        let is_behind = self.catalog.copy().is_some_and(|copy| {
            let furthest = self.subscription.sources.furthest(copy.log());
            furthest.is_some_and(|seq| seq >= copy.chain.next())
        });
        if is_behind && self.started.elapsed() > MIN_SESSION {
            return Err(StreamError::Closed(CloseCode::Done).into());
        }
        let is_complete = || self.catalog.lag().is_some_and(|lag| lag.items <= self.catalog.plan.screened().denied);
        if self.subscription.catalog_copies.reaches_author() && is_complete() {
            self.subscription.status.set_active();
        } else if self.last_progress.elapsed() > IDLE_STATUS_DELAY {
            let message = format!("replica {} has no newer objects from the author", self.provider.peer);
            self.subscription.status.set_waiting(Diagnostic::new(ErrorCode::PeerUnavailable, message));
        }
        Ok(())
    }

    fn update_lag(&mut self) {
        let BucketSubscription { status, failures, .. } = self.subscription;
        if self.catalog.plan.failure().is_some() {
            return;
        }
        publish_progress(self.subscription, &mut self.catalog);
        if self.provider.is_replica() || self.catalog.listed().is_some() {
            self.author_listing.update(failures, self.catalog.listed().filter(|_| !self.provider.is_replica()));
        }
        if self.provider.is_replica() {
            // A replica does not know how far the author is.
            self.author_backlog.update(failures, 0);
            return status.set_lag(Lag::default());
        }
        let (Some(mut lag), Some(listed)) = (self.catalog.lag(), self.catalog.listed()) else { return };
        // The lag is unknown until the author has listed its whole bucket.
        let Some(pending) = listed.pending else { return status.set_lag(Lag::default()) };
        // An object that the validators have denied is not expected to arrive.
        let screened = self.catalog.plan.screened();
        lag.items -= screened.denied;
        lag.bytes = lag.bytes.saturating_sub(screened.denied_bytes);
        status.set_lag(Lag::new(lag.items, lag.bytes, Some(pending)));
        self.author_backlog.update(failures, pending);
        let objects = lag.items + pending;
        if objects == 0 || self.scheduler.is_paused() {
            self.lag_logged = Instant::now();
        } else if self.lag_logged.elapsed() >= LAG_LOG_INTERVAL {
            self.lag_logged = Instant::now();
            info!(
                parent: status.span(),
                code = "bucket_catching_up",
                objects,
                bytes = lag.bytes,
                "destination bucket is behind the author; catching up"
            );
        }
    }
}
