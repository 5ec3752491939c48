//! Names the entries that would wait for `exclusive: true`, because the S3 server has no conditional PUT or DELETE.
//!
//! Only a write can prove that. So this recognizes the servers that are known to lack them, and asks the running daemon
//! what it has detected.

use std::time::Duration;

use rhio_blobs::bucket::s3::{S3Bucket, S3Server};
use rhio_config::Config;
use rhio_core::settings::patterns::is_bucket_name;
use rhio_core::settings::router::{Deletes, Fetch, PublishBucket, SubscribeBucket};
use rhio_router::ErrorCode;
use tokio::time::timeout;

use crate::cli::check::environment::Environment;
use crate::cli::check::{CheckResult, Item, Plan};

const TIMEOUT: Duration = Duration::from_secs(8);
/// Stands for the buckets of a pattern. The response identifies the server although no bucket has this name.
const PLACEHOLDER: &str = "rhio_check";
/// How a daemon's `write_strategy` names a server without conditional PUT.
const DETECTED: [&str; 2] = ["ignores If-None-Match", "rejects conditional PUT"];

/// An entry without `exclusive`, and the requests that need a condition.
struct Entry {
    section: &'static str,
    /// It may be a pattern.
    bucket: String,
    prefix: String,
    writes: bool,
    deletes: bool,
    /// It moves aside the parts that a job has replaced.
    replaces_parts: bool,
}

impl Entry {
    fn of_publication(entry: &PublishBucket) -> Option<Self> {
        (entry.moves.is_some() && !entry.exclusive).then(|| Self {
            section: "publish.s3_buckets",
            bucket: entry.bucket.clone(),
            prefix: entry.filter.prefix.clone(),
            writes: false,
            deletes: true,
            replaces_parts: false,
        })
    }

    fn of_subscription(entry: &SubscribeBucket, config: &Config) -> Option<Self> {
        let (bucket, prefix) = entry.destination().filter(|_| !entry.exclusive)?;
        let has_site_role = entry.mirror && config.subscribe.streams.iter().any(|streams| streams.mirror);
        let deletes = entry.deletes == Deletes::Follow && !has_site_role || matches!(entry.fetch, Fetch::Shard { .. });
        let replaces_parts = entry.sets_replaced_parts_aside();
        Some(Self { section: "subscribe.s3_buckets", bucket, prefix, writes: true, deletes, replaces_parts })
    }
}

pub(super) fn plan(plan: &mut Plan, config: &Config, server: &S3Server) {
    let published = config.publish.s3_buckets.iter().chain(&config.publish.bucket_patterns);
    let subscribed = config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns);
    let subscribed = subscribed.filter_map(|entry| Entry::of_subscription(entry, config));
    for entry in published.filter_map(Entry::of_publication).chain(subscribed) {
        let name = if is_bucket_name(&entry.bucket) { entry.bucket.as_str() } else { PLACEHOLDER };
        let Ok(bucket) = server.bucket(name) else { continue };
        let bucket = bucket.with_prefix(&entry.prefix);
        let item = Item::named("conditional_requests", "conditional requests", &entry.bucket);
        plan.add(item, move |env| async move {
            let untested = || CheckResult::ok("not tested; the daemon probes them before its first write or delete");
            timeout(TIMEOUT, check(&env, &bucket, &entry)).await.ok().flatten().unwrap_or_else(untested)
        });
    }
}

/// `None` unless the server is known to lack a request that the entry needs.
async fn check(env: &Environment, bucket: &S3Bucket, entry: &Entry) -> Option<CheckResult> {
    let product = bucket.identify().await.ok()?;
    let mut lacks_put = product.is_some_and(|product| !product.has_conditional_put);
    let mut lacks_delete = product.is_some();
    if let Some(status) = env.daemon().await {
        let mut strategies = status.subscriptions.iter().filter_map(|running| running.write_strategy.as_deref());
        let mut moves = status.publications.iter().filter_map(|running| running.moves.as_ref());
        lacks_put |= strategies.any(|strategy| DETECTED.iter().any(|text| strategy.contains(text)));
        lacks_delete |= moves.any(|moves| moves.conditional_deletes == Some(false));
    }
    let (request, effect, is_certain) = if entry.writes && lacks_put {
        ("PUT", "no object is written", true)
    } else if entry.deletes && lacks_delete {
        ("DELETE", "no object is deleted", true)
    } else if entry.replaces_parts && lacks_delete {
        ("DELETE", "a job that replaces the parts under a _SUCCESS waits", false)
    } else {
        return None;
    };
    let lacks = format!("{} has no conditional {request}", product.map_or("the server", |product| product.name));
    if bucket.is_versioned().await.ok()? {
        return Some(CheckResult::advice(
            format!("{lacks}, so rhio uses the bucket's version ids"),
            "allow s3:ListBucketVersions and s3:DeleteObjectVersion, and s3:PutObject on '.rhio-probe*'",
        ));
    }
    let detail = format!("{lacks}, so without versioning {effect} for this entry of {}", entry.section);
    let remedy = ErrorCode::S3Unconditional.remedy();
    Some(if is_certain { CheckResult::warn(detail, remedy) } else { CheckResult::advice(detail, remedy) })
}
