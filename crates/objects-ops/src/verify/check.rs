//! Checks one key for `rhio verify`: compares the destination bucket with what the author's catalog (the signed log of
//! its bucket's changes) expects there, while replication continues.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use rhio_api::model::DifferenceKind;
use rhio_blobs::bucket::{BucketError, Object};
use rhio_core::id::LogId;
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::Deletes;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::subscriber::transfer_plan::{Expectation, TransferPlan};
use rhio_replication::runtime::progress::Progress;

use super::report::Finding;
use rhio_objects::bucket::is_replica_of;
use rhio_objects::context::Context;
use rhio_objects::integrity::{Integrity, check_copy, query_with_log};
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::mirror::CatalogCut;
use rhio_objects::writer::adoption;
use rhio_objects::writer::inspect::has_content;
use rhio_objects::writer::only_copies::MoveRecord;

const EXTRA: Finding = Finding::Different(DifferenceKind::Extra);

/// Whether a delete that is being applied may precede the cut. Held deletes are differences instead.
pub fn has_earlier_deletes(plan: &TransferPlan, cut: u64) -> bool {
    plan.progress().low() < cut && plan.deletes_held().is_none()
}

pub struct Checker<'a> {
    pub cx: &'a Context,
    pub subscription: &'a BucketSubscription,
    pub progress: &'a Progress,
    /// The catalog when the verification started.
    pub log: Option<LogId>,
    /// The number of catalog entries when the verification started. Keys with later entries count as in flight.
    pub cut: u64,
    /// With `mirror`, the end of this node's own catalog when the verification started.
    pub own_cut: Option<CatalogCut>,
    pub deep: bool,
}

