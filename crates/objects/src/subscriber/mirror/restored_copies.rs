//! Finds the replicas in a bucket with `mirror` that are not the author's current objects, and
//! [claims](crate::writer::claims) them. An application has restored them, or their author is lost. A third node
//! that is still a peer is not lost, so its copies stay its own.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::{Expectation, TransferPlan};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::bucket::{is_replica_of, origin_hash};
use crate::integrity::query;
use crate::publication::BucketPublication;
use crate::subscription::mirror::MirrorState;
use crate::writer::destination::Destination;
use crate::writer::{adoption, claims};

const NOTICE: &str = "replicas";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A pass is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 4;
/// How long passes may fail before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(60);
const PAGE_LEN: usize = 1000;
const MAX_CONCURRENT: usize = 8;

enum Finding {
    /// The key has an object that is to be published now.
    Claimed,
    ThirdNodeCopy(ThirdNodeCopy),
}

struct ThirdNodeCopy {
    key: ObjectKey,
    author: PublicKey,
}

pub async fn run(destination: &Destination, mirror: &MirrorState) -> ! {
    let Destination { cx, subscription, .. } = destination;
    let mut succeeded_at = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let is_current = subscription.provider().is_some() && subscription.snapshot.lock().has_whole_catalog;
        let is_due = is_current && cx.registry.role().sends_successors();
        let publication =
            cx.registry.publication(subscription.bucket.name()).filter(|it| is_due && it.stamp.rollback().is_none());
        let unexamined = publication.and_then(|it| Some((mirror.unexamined(&it)?, it)));
        let Some(((found, publication), permit)) = unexamined.zip(subscription.control.permit()) else {
            succeeded_at = Instant::now();
            continue;
        };
        let started = Instant::now();
        let examined = Box::pin(examine(destination, &publication)).await;
        let mut pause = (started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
        match examined {
            // The replicas stay unexamined, so the other site cannot take its bucket for complete.
            Ok(Some(ThirdNodeCopy { key, author })) => {
                let author = cx.replication.short_name(&author);
                let message = format!("the other site does not get the copies from node {author}, such as '{key}'");
                let diagnostic = Diagnostic::new(ErrorCode::ThirdNodeCopies, message);
                if subscription.notices.record(NOTICE, &diagnostic) {
                    subscription.status.report_error(&diagnostic);
                }
                succeeded_at = Instant::now();
                pause = MAX_PAUSE;
            }
            Ok(None) => {
                *mirror.examined.lock() = found;
                succeeded_at = Instant::now();
                subscription.notices.clear(NOTICE);
            }
            Err(error) => {
                let message = format!("failed to publish the copies that the author no longer has: {error}; retrying");
                let diagnostic = Diagnostic::new(ErrorCode::ObjectUnreadable, message);
                if succeeded_at.elapsed() >= NOTICE_DELAY && subscription.notices.record(NOTICE, &diagnostic) {
                    subscription.status.report_error(&diagnostic);
                }
            }
        }
        drop(permit);
        sleep(pause).await;
    }
}

/// Returns one of the copies that it has left to their author.
async fn examine(destination: &Destination, publication: &BucketPublication) -> Result<Option<ThirdNodeCopy>> {
    let subscription = &destination.subscription;
    ensure!(query(subscription, TransferPlan::is_complete).await?, "the author's catalog is incomplete");
    let mut has_claimed = false;
    let mut third_node_copy = None;
    let mut after = None::<ObjectKey>;
    loop {
        let page = publication.read_inventory(|inventory| inventory.replicas_after(after.as_ref(), PAGE_LEN));
        let mut replicas = page.context("the bucket's catalog is not loaded")?;
        let Some((last, _)) = replicas.last() else { break };
        after = Some(last.clone());
        replicas.retain(|(key, _)| subscription.keys.remote(key.as_str()).is_some() && !key.as_str().ends_with('/'));
        let (mut suspects, others): (Vec<_>, Vec<_>) =
            replicas.into_iter().partition(|(key, _)| claims::is_released(subscription, key));
        let differs = move |plan: &TransferPlan, (key, etag): &(ObjectKey, String)| match plan.expectation(key, 0) {
            Expectation::Present(version) => version.differs(version.size(), etag),
            expectation => expectation == Expectation::Absent,
        };
        suspects.extend(
            query(subscription, move |plan| Vec::from_iter(others.into_iter().filter(|it| differs(plan, it)))).await?,
        );
        let claims = stream::iter(suspects).map(|(key, _)| async move {
            claim_if_restored(destination, &key).await.map_err(|error| anyhow!("'{key}': {error}"))
        });
        let findings: Vec<_> = claims.buffer_unordered(MAX_CONCURRENT).try_collect().await?;
        for finding in findings.into_iter().flatten() {
            match finding {
                Finding::Claimed => has_claimed = true,
                Finding::ThirdNodeCopy(copy) => third_node_copy = Some(copy),
            }
        }
    }
    ensure!(!has_claimed || publication.await_published().await.is_some(), "the bucket's changes are not published");
    Ok(third_node_copy)
}

async fn claim_if_restored(destination: &Destination, key: &ObjectKey) -> Result<Option<Finding>> {
    let Destination { cx, subscription, .. } = destination;
    let bucket = &*subscription.bucket;
    let state = async || {
        let key = key.clone();
        query(subscription, move |plan| (plan.expectation(&key, 0), plan.settled_copy(&key), plan.is_removing(&key)))
            .await
    };
    let began = Instant::now();
    let before = state().await?;
    let Some(mut object) = bucket.head(key).await? else { return Ok(None) };
    adoption::resolve(cx, bucket, key, &mut object).await?;
    let Some(hash) = origin_hash(&object) else { return Ok(None) };
    let origin = object.own_origin().and_then(|origin| origin.author.parse::<PublicKey>().ok());
    if let (Expectation::Absent, ..) = before
        && let Some(author) = origin.filter(|author| ![subscription.author, cx.me].contains(author))
        && cx.replication.links.configured_peers().contains(&author)
    {
        return Ok(Some(Finding::ThirdNodeCopy(ThirdNodeCopy { key: key.clone(), author })));
    }
    let is_restored = match &before {
        (_, Some(copy), _) if copy.version.hash() != hash => true,
        // `deletes: keep` leaves such replicas behind on purpose.
        (Expectation::Absent, ..) => subscription.follows_deletes() || !is_replica_of(&object, &subscription.author),
        (_, Some(_), _) | (.., true) => claims::released(cx, subscription, key).await? == Some(hash),
        _ => false,
    };
    if !is_restored {
        return Ok(None);
    }
    ensure!(state().await? == before && cx.registry.role().sends_successors(), "it is being replicated");
    claims::claim(destination, key, &object, began).await?;
    Ok(Some(Finding::Claimed))
}
