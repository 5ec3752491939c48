//! Runs the handover for a member of a shard, whose members divide a bucket's keys among themselves. It finds the
//! copies that this node stores but no longer owns, has the owners verify theirs, deletes its own, and retries until
//! none is left.
//!
//! The bucket is listed when the subscription starts, so this works after rhio's state is lost. A probe object detects
//! an owner that uses the same bucket as this node. A *leaving* member is one that the shard's configuration no longer
//! lists. A key that an operator has pinned stays.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use rhio_blobs::bucket::BucketError;
use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_net::protocol::shard::MAX_OBJECTS;
use rhio_objects_proto::shard::Shard;
use rhio_objects_proto::shard::handover::HandoverRound;
use rhio_objects_proto::subscriber::transfer_plan::{LiveObject, TransferPlan};
use rhio_replication::control::DRAIN_TIMEOUT;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::info;

use super::eviction::{self, unless_paused};
use super::owners::{self, Attempt, Check};
use super::probe;
use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::subscription::handover::HandoverStatus;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;

const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// The limit while retries cost only requests to the owners.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The limit while retries cost requests to buckets. Also the interval between listings while copies are untracked.
const MAX_BUCKET_BACKOFF: Duration = Duration::from_secs(300);
/// How long no copy may be handed over before health is degraded.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The most keys that are kept for a retry. Another listing finds the rest.
const MAX_TRACKED: usize = 10_000;
const MAX_CONCURRENT: usize = 16;
/// Further reasons are counted under the first.
const MAX_REASONS: usize = 16;
/// The most keys that the status names.
const MAX_NAMED: usize = 20;

/// When a new subscription may list its bucket. Call it while the registry still has the subscription that it replaces,
/// whose last writes may take effect after it has stopped.
pub fn start_time(cx: &Context, subscription: &BucketSubscription) -> Instant {
    let was_writing = |old: &Arc<BucketSubscription>| {
        old.stop.is_cancelled() && old.bucket.name() == subscription.bucket.name() && old.backlog.borrow().objects > 0
    };
    Instant::now() + if cx.registry.subscriptions().iter().any(was_writing) { DRAIN_TIMEOUT } else { Duration::ZERO }
}

/// Runs beside the subscription's worker, and is dropped with it. A reload changes `generation`, which voids verdicts.
pub fn run(destination: &Arc<Destination>, start: Instant) -> BoxFuture<'_, !> {
    Box::pin(async move {
        let Destination { cx, subscription, .. } = &**destination;
        let Some(shard) = subscription.shard() else { return pending().await };
        let generation = eviction::generation(subscription);
        sleep_until(start).await;
        cx.replication.grants.loaded().await;
        // Waits until the worker has loaded the catalog and any stored pause. The worker reports what keeps it from that.
        subscription.queries.loaded().await;
        let last_progress = Instant::now();
        let handover = Handover {
            destination,
            shard,
            generation,
            pass: Pass::default(),
            listing: Listing::default(),
            last_progress,
        };
        match subscription.stop.run_until_cancelled(handover.run()).await {
            Some(never) => never,
            None => pending().await,
        }
    })
}

/// Copies that have to wait, by reason.
#[derive(Default)]
struct Reasons(Vec<(Diagnostic, u64)>);

impl Reasons {
    fn add(&mut self, reason: &Diagnostic, copies: u64) {
        let same = self.0.iter().position(|(known, _)| known == reason);
        let is_full = self.0.len() == MAX_REASONS;
        match same.or(is_full.then_some(0)).and_then(|index| self.0.get_mut(index)) {
            Some((_, count)) => *count += copies,
            None => self.0.push((reason.clone(), copies)),
        }
    }
}

/// What one pass over the copies has left.
#[derive(Default)]
struct Pass {
    tracked: Vec<ObjectKey>,
    reasons: Reasons,
    deleted: u64,
    /// It is a listing that has not reached its end.
    is_partial: bool,
    /// A retry costs requests to buckets, as when owners verify their copies again, so the backoff may grow longer.
    is_costly: bool,
}

/// What the last listing of the bucket has found.
#[derive(Default)]
struct Listing {
    /// The copies beyond [`MAX_TRACKED`].
    untracked: Reasons,
    /// The copies of a leaving member that the catalog lacks. No owner can fetch them, so they would leave with it.
    stranded: u64,
    /// The first of their keys, quoted.
    stranded_keys: Vec<String>,
    /// It had keys that the catalog lacks.
    has_unknown_keys: bool,
    /// The catalog was incomplete then, so the count may be too low.
    awaits_catalog: bool,
    /// Owners that have confirmed a copy while the probe existed.
    probed: BTreeSet<PublicKey>,
}

