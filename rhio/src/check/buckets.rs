//! The buckets, and where their server's notifications arrive.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::s3::S3Server;
use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_policy::bucket::{BucketCapabilities, Observations};
use tokio::task::JoinError;
use tokio::time::timeout;

use crate::config::{S3, S3Endpoint};
use crate::control::render::numbers::counted;
use rhio_router::ErrorCode;

use super::finding::quoted;
use super::nats::NO_NATS;
use super::world::World;
use super::{CheckResult, Item, Outcome, Plan};

/// How long a server may take to list a bucket's first objects.
const LIST: Duration = Duration::from_secs(8);

/// What is done with a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Publish,
    Subscribe,
}

impl Use {
    fn about(self) -> &'static str {
        match self {
            Self::Publish => "source",
            Self::Subscribe => "destination",
        }
    }
}

pub(super) fn plan(plan: &mut Plan, world: &Arc<World>) {
    let config = &world.config;
    let published = config.publish.s3_buckets.iter().map(|entry| (Use::Publish, entry.bucket.clone()));
    let subscribed = config.subscribe.s3_buckets.iter().map(|entry| (Use::Subscribe, entry.local_bucket.clone()));
    let entries: Vec<_> = published.chain(subscribed).collect();
    // One server, with the connections that its buckets share.
    let server = config.s3.as_ref().and_then(|s3| match &s3.endpoint {
        S3Endpoint::Server(endpoint) => {
            Some(rhio_router::s3_server(s3, endpoint).map_err(|error| format!("{error:#}")))
        }
        S3Endpoint::Folder(_) => None,
    });
    for (used, name) in entries {
        let check = if used == Use::Publish { "publish_bucket" } else { "subscribe_bucket" };
        let item = Item::named(check, "bucket", &name);
        match (&config.s3, &server) {
            (Some(S3 { endpoint: S3Endpoint::Folder(root), .. }), _) => {
                let (root, bucket, world) = (root.clone(), name.clone(), Arc::clone(world));
                let checking = tokio::task::spawn_blocking(move || folder(&root, &bucket, used));
                plan.add(item, async move {
                    let bug =
                        |error: JoinError| CheckResult::fail(error.to_string(), "this is a bug; please report it");
                    let unlimited = BucketCapabilities { max_put: u64::MAX, max_copy: u64::MAX, ..Default::default() };
                    with_writes(checking.await.unwrap_or_else(bug), &world, &name, used, unlimited).await
                });
            }
            (Some(s3), Some(Ok(server))) => {
                let (server, s3, world) = (server.clone(), s3.clone(), Arc::clone(world));
                plan.add(item, async move {
                    let result = on_server(&server, &s3, &name, used).await;
                    with_writes(result, &world, &name, used, BucketCapabilities::default()).await
                });
            }
            (Some(_), Some(Err(reason))) => {
                plan.known(item, CheckResult::fail(format!("{}: {reason}", used.about()), "correct the 's3' section"));
            }
            _ => plan.known(
                item,
                CheckResult::fail(
                    format!("{}, but the configuration has no 's3'", used.about()),
                    "add the section 's3'",
                ),
            ),
        }
    }
    if let Some(subject) = config.s3.as_ref().and_then(|s3| s3.events.clone()) {
        let shared = Arc::clone(world);
        plan.add(Item::named("s3_events", "s3.events", subject.as_str()), async move {
            if shared.nats().await.is_err() {
                return CheckResult::skipped(NO_NATS);
            }
            CheckResult::ok("valid subject; delivery of bucket notifications to it is not tested")
        });
    }
}

/// Adds a destination's write strategy and capabilities. The check writes nothing, so they are the running daemon's, or else
/// those of an `unprobed` bucket.
async fn with_writes(
    mut result: CheckResult,
    world: &World,
    bucket: &str,
    used: Use,
    unprobed: BucketCapabilities,
) -> CheckResult {
    if used == Use::Subscribe && result.outcome == Outcome::Ok {
        let mut running = world.daemon().await.into_iter().flat_map(|status| &status.subscriptions);
        let detected = running.find(|entry| entry.bucket.as_deref() == Some(bucket));
        let writes = detected.and_then(|entry| entry.write_strategy.clone());
        let writes = writes.unwrap_or_else(|| format!("{}; {unprobed}", unprobed.strategy(Observations::default())));
        result.detail = format!("{}; write not tested (writes: {writes})", result.detail);
    }
    result
}

