//! Detects that a subscription's destination is the author's own bucket, where this node would confirm a copy that does
//! not exist separately.
//!
//! Endpoints and paths have many spellings, so they are not compared. The subscriber writes an empty probe object, and
//! queries the author for it. It does so only if a local object is indistinguishable from the author's entry for it
//! (`Put`), or if the buckets have one name and there is a `local_prefix` (nesting).

use bytes::Bytes;
use rhio_blobs::bucket::{BucketError, Condition, Content, Listed, Object, ObjectMetadata};
use rhio_core::log::catalog::Put;
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey};
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tracing::debug;

use super::source_query;
use crate::bucket::probe::Overlap;
use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::subscription::keys::KeyMap;
use crate::transfer::error::TransferError;

const NOTICE: &str = "local_bucket";
const NO_RESPONSE: TransferError =
    TransferError::Retry("the author has not confirmed that the destination is not its own bucket");

/// Whether a probe has found the author's bucket. That finding is kept as a notice on the `local_bucket` setting.
pub fn is_detected(subscription: &BucketSubscription) -> bool {
    subscription.notices.get(NOTICE).is_some()
}

/// The catalog entry of a listed object that has the source's size, time and ETag.
pub fn find_identical(plan: &TransferPlan, keys: &KeyMap, page: &[Listed]) -> Option<Put> {
    page.iter().find_map(|listed| {
        let key = keys.remote(listed.key.as_str())?;
        let known = plan.live_object(&key)?.known?;
        known.is_version(listed.size, listed.modified, &listed.etag.0).then(|| known.put(key.clone()))
    })
}

/// The catalog entry of any stored object.
pub fn find_stored(plan: &TransferPlan) -> Option<Put> {
    let object = plan.first_stored()?;
    Some(object.known?.put(object.key.clone()))
}

/// Checks again at the start of a session, because the author may have another configuration.
pub async fn recheck(cx: &Context, subscription: &BucketSubscription, sample: Option<Put>) {
    // A bucket that has passed the probe for nesting is not written to for it again.
    subscription.overlaps.lock().await.retain(|(overlap, is_found)| *overlap == Overlap::Nested && !is_found);
    subscription.notices.clear(NOTICE);
    if let Some(put) = sample
        && let Err(error) = check_sample(cx, subscription, &put).await
    {
        debug!(parent: subscription.status.span(), %error, "failed to tell the destination from the source");
    }
}

/// Fails if the destination is the author's bucket. `sample` is a catalog entry, with the author's key.
pub async fn check(cx: &Context, subscription: &BucketSubscription, sample: Option<Put>) -> Result<(), TransferError> {
    check_nesting(cx, subscription).await?;
    let Some(put) = sample else { return Ok(()) };
    check_sample(cx, subscription, &put).await
}

async fn check_sample(cx: &Context, subscription: &BucketSubscription, put: &Put) -> Result<(), TransferError> {
    let key = subscription.keys.local(&put.key)?;
    let Some(object) = subscription.bucket.head(&key).await? else { return Ok(()) };
    check_object(cx, subscription, &Put { key, ..put.clone() }, &object).await
}

/// Fails if the destination's object is the source's. `put` has the local key.
pub async fn check_object(
    cx: &Context,
    subscription: &BucketSubscription,
    put: &Put,
    object: &Object,
) -> Result<(), TransferError> {
    // A replica can have its source's ETag and time, but rhio adds `mtime` to it.
    let is_identical = object.size == put.size
        && object.etag.0 == put.etag
        && object.modified == put.modified
        && object.attributes.get(MTIME_ATTRIBUTE) == put.attributes.get(MTIME_ATTRIBUTE);
    if !is_identical {
        return Ok(());
    }
    let local = put.key.as_str().trim_end_matches(|character| character != '/');
    let Some(remote) = local.strip_prefix(&subscription.keys.local_prefix) else { return Ok(()) };
    Box::pin(Probe { overlap: Overlap::Same, local, remote }.check(cx, subscription)).await
}

/// Fails if the author would publish the copies again, or if any probe has found its bucket.
pub async fn check_nesting(cx: &Context, subscription: &BucketSubscription) -> Result<(), TransferError> {
    if let Some(diagnostic) = subscription.notices.get(NOTICE) {
        return Err(TransferError::NotAttempted(diagnostic));
    }
    if subscription.keys.local_prefix.is_empty() || subscription.bucket.name() != subscription.remote {
        return Ok(());
    }
    let scope = subscription.keys.scope();
    let folder = if scope.ends_with('/') { scope } else { format!("{scope}/") };
    Box::pin(Probe { overlap: Overlap::Nested, local: &folder, remote: &folder }.check(cx, subscription)).await
}

struct Probe<'a> {
    overlap: Overlap,
    /// The destination's folder that it is written to.
    local: &'a str,
    /// The source's folder in which the author would find it.
    remote: &'a str,
}

impl Probe<'_> {
    async fn check(self, cx: &Context, subscription: &BucketSubscription) -> Result<(), TransferError> {
        let mut results = subscription.overlaps.lock().await;
        let known = results.iter().find(|(overlap, _)| *overlap == self.overlap).map(|(_, is_found)| *is_found);
        let is_found = match known {
            Some(is_found) => is_found,
            None => {
                let Some(is_found) = self.run(cx, subscription).await? else { return Ok(()) };
                results.push((self.overlap, is_found));
                is_found
            }
        };
        if !is_found {
            return Ok(());
        }
        let message = format!(
            "destination '{}' is the author's own bucket '{}', so it holds no separate copy",
            subscription.destination(),
            subscription.remote
        );
        let diagnostic = Diagnostic::new(ErrorCode::SameBucket, message);
        if subscription.notices.record(NOTICE, &diagnostic) {
            subscription.status.report_error(&diagnostic);
            // Wake the task that posts this node's receipt, so that it stops confirming any copy to the author.
            subscription.queries.notify();
        }
        Err(TransferError::NotAttempted(diagnostic))
    }

    /// Whether the author sees the probe object; `None` if it cannot be queried. A site that only reaches forwarding
    /// nodes must replicate too, and the author never asks it to confirm its copies.
    async fn run(&self, cx: &Context, subscription: &BucketSubscription) -> Result<Option<bool>, TransferError> {
        let Some(author) = cx.replication.links.get(&subscription.author) else {
            return if subscription.provider() == Some(subscription.author) { Err(NO_RESPONSE) } else { Ok(None) };
        };
        let paused = TransferError::Retry(
            "the destination may be the author's own bucket; resume the subscription to check that",
        );
        let _permit = subscription.control.permit().ok_or(paused)?;
        let name = self.overlap.probe_name(&cx.me, &subscription.id());
        let key = |folder: &str| {
            ObjectKey::new(format!("{folder}{name}")).map_err(|error| BucketError::Unsuitable(error.to_string()))
        };
        let local = key(self.local)?;
        let remote = key(self.remote)?;
        let bucket = &subscription.bucket;
        bucket.put(&local, Content::from_bytes(Bytes::new()), &ObjectMetadata::default(), &Condition::None).await?;
        // The probe object comes from no catalog, so the query names no catalog epoch (`None`).
        let response = source_query::exists(&author, &subscription.remote, &remote, None).await;
        if let Err(error) = bucket.delete(&local).await {
            debug!(parent: subscription.status.span(), key = %local, %error, "failed to delete a probe object");
        }
        response?.map(Some).ok_or(NO_RESPONSE)
    }
}
