//! Refills a bucket with `mirror` that has gone back in time, from the other site.
//!
//! Nothing is published meanwhile, so the other site still has the bucket as it was. Whatever the refill displaces is
//! kept. Every step can be repeated, and the stamp stays old until the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rhio_blobs::bucket::{BucketError, Condition, Object, WriteKind};
use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::is_mass_delete;
use rhio_core::shell;
use rhio_objects_proto::succession::VersionId;
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::sleep;
use tracing::info;

use crate::own_objects::OwnObjects;
use rhio_objects::bucket::{is_replica_of, origin_hash};
use rhio_objects::catalog_reader::EntryCursor;
use rhio_objects::context::Context;
use rhio_objects::integrity::query;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::stamp::Rollback;
use rhio_objects::publisher::hashing;
use rhio_objects::stamping;
use rhio_objects::subscriber::mirror::given_up::is_given_up;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::mirror::{
    CopiesQuery, CopiesRequest, CopiesResponse, MAX_COPIES, StoredCopies, SupersededVersion,
};
use rhio_objects::transfer::error::TransferError;
use rhio_objects::writer::inspect::has_content;
use verdict::{Timeline, Verdict};

mod verdict;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// Below the kept objects: the versions that an application has overwritten without seeing them.
const UNSEEN: &str = ".other-site/";
const MAX_CONCURRENT: usize = 8;
/// How many differing objects wait for the others to show when the restore ended.
const MAX_UNDECIDED: usize = 50_000;

/// Maintains the publication's stamp, and refills the bucket whenever that shows a rollback.
pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>) -> BoxedTask {
    Box::pin(async move {
        let watching = async {
            loop {
                stamping::maintain(&cx, &publication).await;
                Box::pin(repair(&cx, &publication)).await;
            }
        };
        publication.stop.run_until_cancelled(watching).await;
    })
}

async fn repair(cx: &Context, publication: &BucketPublication) {
    let report = |detail: String, cause: Option<ErrorCode>| {
        let message = format!("the bucket has gone back in time, so its changes are held; {detail}");
        let diagnostic = Diagnostic::new(ErrorCode::RolledBack, message).with_cause(cause);
        publication.stamp.state.lock().problem = Some(diagnostic.clone());
        publication.status.set_waiting(diagnostic);
    };
    let mut confirmed = std::pin::pin!(publication.stamp.confirmed.notified());
    report("refilling it from the other site".to_owned(), None);
    let objects = OwnObjects::new(cx, publication);
    let mut is_confirmed = false;
    let mut delays = BACKOFF.start();
    let mut delay = Duration::ZERO;
    while let Some(rollback) = publication.stamp.rollback() {
        let refilling = async {
            sleep(delay).await;
            // A reload may have taken `mirror` from the bucket.
            if is_confirmed || !stamping::is_stamped(cx, publication) {
                return Ok(other_sites(cx, publication));
            }
            Box::pin(refill(cx, publication, &objects, rollback)).await
        };
        let refilled = tokio::select! {
            refilled = refilling => Some(refilled),
            () = &mut confirmed, if !is_confirmed => None,
        };
        is_confirmed |= refilled.is_none();
        let ended = match refilled.unwrap_or_else(|| Ok(other_sites(cx, publication))) {
            Ok(peers) => stamping::end_rollback(cx, publication, peers).await.map_err(anyhow::Error::from),
            Err(error) => Err(error),
        };
        let Err(error) = ended else { return };
        let bucket = shell::operand(publication.bucket.name());
        let cause = cause(&error);
        let way_out = match cause {
            Some(_) => String::new(),
            None => format!("; to publish it as it is, run: rhio confirm-deletes {bucket}"),
        };
        report(format!("failed to refill it: {error}; retrying{way_out}"), cause);
        delay = delays.next_delay();
    }
}

/// The code of a failure at this site, which waiting for the other site does not end.
fn cause(error: &anyhow::Error) -> Option<ErrorCode> {
    let of_bucket = error.downcast_ref::<BucketError>().map(ErrorCode::from);
    of_bucket.or_else(|| error.downcast_ref::<TransferError>().map(ErrorCode::from))
}

fn mirrors(cx: &Context, publication: &BucketPublication) -> Vec<Arc<BucketSubscription>> {
    let mut subscriptions = cx.registry.subscriptions();
    subscriptions.retain(|it| it.mirror.is_some() && it.bucket.name() == publication.bucket.name());
    subscriptions
}

fn other_sites(cx: &Context, publication: &BucketPublication) -> BTreeSet<PublicKey> {
    let mut peers = publication.stamp.state.lock().compared.clone();
    peers.extend(mirrors(cx, publication).iter().map(|it| it.author));
    peers
}