impl Checker<'_> {
    /// Checks one of the author's keys. A difference or an error counts only if replication has left the key alone
    /// during the check. `Behind` means that a change from before `cut` is still pending, and `Unreadable` that the
    /// author cannot read it.
    pub async fn check(&self, key: &ObjectKey) -> Result<Finding> {
        let expected = self.expectation(key).await?;
        let finding = match &expected {
            Expectation::Present(version) => self.check_present(key, version).await,
            Expectation::Absent => self.check_absent(key).await,
            Expectation::Deleted => self.check_deleted(key).await,
            Expectation::InFlight => Ok(Finding::InFlight),
            Expectation::Behind => Ok(Finding::Behind),
            Expectation::Excluded => Ok(Finding::OutOfScope),
            Expectation::Unreadable => Ok(Finding::Unreadable),
        };
        if matches!(finding, Ok(Finding::Different(_)) | Err(_)) && self.expectation(key).await? != expected {
            return Ok(Finding::InFlight);
        }
        finding
    }

    /// Whether only the content can prove this copy: with `deep`, or after a read or an audit has failed on it.
    pub fn needs_rehash(&self, key: &ObjectKey) -> bool {
        let losses = self.subscription.losses.keys.lock();
        self.deep || losses.lost.contains_key(key) || losses.suspects.contains(key)
    }

    /// Runs a query on the plan. Fails if that no longer follows the catalog to which `cut` and entry numbers refer.
    pub async fn query<T: Send + 'static>(&self, read: impl FnOnce(&TransferPlan) -> T + Send + 'static) -> Result<T> {
        let (log, response) = query_with_log(self.subscription, read).await?;
        ensure!(log == self.log, "the author has started a new catalog; repeat the command");
        Ok(response)
    }

    async fn expectation(&self, key: &ObjectKey) -> Result<Expectation> {
        let key = key.clone();
        let cut = self.cut;
        let read = move |plan: &TransferPlan| match plan.expectation(&key, cut) {
            Expectation::InFlight if plan.is_removing(&key) && has_earlier_deletes(plan, cut) => Expectation::Behind,
            expectation => expectation,
        };
        self.query(read).await
    }

    async fn check_present(&self, key: &ObjectKey, version: &ObjectVersion) -> Result<Finding> {
        let integrity = match check_copy(self.cx, self.subscription, key, version, self.needs_rehash(key)).await {
            // The bucket cannot store this key, so nothing is under it.
            Err(error) if matches!(error.downcast_ref::<BucketError>(), Some(BucketError::Unsuitable(_))) => {
                Integrity::Missing
            }
            checked => checked?,
        };
        Ok(match integrity {
            Integrity::Intact => Finding::Equal,
            Integrity::Missing => Finding::Different(DifferenceKind::Missing),
            Integrity::Altered => Finding::Different(DifferenceKind::Altered),
        })
    }

    /// Checks a key that the author has deleted, and whose delete is failing or awaits an operator's confirmation here.
    async fn check_deleted(&self, key: &ObjectKey) -> Result<Finding> {
        let local = self.subscription.keys.local(key)?;
        Ok(if self.subscription.bucket.head(&local).await?.is_some() { EXTRA } else { Finding::AbsentOnBothSides })
    }

    /// Checks a key that the catalog lacks. An object under it is extra, unless this node publishes it, another
    /// subscription has written it, or it is this subscription's copy and deletes are not applied.
    async fn check_absent(&self, key: &ObjectKey) -> Result<Finding> {
        let cx = self.cx;
        let subscription = self.subscription;
        let bucket = &*subscription.bucket;
        let local = subscription.keys.local(key)?;
        if !subscription.selects(key.as_str()) {
            return Ok(Finding::OutOfScope);
        }
        let Some(mut object) = bucket.head(&local).await? else { return Ok(Finding::AbsentOnBothSides) };
        // An object that was in the bucket before replication may have its origin recorded outside the bucket.
        adoption::resolve(cx, bucket, &local, &mut object).await?;
        let is_copy_of = |of: &BucketSubscription| is_replica_of(&object, &of.author);
        let belongs_to = |other: &Arc<BucketSubscription>| {
            other.status.id() != subscription.status.id()
                && other.bucket.name() == bucket.name()
                && other.keys.remote(local.as_str()).is_some()
                && is_copy_of(other)
        };
        let is_own = is_copy_of(subscription);
        // An application's overwrite may keep rhio's metadata, but its ETag then differs from the recorded one.
        let is_published =
            cx.registry.publishes(bucket.name(), &local) && (!is_own || object.is_as_written == Some(false));
        if is_published && !cx.registry.subscriptions().iter().any(|other| is_copy_of(other)) {
            let is_rehashed = self.deep && subscription.mirror.is_some();
            return if is_rehashed { self.rehash_original(&local, &object).await } else { Ok(Finding::Original) };
        }
        if is_published || cx.registry.subscriptions().iter().any(belongs_to) {
            return Ok(Finding::OutOfScope);
        }
        let is_kept = is_own
            && (subscription.deletes == Deletes::Keep
                || self.query(|plan| plan.has_moves()).await?
                || MoveRecord::new(cx, subscription).exists().await?);
        Ok(if is_kept { Finding::Kept } else { EXTRA })
    }

    /// Compares an object that was written here with the hash in this node's own catalog.
    async fn rehash_original(&self, key: &ObjectKey, object: &Object) -> Result<Finding> {
        let bucket = &*self.subscription.bucket;
        let publication = self.cx.registry.publication(bucket.name());
        let published = publication.and_then(|it| it.read_inventory(|inventory| inventory.get(key).cloned()));
        let published = published.context("this node's catalog is not loaded")?;
        let Some(version) = published.filter(|it| it.is_version_at_any_time(object.size, &object.etag.0)) else {
            return Ok(Finding::InFlight);
        };
        // Not every server lets a folder marker be read.
        if object.size == 0 {
            return Ok(Finding::Original);
        }
        let is_intact = has_content(bucket, key, object, &version.hash(), version.size()).await;
        if !matches!(is_intact, Ok(true)) && bucket.head(key).await?.is_none_or(|now| now.etag != object.etag) {
            return Ok(Finding::InFlight);
        }
        Ok(if is_intact? { Finding::Original } else { Finding::DamagedOriginal })
    }
}
