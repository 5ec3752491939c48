//! The task of one bucket subscription. It recovers the stored state, and runs a [`Session`] with whichever peer serves
//! the catalog, the author's signed log of the bucket's changes. The generic [`Subscriber`] connects and retries.
//!
//! An entry is checkpointed only after the bucket has its object whole. After a crash, the entries since the last
//! checkpoint are applied again and find their objects. Between sessions the catalog is parked in `queries`, so that
//! the API can still read it and the next attempt need not load it.
//!
//! The author's denial of access is persisted. The node serves reads from its stored catalog, so otherwise a restart
//! would make a revoked bucket readable while the author is offline.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::bucket::BucketError;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::Fetch;
use rhio_core::wire::{CloseCode, Interest};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_objects_proto::publisher::polling;
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::client::{Fault, LogConsumer, Subscriber};
use rhio_replication::control::Control;
use rhio_replication::logs::replica::LogReplicas;
use rhio_replication::runtime::supervisor::{self, BoxedTask, Supervised};
use rhio_replication::selection::Selection;
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::Diagnostic;
use tracing::debug;

use super::checkpoint::{LocalCatalog, bind_generation, open, publish_progress, recover, reset};
use super::error::{SubscribeError, check_index};
use super::sampler::Sampler;
use super::scheduler::abort_obsolete_uploads;
use super::session::Session;
use super::{creation, lost_pins, mirror, missing, replicas, suspect_lookup};
use crate::bucket::leftovers;
use crate::context::Context;
use crate::fencing::suspects::JournalVersion;
use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::same_bucket;
use crate::{partial_readers, shards};

const DENIAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub fn run(cx: Arc<Context>, subscription: Arc<BucketSubscription>) -> BoxedTask {
    // If several nodes divide the bucket's keys (a shard), copies that another now owns are handed over from this time.
    let handover_start = shards::worker::start_time(&cx, &subscription);
    Box::pin(async move {
        let replication = Arc::clone(&cx.replication);
        let destination = Arc::new(Destination::new(cx, Arc::clone(&subscription)));
        let sampler = Sampler::new(&destination);
        let subscriber = BucketSubscriber {
            subscription,
            destination: Arc::clone(&destination),
            generation: Mutex::default(),
            sampler: &sampler,
        };
        tokio::select! {
            () = supervisor::run(Subscriber::new(replication, subscriber)) => {}
            never = persist_denials(&destination.cx.state, &destination.subscription.status) => match never {},
            never = Box::pin(sampler.run()) => match never {},
            never = Box::pin(mirror::run(&destination, &sampler)) => match never {},
            never = lost_pins::run(&destination) => match never {},
            never = suspect_lookup::run(&destination) => match never {},
            never = shards::worker::run(&destination, handover_start) => match never {},
        }
        // Other tasks may keep the subscription, and its successor needs the index.
        drop(destination.subscription.queries.unpark());
        match &destination.fence {
            Some(fence) if destination.cx.lease.is_held() => fence.flush().await,
            // Its writes in flight are reported, for the new leader to recheck.
            Some(fence) => fence.hand_over(destination.subscription.id()),
            None => {}
        }
    })
}

/// Waits until the bucket is deleted or re-created.
async fn deleted(cx: &Context, subscription: &BucketSubscription, generation: Option<String>) -> BucketError {
    let bucket = &subscription.bucket;
    loop {
        tokio::time::sleep(polling::check_interval(cx.poll_interval)).await;
        let is_replaced =
            bucket.generation().await.zip(generation.as_ref()).is_some_and(|(now, opened)| now != *opened);
        if is_replaced || subscription.has_new_bucket.load(Ordering::SeqCst) || bucket.is_recreated().await {
            return BucketError::Missing(bucket.name().to_owned());
        }
        if !cx.store.buckets().is_listed_within(bucket.name(), polling::max_check_age(cx.poll_interval))
            && let Err(error @ BucketError::Missing(_)) = bucket.check().await
        {
            return error;
        }
    }
}

/// Records the writes in flight in a journal in NATS, for the next process to recheck. `opened`
/// is the journal's version at recovery. Ends when another process takes over or the journal fails.
async fn fence(destination: &Destination, opened: Option<JournalVersion>) -> SubscribeError {
    let Some((fence, opened)) = destination.fence.as_ref().zip(opened) else { return pending().await };
    fence.run(opened).await.map_or_else(SubscribeError::State, |()| SubscribeError::Reload)
}

struct Recovered {
    catalog: LocalCatalog,
    /// `None` without a bucket.
    opened: Option<JournalVersion>,
}

struct BucketSubscriber<'a> {
    subscription: Arc<BucketSubscription>,
    destination: Arc<Destination>,
    /// The bucket's generation, which changes when it is re-created, as of the last check.
    generation: Mutex<Option<String>>,
    sampler: &'a Sampler<'a>,
}

