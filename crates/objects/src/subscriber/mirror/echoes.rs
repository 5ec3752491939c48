//! Keeps the echoes of this site's changes out of the count for a mass delete.
//!
//! An original that is replaced or deleted leaves its author's catalog with a delete entry. That entry removes nothing
//! here, because the copy is gone already.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_objects_proto::succession::SiteRole;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::bucket::is_replica_of;
use crate::integrity::{query, query_with_log};
use crate::publication::BucketPublication;
use crate::subscription::mirror::MirrorState;
use crate::writer::destination::Destination;
use crate::writer::{adoption, claims};

/// Well within the plan's delay of deletes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// A copy may be deleted while its delete is held.
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const PAGE_LEN: usize = 1000;
const MAX_CONCURRENT: usize = 16;

pub async fn run(destination: &Destination, mirror: &MirrorState) -> ! {
    let subscription = &destination.subscription;
    let mut changes = subscription.queries.changes();
    loop {
        subscription.queries.loaded().await;
        let started = Instant::now();
        let screened = screen(destination).await;
        // If that has failed, the operator has to see the hold.
        mirror.holds_real_deletes.store(*screened.as_ref().unwrap_or(&true), Ordering::Relaxed);
        if let Err(error) = screened {
            debug!(parent: subscription.status.span(), %error, "failed to examine the author's deletes; retrying");
        }
        sleep(started.elapsed().max(MIN_INTERVAL)).await;
        let _ = timeout(MAX_INTERVAL, changes.changed()).await;
    }
}

/// Excuses the echoes. Returns whether other deletes are held.
async fn screen(destination: &Destination) -> Result<bool> {
    let Destination { cx, subscription, .. } = destination;
    let publication = cx.registry.publication(subscription.bucket.name());
    let mut has_real = false;
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let (log, (deletes, next)) =
            query_with_log(subscription, move |plan| plan.unconfirmed_deletes(from, PAGE_LEN)).await?;
        let count = deletes.len();
        if cx.registry.role() == SiteRole::Active && publication.is_some() && count > 0 {
            claim_omitted(destination, &deletes).await?;
        }
        let checks = stream::iter(deletes).map(|(key, entry)| {
            let publication = publication.as_deref();
            async move { anyhow::Ok((!has_copy(destination, publication, &key).await?).then_some((key, entry))) }
        });
        let checked: Vec<_> = checks.buffer_unordered(MAX_CONCURRENT).try_collect().await?;
        let echoes: Vec<_> = checked.into_iter().flatten().collect();
        has_real |= echoes.len() < count;
        if !echoes.is_empty() {
            subscription.queries.excuse_deletes(log, echoes).await;
        }
        cursor = next;
    }
    Ok(has_real && query(subscription, |plan| plan.deletes_held().is_some()).await?)
}

/// An author that has lost its bucket gets the objects back from the active site, which needs no confirmation.
async fn claim_omitted(destination: &Destination, deletes: &[(ObjectKey, u64)]) -> Result<()> {
    let keys: Vec<_> = deletes.iter().map(|(key, _)| key.clone()).collect();
    let omitted = move |plan: &TransferPlan| Vec::from_iter(keys.into_iter().filter(|key| plan.is_omitted(key)));
    let omitted = query(&destination.subscription, omitted).await?;
    let claims = stream::iter(omitted).map(|key| async move { claims::claim_if_replica(destination, &key).await });
    Ok(claims.buffer_unordered(MAX_CONCURRENT).try_collect::<()>().await?)
}

async fn has_copy(destination: &Destination, publication: Option<&BucketPublication>, key: &ObjectKey) -> Result<bool> {
    let Destination { cx, subscription, .. } = destination;
    // A bucket that is not published sends no changes, and the last listing saves most requests.
    if publication.is_none_or(|it| it.read_inventory(|inventory| inventory.has_replica(key)) == Some(true)) {
        return Ok(true);
    }
    let Some(mut object) = subscription.bucket.head(key).await? else { return Ok(false) };
    adoption::resolve(cx, &*subscription.bucket, key, &mut object).await?;
    let is_published = publication.and_then(|it| {
        it.read_inventory(|inventory| inventory.is_current(key, object.size, object.modified, &object.etag.0))
    });
    Ok(is_replica_of(&object, &subscription.author) && is_published != Some(true))
}
