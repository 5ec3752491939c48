//! Read-only checks of a replicated object against the version that its author has published, for audits and `rhio
//! verify`. The expected versions come from the subscription's [`TransferPlan`], its in-memory state of each key.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rhio_core::object::ObjectKey;
use rhio_core::objects::ObjectVersion;
use rhio_core::objects::subscriber::transfer_plan::TransferPlan;
use tokio::time::timeout;

use super::bucket::verified::VerifiedVersion;
use super::context::Context;
use super::subscription::BucketSubscription;
use super::writer::adoption;
use super::writer::inspect::has_content;

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    Intact,
    Missing,
    Altered,
}

/// A 16-byte digest of a key and its content hash, which takes less memory than both.
pub fn fingerprint(key: &ObjectKey, known: &ObjectVersion) -> [u8; 16] {
    let mut bytes = [0; 16];
    let mut hasher = blake3::Hasher::new();
    hasher.update(known.hash().as_bytes()).update(key.as_str().as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Runs a query on the plan, which the subscription's worker owns.
pub async fn query<T: Send + 'static>(
    subscription: &BucketSubscription,
    read: impl FnOnce(&TransferPlan) -> T + Send + 'static,
) -> Result<T> {
    timeout(QUERY_TIMEOUT, subscription.queries.read(read)).await.ok().flatten().context("the catalog is not loaded")
}

/// Checks the copy of the author's `key`. Without `rehash`, its content is read only if its metadata is inconclusive.
pub async fn check_copy(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    known: &ObjectVersion,
    rehash: bool,
) -> Result<Integrity> {
    let bucket = &*subscription.bucket;
    let key = subscription.keys.local(key)?;
    let Some(mut object) = bucket.head(&key).await? else { return Ok(Integrity::Missing) };
    if object.size != known.size() {
        return Ok(Integrity::Altered);
    }
    // Not every server lets a folder marker be read.
    if object.size == 0 {
        return Ok(Integrity::Intact);
    }
    let version = VerifiedVersion::new(bucket.name(), &key, &object.etag, &known.hash());
    if !rehash {
        // An object's *origin* is the content hash and author that rhio recorded for it, usually in its metadata. For
        // an object that was in the bucket before replication, `resolve` loads the origin from outside the bucket.
        adoption::resolve(cx, bucket, &key, &mut object).await?;
        let is_marked = object.own_origin().is_some_and(|origin| origin.hash == known.hash().to_string());
        // `is_as_written` compares the ETag with the one in the metadata. If none is there, as after a multipart
        // upload, it is `None`, and `version` looks the ETag up in a cache of earlier verifications.
        let is_unchanged = match object.is_as_written {
            Some(is_as_written) => is_marked && is_as_written,
            None => version.is_recorded(&cx.state).await,
        };
        if is_unchanged {
            return Ok(Integrity::Intact);
        }
    }
    if !has_content(bucket, &key, &object, &known.hash(), known.size()).await? {
        return Ok(Integrity::Altered);
    }
    if object.is_as_written.is_none() && object.own_origin().is_some() {
        version.record(&cx.state).await;
    }
    Ok(Integrity::Intact)
}