impl BucketSubscriber<'_> {
    /// Checks the destination bucket. One whose generation differs from the stored one was re-created, so it loses its
    /// checkpoints and counts as missing once.
    async fn check_bucket(&self) -> Result<(), SubscribeError> {
        let destination = &self.destination;
        let bucket = self.destination.bucket();
        Box::pin(creation::ensure(&destination.cx, &self.subscription)).await?;
        self.subscription.has_new_bucket.store(false, Ordering::SeqCst);
        let generation = bucket.generation().await;
        if bind_generation(destination, generation.as_deref()).await? || bucket.is_recreated().await {
            reset(destination).await?;
            bucket.record_generation().await;
            return Err(BucketError::Missing(bucket.name().to_owned()).into());
        }
        bucket.record_generation().await;
        *self.generation.lock() = generation;
        Ok(())
    }

    /// Aborts obsolete multipart uploads, unless a pause denies the `permit`.
    async fn abort_uploads(&self, catalog: &LocalCatalog) -> Result<(), SubscribeError> {
        if let Some(permit) = self.subscription.control.permit().filter(|_| self.subscription.has_bucket()) {
            abort_obsolete_uploads(&self.destination, &catalog.plan, &permit).await?;
        }
        Ok(())
    }

    /// Starts each attempt, before a peer is selected: checks the destination bucket and recovers the catalog.
    async fn recover(&self) -> Result<Recovered, SubscribeError> {
        let subscription = &self.subscription;
        let destination = &self.destination;
        load_denial(&destination.cx.state, &subscription.status).await?;
        let is_new = open(destination).await?;
        let mut outcome = self.check_bucket().await;
        if let Err(SubscribeError::Bucket(_)) = outcome {
            self.sampler.on_outage();
        }
        let is_missing =
            matches!(outcome, Err(SubscribeError::Bucket(BucketError::Missing(_)) | SubscribeError::NotCreated(_)));
        if is_missing || self.sampler.is_wiped() {
            reset(destination).await?;
            self.sampler.on_reset();
        }
        // Reads on demand need the catalog even while the bucket fails.
        let (mut catalog, opened) = recover(destination, is_new).await?;
        subscription.queries.notify();
        if outcome.is_ok() {
            outcome = Box::pin(self.sampler.check_recovered(&mut catalog.plan)).await;
        }
        if outcome.is_ok() {
            outcome = self.abort_uploads(&catalog).await;
        }
        if let Err(error) = outcome {
            subscription.queries.park(catalog);
            return Err(error);
        }
        if subscription.fetch == Fetch::OnDemand {
            subscription.failures.retain(|name| subscription.selects(name));
        }
        missing::report_all_unreadable(subscription, &catalog.plan);
        check_index(&catalog.plan)?;
        publish_progress(subscription, &mut catalog);
        destination.cx.validation.catalog_loaded();
        Ok(Recovered { catalog, opened })
    }

    /// Answers queries until the catalog has to be loaded again: its pins are outdated, its index has failed, or the
    /// bucket was wiped.
    async fn respond(&self, catalog: &mut LocalCatalog) {
        let subscription = &self.subscription;
        let mut queries = subscription.queries.receiver.lock().await;
        let mut pins = subscription.pins.watch();
        pins.mark_changed();
        while catalog.plan.failure().is_none() {
            tokio::select! {
                Some(query) = queries.recv() => query(catalog),
                () = self.sampler.wiped() => return,
                Ok(()) = pins.changed() => {
                    if subscription.is_outdated(&catalog.plan) {
                        return;
                    }
                }
            }
        }
    }
}