async fn on_server(server: &S3Server, s3: &S3, name: &str, used: Use) -> CheckResult {
    let about = used.about();
    let S3Endpoint::Server(endpoint) = &s3.endpoint else { return CheckResult::skipped("s3.endpoint is a directory") };
    let bucket = match server.bucket(name) {
        Ok(bucket) => bucket,
        Err(error) => return CheckResult::fail(format!("{about}: {error}"), "correct the name"),
    };
    let answer = timeout(LIST, bucket.list(None)).await;
    match answer {
        Ok(Ok(page)) => {
            let more = if page.next.is_some() { " or more" } else { "" };
            let number = counted(page.objects.len() as u64, "object");
            let unsigned = if matches!(server.signed_with().await, Ok(None)) { " without credentials" } else { "" };
            CheckResult::ok(format!("{about}, on {endpoint}: can be listed{unsigned} ({number}{more})"))
        }
        Ok(Err(BucketError::Missing(_))) => CheckResult::fail(
            format!("{about}: does not exist on {endpoint}"),
            format!("create it: aws --endpoint-url {} s3 mb {}", quoted(endpoint), quoted(&format!("s3://{name}"))),
        ),
        Ok(Err(ref error @ BucketError::Forbidden { why, ref reason, .. })) => CheckResult::fail(
            format!("{about}: access denied by {endpoint}{}: {reason}", why.words()),
            ErrorCode::from(error).remedy(),
        ),
        Ok(Err(ref error @ BucketError::Unavailable { ref reason, .. })) => {
            CheckResult::fail(format!("{about}: {endpoint}: {reason}"), ErrorCode::from(error).remedy())
        }
        Ok(Err(error)) => CheckResult::fail(format!("{about}: {error}"), "check that s3.endpoint is an S3 server"),
        Err(_) => CheckResult::fail(
            format!("{about}: listing on {endpoint} timed out after {} s", LIST.as_secs()),
            "check s3.endpoint and any firewall in between",
        ),
    }
}

/// Looks at a folder without opening it as the daemon does: that would tidy up what a running daemon works with.
fn folder(root: &Path, name: &str, used: Use) -> CheckResult {
    let path = root.join(name);
    let (about, shown) = (used.about(), path.display());
    match fs::metadata(&path) {
        Ok(found) if !found.is_dir() => {
            return CheckResult::fail(
                format!("{about}: {shown} is not a directory"),
                "replace it with a directory, or correct the bucket name",
            );
        }
        Ok(found) if found.permissions().readonly() && used == Use::Subscribe => {
            return CheckResult::fail(format!("{about}: {shown} is read-only"), "grant rhio's user write access");
        }
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return CheckResult::fail(
                format!("{about}: {shown} does not exist"),
                format!("mkdir -p {}", quoted(&shown.to_string())),
            );
        }
        Err(error) => {
            return CheckResult::fail(format!("{about}: {shown}: {error}"), "grant rhio's user access");
        }
    }
    match fs::read_dir(&path) {
        Ok(_) => CheckResult::ok(format!("{about}: directory {shown} is readable")),
        Err(error) => CheckResult::fail(format!("{about}: {shown}: {error}"), "grant rhio's user read access"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_as_buckets_are_not_touched() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("in")).unwrap();
        fs::write(root.path().join("file"), "x").unwrap();
        assert_eq!(folder(root.path(), "in", Use::Subscribe).outcome, Outcome::Ok);
        assert_eq!(folder(root.path(), "file", Use::Publish).outcome, Outcome::Fail);
        let missing = folder(root.path(), "out", Use::Publish);
        assert!(missing.outcome == Outcome::Fail && missing.detail.ends_with("does not exist"), "{missing:?}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2, "no folder of rhio's was made");
    }
}