/// Returns the peers that it has compared the bucket with.
async fn refill(
    cx: &Context,
    publication: &BucketPublication,
    objects: &OwnObjects<'_>,
    rollback: Rollback,
) -> Result<BTreeSet<PublicKey>> {
    let subscriptions = mirrors(cx, publication);
    let peers = other_sites(cx, publication);
    ensure!(!peers.is_empty(), "no other site is known to have it");
    ensure!(cx.is_publishing(publication.bucket.name()), "this site is starting, or in a drill");
    ensure!(publication.view().borrow().is_some(), "its catalog is not loaded");
    let refill = Refill {
        cx,
        publication,
        objects,
        rollback,
        timeline: Mutex::new(match cx.store.buckets().folder(publication.bucket.name()) {
            Some(_) => Timeline::of_folder(rollback.backup),
            None => Timeline::of_server(rollback.backup, objects.began),
        }),
        subscriptions,
        peers,
        fetched: AtomicU64::new(0),
        kept: AtomicU64::new(0),
    };
    for peer in &refill.peers {
        refill.restore_originals(*peer).await?;
        refill.remove_superseded(*peer).await?;
    }
    for subscription in &refill.subscriptions {
        refill.restore_copies(subscription).await?;
    }
    refill.remove_returned().await?;
    for subscription in &refill.subscriptions {
        // It ends with a checkpoint. Without a limit, two restored sites would wait for each other.
        let _ = subscription.resync.request(CHECKPOINT_TIMEOUT).await;
    }
    info!(
        parent: publication.status.span(),
        code = "bucket_refilled",
        fetched = refill.fetched.load(Ordering::Relaxed),
        kept = refill.kept.load(Ordering::Relaxed),
        kept_under = %refill.objects.kept_under,
        "refilled a bucket that had gone back in time; the versions that gave way are kept"
    );
    Ok(refill.peers)
}

struct Refill<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
    objects: &'a OwnObjects<'a>,
    rollback: Rollback,
    timeline: Mutex<Timeline>,
    subscriptions: Vec<Arc<BucketSubscription>>,
    peers: BTreeSet<PublicKey>,
    fetched: AtomicU64,
    kept: AtomicU64,
}