impl LogConsumer for BucketSubscriber<'_> {
    type Failure = SubscribeError;
    /// `None` while [`idle`](Self::idle) loads the catalog again.
    type Recovered = Option<Recovered>;

    fn entry(&self) -> &dyn Supervised {
        &*self.subscription
    }

    fn author(&self) -> PublicKey {
        self.subscription.author
    }

    fn selection(&self) -> Selection {
        Interest::Bucket(self.subscription.remote.clone()).into()
    }

    fn control(&self) -> &Control {
        &self.subscription.control
    }

    fn stored(&self) -> &LogReplicas {
        &self.subscription.catalog_copies
    }

    async fn prepare(&self) -> Result<Self::Recovered, SubscribeError> {
        self.recover().await.map(Some).inspect_err(|error| error.report_to(&self.destination.index))
    }

    /// Answers queries and applies changed pins (the key prefixes to store) until a peer is found.
    async fn idle(&self, recovered: &mut Self::Recovered) -> ! {
        let mut backoff = supervisor::backoff();
        loop {
            if let Some(Recovered { catalog, .. }) = recovered {
                self.respond(catalog).await;
            }
            self.abandon(recovered.take());
            match self.prepare().await {
                Ok(reloaded) => *recovered = reloaded,
                Err(SubscribeError::Wiped) => {}
                Err(error) => {
                    self.subscription.status.report_error(&Diagnostic::from(&error));
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Takes the catalog back, because the selected peer has refused the request.
    fn abandon(&self, recovered: Self::Recovered) {
        if let Some(Recovered { catalog, .. }) = recovered {
            self.subscription.queries.park(catalog);
        }
    }

    /// Replicates from the selected peer until something fails. `watch` delivers the end of its catalog as that grows.
    async fn follow(
        &self,
        recovered: Self::Recovered,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> Result<!, SubscribeError> {
        let cx = &self.destination.cx;
        let subscription = &self.subscription;
        subscription.status.set_denied(false);
        let Some(Recovered { mut catalog, opened }) = recovered else { return Err(SubscribeError::Reselected) };
        if !provider.is_replica() {
            // The author's refill queries the catalog.
            let is_outdated = tokio::select! {
                biased;
                () = Box::pin(mirror::stamps::await_intact(&self.destination, &provider.connection)) => false,
                () = self.respond(&mut catalog) => true,
            };
            if is_outdated {
                subscription.queries.park(catalog);
                return Err(SubscribeError::Reselected);
            }
        }
        // Tells the author that this node stores only part of the bucket, so that it redirects no reader here.
        let _notice = match subscription.is_full_replica() || provider.is_replica() {
            true => None,
            false => match partial_readers::notify(&provider.connection, &subscription.remote).await {
                Ok(notice) => Some(notice),
                Err(error) => {
                    subscription.queries.park(catalog);
                    return Err(error.into());
                }
            },
        };
        // Makes this peer the only source of content, until `replicas::run` finds other subscribers that have it.
        subscription.sources.begin(provider.peer, provider.connection.clone(), !provider.is_replica());
        // Any stored object serves to check that the destination is not the author's own bucket.
        let sample = same_bucket::find_stored(&catalog.plan).filter(|_| !provider.is_replica());
        let is_sampled = catalog.plan.failure().is_none();
        let rechecking = async {
            if is_sampled {
                Box::pin(same_bucket::recheck(cx, subscription, sample)).await;
            }
            pending::<!>().await
        };
        let mut session = Session::new(&self.destination, provider, catalog);
        let generation = self.generation.lock().clone();
        let outcome = tokio::select! {
            outcome = session.run(watch) => outcome,
            error = fence(&self.destination, opened) => Err(error),
            never = replicas::run(cx, subscription, provider) => match never {},
            never = rechecking => match never {},
            never = leftovers::run(&*subscription.bucket, || subscription.control.permit()) => match never {},
            error = deleted(cx, subscription, generation) => Err(error.into()),
            () = self.sampler.wiped() => Err(SubscribeError::Wiped),
        };
        let catalog = session.close().await;
        // The next attempt reports a failed index, unless this one does.
        match &outcome {
            Err(error @ SubscribeError::Index(_)) => error.report_to(&self.destination.index),
            _ => subscription.queries.park(catalog),
        }
        if let Some(fence) = self.destination.fence.as_ref().filter(|_| cx.lease.is_held()) {
            fence.flush().await;
        }
        outcome
    }

    /// Classifies a failure for [`Subscriber`], which chooses the backoff and the next peer from that.
    fn fault(failure: &SubscribeError) -> Fault<'_> {
        match failure {
            SubscribeError::Stream(error) => Fault::Stream(error),
            SubscribeError::State(error) => Fault::State(error),
            SubscribeError::Violation(why, _) => Fault::Violation(*why, CloseCode::Unverified),
            SubscribeError::Reselected | SubscribeError::Wiped => Fault::Restart,
            SubscribeError::Stalled => Fault::Stalled,
            SubscribeError::NoCatalog => Fault::Unavailable,
            SubscribeError::Write(TransferError::Fetch(_) | TransferError::Stream(_)) | SubscribeError::Reload => {
                Fault::Transient
            }
            SubscribeError::PeerTimeout(_) => Fault::PeerTimeout,
            SubscribeError::Bucket(_)
            | SubscribeError::NotCreated(_)
            | SubscribeError::Write(_)
            | SubscribeError::Index(_) => Fault::Other,
        }
    }

    fn diagnostic(failure: &SubscribeError) -> Diagnostic {
        failure.into()
    }
}

/// Reads the stored refusal. It must precede the catalog, which would otherwise be served for a moment.
async fn load_denial(state: &StateStore, status: &EntryStatus) -> Result<(), StateError> {
    let (_, stored) = state.record(&StateSubject::Denied(status.state_key())).await?;
    status.restore_denied(stored.unwrap_or(false));
    Ok(())
}

/// Stores each change. Runs beside the subscription's worker, and is dropped with it.
async fn persist_denials(state: &StateStore, status: &EntryStatus) -> ! {
    let mut changes = status.watch_denied();
    while changes.changed().await.is_ok() {
        while let Err(error) = store_denial(state, status).await {
            // The worker reports a failure of the state stream.
            debug!(parent: status.span(), %error, "failed to store the author's refusal; retrying");
            tokio::time::sleep(DENIAL_RETRY_INTERVAL).await;
        }
    }
    pending().await
}

async fn store_denial(state: &StateStore, status: &EntryStatus) -> Result<(), StateError> {
    let (handle, stored) = state.record(&StateSubject::Denied(status.state_key())).await?;
    let is_denied = status.is_denied();
    if stored.unwrap_or(false) == is_denied { Ok(()) } else { state.write_record(handle, &is_denied).await }
}
