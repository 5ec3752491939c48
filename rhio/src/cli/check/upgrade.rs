//! Names the upgrade steps of a node whose daemon still runs an earlier release. Reads the facts for [`steps`].

mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rhio_blobs::bucket::Bucket;
use rhio_blobs::bucket::s3::S3Server;
use rhio_config::{Config, S3Endpoint};
use rhio_core::settings::router::SubscribeBucket;
use rhio_nats::listing;
use rhio_nats::mirror::stream::describe;
use tokio::time::timeout;

use super::environment::Environment;
use super::finding::abridged;
use super::{CheckResult, Item};
use steps::{Node, STEPS, Step};

/// The timeout for reading a fact. The step that depends on it is named if it stays unknown.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn check(env: &Environment) -> Vec<(Item, CheckResult)> {
    let daemon = Box::pin(env.daemon()).await;
    let Some(status) = daemon.filter(|status| steps::apply_to(&status.version)) else { return Vec::new() };
    let config = &env.config;
    let reading_mirrors = timeout(TIMEOUT, Box::pin(has_mirrors_without_domain(env)));
    let (mirrors, unmarked) = tokio::join!(reading_mirrors, Box::pin(unmarked_destinations(config)));
    let node = Node {
        config,
        has_mirrors_without_domain: mirrors.ok().flatten().unwrap_or(true),
        is_behind_hub: status.subscriptions.iter().any(|entry| entry.via_replica),
        unmarked,
    };
    STEPS.iter().filter_map(|step| finding(step, &node)).collect()
}

fn finding(step: &Step, node: &Node) -> Option<(Item, CheckResult)> {
    let affected = Some((step.affects)(node)).filter(|names| !names.is_empty())?;
    let names = abridged(affected.iter().map(|name| format!("'{name}'")));
    let result = CheckResult::warn(format!("after the upgrade, {} ({names})", step.change), step.remedy);
    Some((Item::named("upgrade", "upgrade", step.name), result))
}

/// `None` if that is unknown.
async fn has_mirrors_without_domain(env: &Environment) -> Option<bool> {
    if !env.config.subscribe.streams.iter().any(|entry| entry.mirror) {
        return Some(false);
    }
    let client = env.nats().await.ok()?;
    let streams = listing::streams(client).await.ok()?;
    let Some((name, _)) = streams.iter().find(|(_, stream)| stream.mirror_of.is_some()) else { return Some(false) };
    Some(describe(client, name).await.ok()?.domain.is_none())
}

/// The destinations on an S3 server, by bucket and prefix, whose whole listing has no `_SUCCESS`.
async fn unmarked_destinations(config: &Config) -> BTreeSet<(String, String)> {
    let Some(s3) = &config.s3 else { return BTreeSet::new() };
    let S3Endpoint::Server(endpoint) = &s3.endpoint else { return BTreeSet::new() };
    let Ok(server) = rhio_router::s3_server(s3, endpoint) else { return BTreeSet::new() };
    let entries = config.subscribe.s3_buckets.iter().filter(|entry| entry.sets_replaced_parts_aside());
    let listings: Vec<_> = entries.map(|entry| destination_if_unmarked(&server, entry)).collect();
    join_all(listings).await.into_iter().flatten().collect()
}

async fn destination_if_unmarked(server: &S3Server, entry: &SubscribeBucket) -> Option<(String, String)> {
    let (name, prefix) = entry.destination()?;
    let bucket = server.bucket(&name).ok()?.with_prefix(&prefix);
    let is_marked = timeout(TIMEOUT, has_completion_marker(&bucket)).await.ok()??;
    (!is_marked).then_some((name, prefix))
}

/// `None` if the listing fails.
async fn has_completion_marker(bucket: &dyn Bucket) -> Option<bool> {
    let mut cursor: Option<String> = None;
    loop {
        let page = bucket.list(cursor.as_deref()).await.ok()?;
        if page.objects.iter().any(|object| object.key.as_str().rsplit('/').next() == Some("_SUCCESS")) {
            return Some(true);
        }
        let Some(next) = page.next else { return Some(false) };
        cursor = Some(next);
    }
}