impl Refill<'_> {
    async fn ask(&self, peer: PublicKey, query: CopiesQuery) -> Result<CopiesResponse> {
        let request = CopiesRequest { bucket: self.publication.bucket.name().to_owned(), query };
        match StoredCopies::call(&self.cx.replication, &peer, &request).await {
            Err(CallError::NoResponse(PeerRequestError::Unsupported)) => bail!("upgrade rhio at the other site"),
            response => response.map_err(|error| anyhow!("the other site does not list its copies ({error})")),
        }
    }

    /// Brings back the objects that this node has written, and of which the peer has copies.
    async fn restore_originals(&self, peer: PublicKey) -> Result<()> {
        let mut undecided = Vec::new();
        let mut failure = None;
        let mut after = None;
        loop {
            let page = self.ask(peer, CopiesQuery::After(after)).await?;
            let mut puts = page.stored.into_iter().map(|copy| copy.into_put()).collect::<Result<Vec<_>>>()?;
            puts.retain(|put| self.objects.is_published(&put.key));
            let checks = stream::iter(puts).map(|put| async move {
                let differing = self.restore_if_absent(&put, peer).await.map_err(|error| named(&put.key, error))?;
                anyhow::Ok(differing.map(|object| (put, object)))
            });
            // One object that fails does not keep the others back.
            for checked in checks.buffer_unordered(MAX_CONCURRENT).collect::<Vec<_>>().await {
                match checked {
                    Ok(differing) => undecided.extend(differing),
                    Err(error) => failure = Some(error),
                }
            }
            after = page.next;
            if after.is_none() || undecided.len() >= MAX_UNDECIDED {
                let decisions = stream::iter(std::mem::take(&mut undecided)).map(|differing| async move {
                    let (put, object) = differing;
                    self.decide(&put, &object, peer).await.map_err(|error| named(&put.key, error))
                });
                let decided: Vec<_> = decisions.buffer_unordered(MAX_CONCURRENT).collect().await;
                failure = failure.or(decided.into_iter().find_map(Result::err));
            }
            if after.is_none() {
                return failure.map_or(Ok(()), Err);
            }
        }
    }

    /// Returns the key's object if that is another version.
    async fn restore_if_absent(&self, put: &Put, peer: PublicKey) -> Result<Option<Object>> {
        let bucket = &*self.publication.bucket;
        let Some(object) = hashing::describe(bucket, &put.key).await?.0 else {
            return self.fetch(put, peer, &put.key, &Condition::Absent).await.map(|()| None);
        };
        let is_same_write = (object.size, object.modified, &object.etag.0) == (put.size, put.modified, &put.etag);
        if self.is_replica(&object)
            || !(is_same_write || has_content(bucket, &put.key, &object, &put.hash, put.size).await?)
        {
            return Ok(Some(object));
        }
        let mut timeline = self.timeline.lock();
        let times = timeline.times(&object, put);
        timeline.see_equal(times);
        Ok((object.attributes != put.attributes && times.object <= times.copied).then_some(object))
    }

    async fn decide(&self, put: &Put, object: &Object, peer: PublicKey) -> Result<()> {
        let timeline = *self.timeline.lock();
        let verdict = timeline.verdict(timeline.times(object, put));
        match if self.is_replica(object) { Verdict::Outdated } else { verdict } {
            Verdict::Unreplicated => return Ok(()),
            Verdict::Later => {
                let key = ObjectKey::new(format!("{}{UNSEEN}{}", self.objects.kept_under, put.key))?;
                self.fetch(put, peer, &key, &Condition::None).await?;
            }
            Verdict::Outdated => self.replace(put, object, peer).await?,
        }
        self.kept.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn replace(&self, put: &Put, object: &Object, peer: PublicKey) -> Result<()> {
        self.objects.keep(&put.key, object).await?;
        // Some servers ignore the condition.
        let current = self.publication.bucket.head(&put.key).await?;
        ensure!(current.is_some_and(|it| it.etag == object.etag), "it is being written");
        self.fetch(put, peer, &put.key, &Condition::Is(object.etag.clone())).await
    }

    /// Sets aside the objects whose content the peer knows as an earlier version, which their times need not show.
    async fn remove_superseded(&self, peer: PublicKey) -> Result<()> {
        let mut deleted = Vec::new();
        let mut cursor = Some(EntryCursor::default());
        while let Some(from) = cursor {
            let page = self.ask(peer, CopiesQuery::Superseded(from)).await?;
            let (listed, others): (Vec<_>, Vec<_>) = page.superseded.into_iter().partition(|it| it.is_listed);
            deleted.extend(listed);
            deleted.truncate(MAX_UNDECIDED);
            self.remove_versions(others, peer).await?;
            cursor = page.cursor;
        }
        if deleted.len() < MAX_UNDECIDED && self.follows_deletes(peer, deleted.len())? {
            self.remove_versions(deleted, peer).await?;
        }
        Ok(())
    }

    /// Whether this many originals would go without a confirmation, now that the peer has deleted their copies.
    fn follows_deletes(&self, peer: PublicKey, count: usize) -> Result<bool> {
        let Some(subscription) = self.subscriptions.iter().find(|it| it.author == peer) else { return Ok(false) };
        let own = self.publication.read_inventory(|inventory| inventory.len()).context("its catalog is not loaded")?;
        let objects = own + subscription.stored().messages as usize;
        Ok(subscription.follows_deletes()
            && self.cx.registry.role().takes_successors()
            && !is_mass_delete(count, objects))
    }

    async fn remove_versions(&self, versions: Vec<SupersededVersion>, peer: PublicKey) -> Result<()> {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for version in versions {
            by_key.entry(ObjectKey::new(version.original.key.as_str())?).or_default().push(version);
        }
        by_key.retain(|key, _| self.objects.is_published(key));
        let removals = stream::iter(by_key).map(|entry| async move {
            let (key, versions) = entry;
            self.remove_if_superseded(&key, versions, peer).await.map_err(|error| named(&key, error))
        });
        removals.buffer_unordered(MAX_CONCURRENT).try_collect().await
    }

    async fn remove_if_superseded(
        &self,
        key: &ObjectKey,
        versions: Vec<SupersededVersion>,
        peer: PublicKey,
    ) -> Result<()> {
        let bucket = &*self.publication.bucket;
        let Some(object) = hashing::describe(bucket, key).await?.0 else { return Ok(()) };
        let timeline = *self.timeline.lock();
        let published = self.publication.read_inventory(|inventory| inventory.get(key).cloned());
        let published = published.context("its catalog is not loaded")?.filter(|_| !self.rollback.includes_catalog);
        for SupersededVersion { original, current, .. } in versions {
            // Where the restore has kept the times, they have decided between this object and an intact copy.
            let may_have_returned = !timeline.keeps_times() || current.is_none() && timeline.is_in_backup(&object);
            // The peer may not have received a later write of this content.
            let is_unsent = published
                .as_ref()
                .is_some_and(|it| it.hash() == original.hash && original.version != VersionId::from(it));
            if !may_have_returned
                || is_unsent
                || self.is_replica(&object)
                || !has_content(bucket, key, &object, &original.hash, original.version.size).await?
            {
                continue;
            }
            let Some(current) = current else { return self.set_aside(key, &object).await };
            let put = current.into_put()?;
            ensure!(put.key == *key, "the other site has named another key");
            self.replace(&put, &object, peer).await?;
            self.kept.fetch_add(1, Ordering::Relaxed);
            break;
        }
        Ok(())
    }

    async fn fetch(&self, put: &Put, peer: PublicKey, key: &ObjectKey, condition: &Condition) -> Result<()> {
        // The write would fail for the same reason, but only after the download and without the error's type.
        self.publication.bucket.check_condition(key, WriteKind::Put, condition).await?;
        self.objects.fetch(put, peer, key, condition).await?;
        self.fetched.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn is_replica(&self, object: &Object) -> bool {
        object.is_as_written != Some(false) && self.peers.iter().any(|peer| is_replica_of(object, peer))
    }

    /// Sets aside the objects that were deleted after the backup, or replaced by the other site's.
    async fn remove_returned(&self) -> Result<()> {
        let mut token = None::<String>;
        loop {
            let page = self.publication.bucket.list(token.as_deref()).await?;
            let mut keys: Vec<_> = page.objects.into_iter().map(|listed| listed.key).collect();
            keys.retain(|key| self.objects.is_published(key) && !key.as_str().ends_with('/'));
            for batch in keys.chunks(MAX_COPIES) {
                let mut absent: Vec<_> = batch.iter().map(ObjectKey::to_string).collect();
                for peer in &self.peers {
                    absent = self.ask(*peer, CopiesQuery::Absent(absent)).await?.absent;
                }
                let absent: Vec<_> =
                    batch.iter().filter(|key| absent.iter().any(|it| it == key.as_str())).cloned().collect();
                let removals = stream::iter(absent)
                    .map(|key| async move { self.remove_if_returned(&key).await.map_err(|error| named(&key, error)) });
                removals.buffer_unordered(MAX_CONCURRENT).try_collect::<()>().await?;
            }
            token = page.next;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    /// No peer has this key among this node's objects.
    async fn remove_if_returned(&self, key: &ObjectKey) -> Result<()> {
        let bucket = &*self.publication.bucket;
        let Some(object) = hashing::describe(bucket, key).await?.0 else { return Ok(()) };
        let has_returned = match self.subscriptions.iter().find(|it| is_replica_of(&object, &it.author)) {
            Some(subscription) => {
                self.is_replica(&object)
                    && subscription.follows_deletes()
                    && is_given_up(self.cx, subscription, key).await?
            }
            None => {
                let may_be_unsent = self.publication.read_inventory(|it| it.holds(key) || !it.is_complete());
                let may_be_unsent = may_be_unsent.context("its catalog is not loaded")?;
                object.own_origin().is_none()
                    && self.timeline.lock().is_in_backup(&object)
                    && (self.rollback.includes_catalog || !may_be_unsent)
            }
        };
        if has_returned { self.set_aside(key, &object).await } else { Ok(()) }
    }

    /// Fails if the bucket would refuse the delete, because nothing enforces its condition.
    async fn check_delete(&self, key: &ObjectKey, object: &Object) -> Result<(), BucketError> {
        let condition = Condition::Is(object.etag.clone());
        self.publication.bucket.check_condition(key, WriteKind::Delete, &condition).await.map(drop)
    }

    async fn set_aside(&self, key: &ObjectKey, object: &Object) -> Result<()> {
        let bucket = &*self.publication.bucket;
        self.check_delete(key, object).await?;
        self.objects.keep(key, object).await?;
        ensure!(bucket.head(key).await?.is_some_and(|it| it.etag == object.etag), "it is being written");
        bucket.delete_version(key, &object.etag).await?;
        self.kept.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Has the subscription fetch every copy again that is not what it stored.
    async fn restore_copies(&self, subscription: &BucketSubscription) -> Result<()> {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (copies, next) = query(subscription, move |plan| plan.settled_copies(from, MAX_COPIES)).await?;
            let checks = stream::iter(copies).map(|copy| async move {
                let hash = copy.version.hash();
                let found = subscription.bucket.head(&copy.key).await?;
                if found.as_ref().is_some_and(|object| origin_hash(object) == Some(hash)) {
                    return anyhow::Ok(());
                }
                // To replace an outdated copy would count towards a mass overwrite.
                if let Some(object) = found.filter(|object| self.is_replica(object))
                    && self.check_delete(&copy.key, &object).await.is_ok()
                    && subscription.queries.settled_copy(copy.key.clone()).await.flatten().as_ref() == Some(&copy)
                {
                    self.set_aside(&copy.key, &object).await.map_err(|error| named(&copy.key, error))?;
                }
                ensure!(subscription.queries.evicted(copy.key, hash).await, "the author's catalog is not loaded");
                anyhow::Ok(())
            });
            checks.buffer_unordered(MAX_CONCURRENT).try_collect::<()>().await?;
            cursor = next;
        }
        Ok(())
    }
}

fn named(key: &ObjectKey, error: anyhow::Error) -> anyhow::Error {
    let message = format!("'{key}': {error}");
    error.context(message)
}
