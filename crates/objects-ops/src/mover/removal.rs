//! Deletes confirmed originals: first their marks become durable, then exactly those versions are deleted.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt, stream};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, Object, WriteKind};
use rhio_core::log::catalog::Put;
use tokio::time::Instant;
use tracing::debug;

use super::evidence::Confirmed;
use rhio_objects::bucket::is_denied_by_policy;
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;

const MAX_CONCURRENT: usize = 16;

pub async fn remove(cx: &Context, publication: &Arc<BucketPublication>, confirmed: Confirmed) -> Result<()> {
    let Confirmed { puts, expires } = confirmed;
    let bucket = cx.store.find_source(publication.bucket.name()).map_err(|error| anyhow::anyhow!("{error}"))?;
    if let Some(put) = puts.first() {
        check_condition(publication, &*bucket, put).await?;
    }
    // The guards keep a listing from publishing a marked object again before it is deleted.
    let guarded = puts.into_iter().filter_map(|put| Some((publication.begin_import(&put.key)?, put)));
    let (guards, puts): (Vec<_>, Vec<_>) = guarded.unzip();
    let Some(released) = publication.release(puts).await else {
        // The publication reports that it cannot write its catalog.
        return Ok(());
    };
    failpoint::hit("move-marked");
    let mut deletes = Vec::new();
    for put in &released {
        deletes.push(Box::pin(delete(&*bucket, put, expires)));
    }
    let outcomes: Vec<_> = stream::iter(deletes).buffered(MAX_CONCURRENT).collect().await;
    drop(guards);
    let (freed, left): (Vec<_>, Vec<_>) = released.iter().zip(&outcomes).partition(|(_, it)| matches!(it, Ok(true)));
    for (Put { key, size, .. }, _) in freed {
        debug!(parent: publication.status.span(), %key, size, "deleted an original that other nodes store");
        let mut report = publication.moves.report.lock();
        report.freed.messages += 1;
        report.freed.bytes = report.freed.bytes.saturating_add(*size);
    }
    if !publication.check(left.into_iter().map(|(put, _)| put.key.clone()).collect()) {
        publication.request_listing();
    }
    let failed = released.iter().zip(outcomes).find_map(|(put, outcome)| Some((put, outcome.err()?)));
    failed.map_or(Ok(()), |(put, error)| Err(error).context(format!("failed to delete the original '{}'", put.key)))
}

/// Fails before any original is marked, if the bucket would refuse to delete it.
async fn check_condition(publication: &BucketPublication, bucket: &dyn Bucket, put: &Put) -> Result<()> {
    let checked = bucket.check_condition(&put.key, WriteKind::Delete, &Condition::Is(Etag(put.etag.clone()))).await;
    publication.moves.report.lock().has_conditional_deletes = match checked {
        Ok(true) => Some(true),
        Err(BucketError::Unconditional { .. }) => Some(false),
        Ok(false) | Err(_) => None,
    };
    checked.map(drop).with_context(|| format!("failed to delete the original '{}'", put.key))
}

/// Returns whether it has deleted the version. With `exclusive`, the server may ignore `If-Match`, so a HEAD comes
/// immediately before.
async fn delete(bucket: &dyn Bucket, put: &Put, expires: Instant) -> Result<bool> {
    let found = match bucket.describe(&put.key).await {
        Err(error) if is_denied_by_policy(&error) => bucket.head(&put.key).await?,
        described => described?,
    };
    let Some(object) = found.filter(|it| is_version(it, put)) else { return Ok(false) };
    ensure!(object.attributes == put.attributes, "its metadata or tags differ from the published ones");
    ensure!(Instant::now() < expires, "the nodes' confirmation has expired");
    failpoint::hit("move-checked");
    bucket.delete_version(&put.key, &object.etag).await?;
    failpoint::hit("move-deleted");
    let left = bucket.head(&put.key).await?;
    ensure!(!left.as_ref().is_some_and(|it| is_version(it, put)), "it still exists");
    Ok(left.is_none())
}

/// A HEAD has whole seconds, where a listing may have more.
fn is_version(object: &Object, put: &Put) -> bool {
    object.size == put.size && object.etag.0 == put.etag && object.modified / 1000 <= put.modified / 1000
}