impl Listing {
    /// With the number of stranded copies. `None` without any.
    fn stranded_reason(&self) -> Option<(Diagnostic, u64)> {
        let more = match self.stranded - self.stranded_keys.len() as u64 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let named = self.stranded_keys.join(", ");
        let message = format!(
            "this node may have the last copy of objects that the author has deleted or cannot read: {named}{more}"
        );
        (self.stranded > 0).then(|| (Diagnostic::new(ErrorCode::ShardCopyUnlisted, message), self.stranded))
    }
}

/// The handover under one configuration.
struct Handover<'a> {
    destination: &'a Arc<Destination>,
    shard: Shard,
    generation: u64,
    pass: Pass,
    listing: Listing,
    last_progress: Instant,
}

impl Handover<'_> {
    async fn run(mut self) -> ! {
        let subscription = &self.destination.subscription;
        let mut caught_up = subscription.handover.caught_up.subscribe();
        let mut list_at = Some(Instant::now());
        let mut backoff = MIN_BACKOFF;
        let mut deleted = 0;
        loop {
            let tracked = std::mem::take(&mut self.pass).tracked;
            if list_at.is_some_and(|at| at <= Instant::now() || tracked.is_empty()) {
                caught_up.borrow_and_update();
                list_at = match self.list().await {
                    Ok(()) => (!self.listing.untracked.0.is_empty()).then(|| Instant::now() + MAX_BUCKET_BACKOFF),
                    Err(reason) => {
                        self.pass.reasons.add(&reason, 0);
                        Some(Instant::now())
                    }
                };
            } else {
                for batch in tracked.chunks(MAX_OBJECTS) {
                    let attempts = self.begin(batch.to_vec()).await;
                    self.hand_over(attempts).await;
                }
            }
            if self.listing.stranded > 0 {
                // Only a listing shows that an operator has removed them.
                list_at.get_or_insert_with(|| Instant::now() + MAX_BUCKET_BACKOFF);
                self.pass.is_costly |= self.pass.tracked.is_empty();
            }
            self.publish_status();
            deleted += self.pass.deleted;
            let is_done = self.pass.tracked.is_empty() && list_at.is_none();
            if is_done && deleted > 0 {
                info!(
                    parent: subscription.status.span(),
                    code = "shard_handover_complete",
                    deleted = std::mem::take(&mut deleted),
                    "deleted the copies that other shard members own and have confirmed"
                );
            }
            // After a crash, the subscription's table of objects may still list copies that were deleted.
            let needs_recheck = is_done && !eviction::forget_absent(subscription).await;
            let max = if self.pass.is_costly || needs_recheck { MAX_BUCKET_BACKOFF } else { MAX_BACKOFF };
            backoff = if self.pass.deleted > 0 { MIN_BACKOFF } else { Backoff::new(MIN_BACKOFF, max).after(backoff) };
            tokio::select! {
                () = sleep(backoff), if !is_done || needs_recheck => {}
                () = self.unblocked(), if !is_done => {
                    backoff = MIN_BACKOFF;
                    sleep(MIN_BACKOFF).await;
                }
                // A catalog that was still arriving may list them by now.
                Ok(()) = caught_up.changed(), if self.listing.has_unknown_keys => list_at = Some(Instant::now()),
                else => pending().await,
            }
            if is_done {
                self.last_progress = Instant::now();
            }
        }
    }

    /// Completes when a member connects, or an operator pauses or resumes the subscription.
    async fn unblocked(&self) {
        let links = &self.destination.cx.replication.links;
        let control = &self.destination.subscription.control;
        let is_connected = |member: &&PublicKey| links.get(member).is_some();
        let absent: Vec<_> = self.shard.members().iter().filter(|member| !is_connected(member)).collect();
        let mut changes = links.changes();
        tokio::select! {
            Ok(_) = changes.wait_for(|_| absent.iter().any(is_connected)) => {}
            () = control.changed(control.requests()) => {}
        }
    }

    fn publish_status(&self) {
        let subscription = &self.destination.subscription;
        let mut reasons = Reasons::default();
        for (reason, count) in self.pass.reasons.0.iter().chain(&self.listing.untracked.0) {
            reasons.add(reason, *count);
        }
        reasons.0.extend(self.listing.stranded_reason());
        let is_counted = !self.pass.is_partial && !self.listing.awaits_catalog;
        let pending = is_counted.then(|| reasons.0.iter().map(|(_, count)| count).sum());
        let stall_timeout = failpoint::setting("RHIO_TEST_HANDOVER_SECONDS").map_or(STALL_TIMEOUT, Duration::from_secs);
        let is_stalled = self.last_progress.elapsed() >= stall_timeout;
        let status = HandoverStatus { pending, reasons: reasons.0, is_stalled };
        let before = subscription.handover.status().conditions();
        for condition in status.conditions().iter().filter(|new| !before.iter().any(|old| old.is_similar(new))) {
            subscription.status.report_error(condition);
        }
        *subscription.handover.status.lock() = status;
    }

    /// Lists the bucket, and attempts each copy as it is found.
    async fn list(&mut self) -> Result<(), Diagnostic> {
        let destination = self.destination;
        let subscription = &self.destination.subscription;
        let failure = |error: BucketError| {
            Diagnostic::from(&error).with_message(format!("failed to find the copies to hand over: {error}"))
        };
        self.listing = Listing::default();
        self.pass.is_partial = true;
        let mut token = None;
        loop {
            let page = destination.bucket().list(token.as_deref()).await.map_err(failure)?;
            let probe = probe::key(subscription, &subscription.keys.prefix, &destination.cx.me).ok();
            if page.objects.iter().any(|object| Some(&object.key) == probe.as_ref()) {
                let _guard = subscription.marker.lock().await;
                self.remove_probe().await;
            }
            let objects = page.objects.iter().filter(|object| Some(&object.key) != probe.as_ref());
            let keys = objects.filter_map(|object| subscription.keys.remote(object.key.as_str()));
            let surplus: Vec<_> = keys.filter(|key| !subscription.selects(key.as_str())).collect();
            for batch in surplus.chunks(MAX_OBJECTS) {
                let attempts = self.begin(batch.to_vec()).await;
                let this = &*self;
                let inspect =
                    |attempt: Attempt| async move { this.needs_handover(&attempt.key).await.then_some(attempt) };
                let found: Vec<_> = stream::iter(attempts).map(inspect).buffered(MAX_CONCURRENT).collect().await;
                self.hand_over(found.into_iter().flatten().collect()).await;
            }
            token = page.next;
            if token.is_none() {
                self.pass.is_partial = false;
                return Ok(());
            }
            self.publish_status();
        }
    }

    fn is_leaving(&self) -> bool {
        !self.shard.members().contains(&self.destination.cx.me)
    }

    /// Whether the object under a key that this node does not own has to reach its owners. One that was in the bucket
    /// before replication is never deleted, so it matters only at a leaving member.
    async fn needs_handover(&self, key: &ObjectKey) -> bool {
        let Ok(local) = self.destination.subscription.keys.local(key) else { return false };
        let found = match self.is_leaving() {
            true => eviction::is_copy(self.destination, &local).await,
            false => eviction::fetched_copy(self.destination, &local).await.map(|object| object.is_some()),
        };
        // After an error it is inspected again before a delete.
        found.unwrap_or(true)
    }

    async fn count_stranded(&mut self, keys: Vec<ObjectKey>) {
        let this = &*self;
        let inspect = |key: ObjectKey| async move { this.needs_handover(&key).await.then_some(key) };
        let found: Vec<_> = stream::iter(keys).map(inspect).buffered(MAX_CONCURRENT).collect().await;
        for key in found.iter().flatten() {
            self.listing.stranded += 1;
            if self.listing.stranded_keys.len() < MAX_NAMED {
                self.listing.stranded_keys.push(format!("'{key}'"));
            }
        }
    }

    /// Requests the owners' verdicts in two steps: whether all store the object (`is_ready`), and then whether all have
    /// read it back. Deletes the copies that pass both. `evict` returns `false` if it finds no unmodified copy.
    async fn hand_over(&mut self, mut attempts: Vec<Attempt>) {
        let destination = self.destination;
        for Attempt { key, hash, .. } in attempts.iter().filter(|attempt| !attempt.is_served) {
            eviction::record_copy(destination, key, *hash).await;
        }
        owners::request_verdicts(destination, &mut attempts.iter_mut().collect::<Vec<_>>(), Check::Stored).await;
        let mut ready: Vec<_> = attempts.iter_mut().filter(|attempt| attempt.round.is_ready()).collect();
        if let Err(reason) = self.verify(&mut ready).await {
            ready.iter_mut().for_each(|attempt| attempt.block(reason.clone()));
        }
        let evict = |Attempt { key, round, blocked_by, .. }| async move {
            let was_ready = round.is_ready();
            let outcome = match blocked_by {
                Some(reason) => Err(reason),
                None => eviction::evict(Arc::clone(destination), key.clone(), round).await,
            };
            (key, was_ready, outcome)
        };
        let outcomes: Vec<_> = stream::iter(attempts).map(evict).buffered(MAX_CONCURRENT).collect().await;
        for (key, was_ready, outcome) in outcomes {
            match outcome {
                Ok(false) => {}
                Ok(true) => {
                    self.pass.deleted += 1;
                    self.last_progress = Instant::now();
                }
                Err(reason) => {
                    self.pass.is_costly |= match reason.error_code() {
                        ErrorCode::ShardCopyLost | ErrorCode::ShardSameBucket => true,
                        ErrorCode::ShardUnreachable | ErrorCode::ShardPaused | ErrorCode::PeerUnavailable => false,
                        _ => was_ready,
                    };
                    self.postpone(key, &reason);
                }
            }
        }
    }

    /// Starts a round, which collects the owners' verdicts, for each key. A key that the catalog lacks is left alone:
    /// the owners cannot fetch it, so this may be its last copy.
    async fn begin(&mut self, keys: Vec<ObjectKey>) -> Vec<Attempt> {
        let Destination { cx, subscription, .. } = &**self.destination;
        let queried = keys.clone();
        let current = move |plan: &TransferPlan| {
            let version = |object: LiveObject| Some((object.known?.hash(), object.is_stored));
            let versions: Vec<_> = queried.iter().map(|key| plan.live_object(key).and_then(version)).collect();
            (versions, plan.is_complete())
        };
        let Ok(Some((versions, is_complete))) = timeout(RESPONSE_TIMEOUT, subscription.queries.read(current)).await
        else {
            let reason = Diagnostic::new(ErrorCode::NotStarted, "the subscription is loading its catalog");
            keys.into_iter().for_each(|key| self.postpone(key, &reason));
            return Vec::new();
        };
        self.listing.has_unknown_keys |= versions.contains(&None);
        self.listing.awaits_catalog |= !is_complete && versions.contains(&None);
        if is_complete && self.is_leaving() {
            let unlisted: Vec<_> =
                keys.iter().zip(&versions).filter(|(_, it)| it.is_none()).map(|(key, _)| key.clone()).collect();
            self.count_stranded(unlisted).await;
        }
        let begin = |(key, version): (ObjectKey, Option<_>)| {
            let (hash, is_served) = version?;
            let is_pinned = subscription.pins.covers(key.as_str());
            let round = HandoverRound::begin(&self.shard, &cx.me, key.as_str(), is_pinned, self.generation)?;
            Some(Attempt { key, hash, is_served, round, blocked_by: None })
        };
        keys.into_iter().zip(versions).filter_map(begin).collect()
    }

    /// Has the owners read their copies back. A probe is written first, unless all of them have already passed one.
    async fn verify(&mut self, ready: &mut [&mut Attempt]) -> Result<(), Diagnostic> {
        let destination = self.destination;
        let subscription = &self.destination.subscription;
        if ready.is_empty() {
            return Ok(());
        }
        // No owner should read its copies for a delete that has to wait.
        unless_paused(subscription, async {}).await?;
        // `fence` records each delete before it is sent, so that the next process can recheck the key.
        // That works only while a peer, the `provider`, serves the catalog to this node.
        if subscription.provider().is_none() {
            return Err(Diagnostic::new(ErrorCode::PeerUnavailable, "no peer serves the catalog to this node"));
        }
        if owners::of(ready).is_subset(&self.listing.probed) {
            owners::request_verdicts(destination, ready, Check::ReadBack).await;
            return Ok(());
        }
        let failure = |error: TransferError| {
            Diagnostic::from(&error)
                .with_message(format!("failed to write a probe object before the handover: {error}"))
        };
        let guard = subscription.marker.lock().await;
        let writing = unless_paused(subscription, probe::write(subscription, &destination.cx.me));
        match timeout(RESPONSE_TIMEOUT, writing).await.map_err(|_| failure(TransferError::Retry("timeout")))?? {
            Ok(()) => {}
            // The handover may be what frees space in it.
            Err(BucketError::Full { .. }) => {
                drop(guard);
                owners::request_verdicts(destination, ready, Check::ProbeAndReadBack).await;
                return Ok(());
            }
            Err(error) => return Err(failure(error.into())),
        }
        owners::request_verdicts(destination, ready, Check::ReadBack).await;
        let is_intact = timeout(RESPONSE_TIMEOUT, probe::is_intact(subscription, &destination.cx.me)).await;
        self.remove_probe().await;
        if is_intact != Ok(true) {
            return Err(failure(TransferError::Retry("cannot read it back")));
        }
        let confirmed = ready.iter().filter(|attempt| attempt.round.may_delete(self.generation));
        self.listing.probed.extend(confirmed.flat_map(|attempt| attempt.round.owners()));
        Ok(())
    }

    async fn remove_probe(&self) {
        let Destination { cx, subscription, .. } = &**self.destination;
        let _ = timeout(RESPONSE_TIMEOUT, unless_paused(subscription, probe::remove(subscription, &cx.me))).await;
    }

    fn postpone(&mut self, key: ObjectKey, reason: &Diagnostic) {
        let max_tracked = failpoint::setting("RHIO_TEST_TRACKED_COPIES").map_or(MAX_TRACKED, |max| max as usize);
        if self.pass.tracked.len() < max_tracked {
            self.pass.tracked.push(key);
            self.pass.reasons.add(reason, 1);
        } else {
            self.listing.untracked.add(reason, 1);
        }
    }
}
