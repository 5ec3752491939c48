//! Undoes what a drill has done to a bucket with `mirror`.
//!
//! The bucket's catalog stands still during a drill, so it and the subscription's plan describe the bucket without the
//! drill's changes. Every step can be repeated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_blobs::bucket::{Condition, Listed};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::inventory::Observed;
use rhio_objects_proto::writer::bucket::is_folder_marker;
use rhio_replication::runtime::progress::Progress;

use crate::own_objects::OwnObjects;
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publisher::hashing;
use rhio_objects::publisher::ownership::{Ownership, classify};
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::inspect::has_content;

const RESYNC_TIMEOUT: Duration = Duration::from_secs(3600);
const NO_REPLICA: &str = "if the other site never had it, turn 'mirror' off for the bucket, which publishes its loss";
const PAGE_LEN: usize = 1000;
const MAX_CONCURRENT: usize = 8;

/// What a drill had changed in one bucket.
#[derive(Debug, Default)]
pub struct Undone {
    /// The objects that it wrote. They are below `kept_under` now.
    pub written: u64,
    pub kept_under: String,
    /// The objects that it had overwritten or deleted.
    pub restored: u64,
}

struct Undo<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
    subscriptions: Vec<Arc<BucketSubscription>>,
    objects: OwnObjects<'a>,
    progress: &'a Progress,
}

/// The publications that a drill holds back.
pub fn publications(cx: &Context) -> Vec<Arc<BucketPublication>> {
    cx.registry.publications().into_iter().filter(|it| cx.store.is_mirrored(it.bucket.name())).collect()
}

pub fn undo<'a>(
    cx: &'a Context,
    publication: &'a BucketPublication,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<Undone>> {
    Box::pin(async move {
        let mut subscriptions = cx.registry.subscriptions();
        subscriptions.retain(|it| it.mirror.is_some() && it.bucket.name() == publication.bucket.name());
        for subscription in &subscriptions {
            ensure!(!subscription.control.is_paused(), "its subscription is paused");
            ensure!(cx.replication.links.get(&subscription.author).is_some(), "the other site is not connected");
        }
        ensure!(publication.view().borrow().is_some(), "its catalog is not loaded; repeat the command");
        let _ending = cx.store.buckets().exclusive().end_drill();
        let undo = Undo { cx, publication, subscriptions, objects: OwnObjects::new(cx, publication), progress };
        progress.phase("setting the drill's objects aside", None);
        let (written, intact) = undo.set_writes_aside().await?;
        progress.phase("restoring objects", None);
        let mut restored = undo.restore_originals(intact).await?;
        for subscription in &undo.subscriptions {
            restored += subscription.resync.request(RESYNC_TIMEOUT).await.context("its resync has timed out")?;
        }
        Ok(Undone { written, kept_under: undo.objects.kept_under, restored })
    })
}

impl Undo<'_> {
    /// Returns how many objects the drill wrote, and how many of the catalog's it left alone.
    async fn set_writes_aside(&self) -> Result<(u64, usize)> {
        let mut written = 0;
        let mut intact = 0;
        let mut token = None::<String>;
        loop {
            let page = self.publication.bucket.list(token.as_deref()).await?;
            let mut unknown = Vec::new();
            for Listed { key, size, modified, etag } in page.objects {
                let observed = self.publication.update_inventory(|it| it.compare(&key, size, modified, &etag.0));
                match observed.context("its catalog is not loaded")? {
                    Observed::Same => intact += 1,
                    Observed::New | Observed::Changed if self.objects.is_published(&key) => unknown.push(key),
                    _ => {}
                }
                self.progress.add(1);
            }
            let moves = stream::iter(unknown).map(|key| async move {
                self.set_aside(&key).await.map_err(|error| anyhow!("failed to set '{key}' aside: {error}"))
            });
            let moved: Vec<bool> = moves.buffer_unordered(MAX_CONCURRENT).try_collect().await?;
            written += moved.into_iter().map(u64::from).sum::<u64>();
            token = page.next;
            if token.is_none() {
                return Ok((written, intact));
            }
        }
    }

    /// Moves an application's object aside. Returns whether it was one.
    async fn set_aside(&self, key: &ObjectKey) -> Result<bool> {
        let bucket = &self.publication.bucket;
        let Some(object) = hashing::describe(&**bucket, key).await?.0 else { return Ok(false) };
        let is_replica = match classify(self.cx, bucket.name(), key, &object).await {
            Ownership::Foreign | Ownership::Adopted => true,
            Ownership::Unverified(hash) => has_content(&**bucket, key, &object, &hash, object.size).await?,
            Ownership::Own | Ownership::ForeignIf(_) => false,
        };
        // Some servers list a marker for every folder, and deleting that may delete the folder.
        if is_replica || is_folder_marker(key, object.size) {
            return Ok(false);
        }
        self.objects.keep(key, &object).await?;
        failpoint::hit("drill-object-kept");
        bucket.delete_version(key, &object.etag).await?;
        Ok(true)
    }

    /// Fetches this node's own objects that are missing from the other site's replicas. Returns their number.
    async fn restore_originals(&self, intact: usize) -> Result<u64> {
        let not_loaded = "its catalog is not loaded";
        if intact >= self.publication.read_inventory(|inventory| inventory.len()).context(not_loaded)? {
            return Ok(0);
        }
        let mut restored = 0;
        let mut after = None::<ObjectKey>;
        loop {
            let page = self.publication.read_inventory(|inventory| {
                let keys: Vec<_> = inventory.keys_after(after.as_ref()).take(PAGE_LEN).collect();
                let puts: Vec<_> = keys.iter().filter_map(|key| Some(inventory.get(key)?.put(key.clone()))).collect();
                (puts, keys.last().cloned())
            });
            let (puts, Some(last)) = page.context(not_loaded)? else { return Ok(restored) };
            let fetches = stream::iter(puts).map(|put| async move {
                self.restore(&put)
                    .await
                    .map_err(|error| anyhow!("failed to restore '{}': {error}; {NO_REPLICA}", put.key))
            });
            let fetched: Vec<bool> = fetches.buffer_unordered(MAX_CONCURRENT).try_collect().await?;
            restored += fetched.into_iter().map(u64::from).sum::<u64>();
            after = Some(last);
        }
    }

    async fn restore(&self, put: &Put) -> Result<bool> {
        if is_folder_marker(&put.key, put.size) || self.publication.bucket.head(&put.key).await?.is_some() {
            return Ok(false);
        }
        let peer = self.subscriptions.first().map_or(self.cx.me, |subscription| subscription.author);
        self.objects.fetch(put, peer, &put.key, &Condition::Absent).await.map(|()| true)
    }
}
