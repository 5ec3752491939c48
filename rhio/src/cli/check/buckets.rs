//! Checks that each published or subscribed bucket can be listed, on an S3 server or as a folder, and the `s3` settings.

mod conditions;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use rhio_blobs::bucket::s3::S3Server;
use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_config::{S3, S3Endpoint};
use rhio_core::object::keys::KeyFilter;
use rhio_core::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, is_bucket_name};
use rhio_core::shell::quoted;
use rhio_objects_proto::writer::bucket::{BucketCapabilities, WriteObservations};
use rhio_router::{Buckets, ErrorCode};
use tokio::task::JoinError;
use tokio::time::timeout;

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Outcome, Plan};
use crate::cli::render::numbers::counted;

const LIST_TIMEOUT: Duration = Duration::from_secs(8);
/// The storage classes of AWS S3 and Google Cloud Storage. Other servers may define their own.
const STORAGE_CLASSES: &[&str] = &[
    "STANDARD",
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "REDUCED_REDUNDANCY",
    "GLACIER",
    "GLACIER_IR",
    "DEEP_ARCHIVE",
    "EXPRESS_ONEZONE",
    "OUTPOSTS",
    "SNOW",
    "FSX_ONTAP",
    "FSX_OPENZFS",
    "NEARLINE",
    "COLDLINE",
    "ARCHIVE",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Publish,
    Subscribe,
}

/// A publication's or a subscription's part of a local bucket.
struct Entry {
    used: Use,
    name: Option<String>,
    bucket: String,
    /// Its local keys.
    keys: KeyFilter,
    /// A subscription creates the bucket.
    is_created: bool,
}

impl Entry {
    /// The start of its line in the output.
    fn about(&self) -> String {
        let name = self.name.as_ref().map(|name| format!(" of entry '{name}'")).unwrap_or_default();
        let prefix = Some(&self.keys.prefix).filter(|prefix| !prefix.is_empty());
        let prefix = prefix.map(|prefix| format!(" under prefix '{prefix}'")).unwrap_or_default();
        let role = if self.used == Use::Publish { "source" } else { "destination" };
        format!("{role}{name}{prefix}")
    }
}

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let config = &env.config;
    let subscriptions = || config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns);
    let is_created =
        |name: &String| subscriptions().any(|entry| entry.create && entry.local_bucket.as_ref() == Some(name));
    let published = config.publish.s3_buckets.iter().map(|entry| Entry {
        used: Use::Publish,
        name: entry.name.clone(),
        bucket: entry.bucket.clone(),
        keys: entry.filter.clone(),
        is_created: is_created(&entry.bucket),
    });
    let subscribed = subscriptions().filter_map(|entry| {
        // Of a pattern's destination, only what precedes its variables is known.
        let (bucket, mut prefix) =
            entry.destination().filter(|(name, _)| is_bucket_name(name) || config.s3.is_none())?;
        let variable = [NODE_VARIABLE, BUCKET_VARIABLE].iter().filter_map(|name| prefix.find(name)).min();
        prefix.truncate(variable.filter(|_| config.subscribe.bucket_patterns.contains(entry)).unwrap_or(prefix.len()));
        let keys = KeyFilter { prefix, ..KeyFilter::default() };
        Some(Entry { used: Use::Subscribe, name: entry.name.clone(), is_created: is_created(&bucket), bucket, keys })
    });
    let entries: Vec<_> = published.chain(subscribed).collect();
    for entry in config.subscribe.s3_buckets.iter().filter(|entry| entry.local_bucket.is_none()) {
        let item = Item::named("subscribe_catalog", "catalog", &entry.remote_bucket);
        plan.known(item, CheckResult::ok("fetched on demand; it needs no local bucket"));
    }
    // One server, with the connections that its buckets share.
    let server = config.s3.as_ref().and_then(|s3| match &s3.endpoint {
        S3Endpoint::Server(endpoint) => {
            Some(rhio_router::s3_server(s3, endpoint).map_err(|error| format!("{error:#}")))
        }
        S3Endpoint::Folder(_) => None,
    });
    for entry in entries {
        let used = entry.used;
        let about = entry.about();
        let check = if used == Use::Publish { "publish_bucket" } else { "subscribe_bucket" };
        let item = Item::named(check, "bucket", &entry.bucket);
        match (&config.s3, &server) {
            (Some(S3 { endpoint: S3Endpoint::Folder(root), .. }), _) => {
                let root = root.clone();
                let bucket = entry.bucket.clone();
                let is_created = entry.is_created;
                let checking = tokio::task::spawn_blocking(move || match is_created && !root.join(&bucket).exists() {
                    true => creatable_in(&root, &about),
                    false => folder(&root, &bucket, used, &about),
                });
                plan.add(item, move |env| async move {
                    let bug =
                        |error: JoinError| CheckResult::fail(error.to_string(), "this is a bug; please report it");
                    let unlimited = BucketCapabilities { max_put: u64::MAX, max_copy: u64::MAX, ..Default::default() };
                    with_writes(checking.await.unwrap_or_else(bug), &env, &entry, unlimited).await
                });
            }
            (Some(s3), Some(Ok(server))) => {
                let server = server.clone();
                let s3 = s3.clone();
                plan.add(item, move |env| async move {
                    let result = on_server(&server, &s3, &entry).await;
                    with_writes(result, &env, &entry, BucketCapabilities::default()).await
                });
            }
            (Some(_), Some(Err(reason))) => {
                plan.known(item, CheckResult::fail(format!("{about}: {reason}"), "correct the 's3' section"));
            }
            _ => plan.known(
                item,
                CheckResult::fail(format!("{about}, but the configuration has no 's3'"), "add the section 's3'"),
            ),
        }
    }
    if let Some(Ok(server)) = &server {
        conditions::plan(plan, config, server);
    }
    for entry in &config.subscribe.bucket_patterns {
        if let Some(S3 { endpoint: S3Endpoint::Folder(root), .. }) = config.s3.clone()
            && let Some(name) = entry.local_bucket.as_ref().filter(|name| entry.create && !is_bucket_name(name))
        {
            let checking = tokio::task::spawn_blocking(move || creatable_in(&root, "destination"));
            let item = Item::named("subscribe_bucket", "bucket", name);
            plan.add(item, |_| async { checking.await.unwrap_or_else(CheckResult::crashed) });
        }
    }
    if let Some(class) = config.s3.as_ref().and_then(|s3| s3.storage_class.as_deref())
        && !STORAGE_CLASSES.contains(&class)
    {
        let result = CheckResult::warn(
            "unknown storage class; every write fails if the server rejects it",
            format!("unless your server defines it, use one of {}", STORAGE_CLASSES.join(", ")),
        );
        plan.known(Item::named("s3_storage_class", "s3.storage_class", class), result);
    }
    if let Some(subject) = config.s3.as_ref().and_then(|s3| s3.events.clone()) {
        plan.add(Item::named("s3_events", "s3.events", subject.as_str()), |env| async move {
            if env.nats().await.is_err() {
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
    env: &Environment,
    entry: &Entry,
    unprobed: BucketCapabilities,
) -> CheckResult {
    if entry.used == Use::Subscribe && result.outcome == Outcome::Ok {
        let mut running = env.daemon().await.into_iter().flat_map(|status| &status.subscriptions);
        let detected =
            running.find(|one| one.bucket.as_ref() == Some(&entry.bucket) && one.local_scope() == entry.keys.prefix);
        let writes = detected.and_then(|entry| entry.write_strategy.clone());
        let writes =
            writes.unwrap_or_else(|| format!("{}; {unprobed}", unprobed.strategy(WriteObservations::default())));
        let writes = format!(" (writes: {writes})");
        result = result.and(CheckResult::ok(format!("write not tested{writes}")).aside(writes));
    }
    result
}

async fn on_server(server: &S3Server, s3: &S3, entry: &Entry) -> CheckResult {
    let about = entry.about();
    let name = &entry.bucket;
    let S3Endpoint::Server(endpoint) = &s3.endpoint else { return CheckResult::skipped("s3.endpoint is a directory") };
    let bucket = match server.bucket(name) {
        Ok(bucket) => bucket.with_prefix(&entry.keys.prefix),
        Err(error) => return CheckResult::fail(format!("{about}: {error}"), "correct the name"),
    };
    let is_prefixed_source = entry.used == Use::Publish && !entry.keys.prefix.is_empty();
    match timeout(LIST_TIMEOUT, bucket.list(None)).await {
        Ok(Ok(page)) if is_prefixed_source && page.objects.is_empty() && page.next.is_none() => CheckResult::warn(
            format!("{about}, on {endpoint}: no object has this prefix"),
            "check the entry's 'prefix'",
        ),
        Ok(Ok(page)) => {
            let more = if page.next.is_some() { " or more" } else { "" };
            let objects = page.objects.iter().filter(|object| entry.keys.admits(object.key.as_str()));
            let number = counted(objects.count() as u64, "object");
            let unsigned = if matches!(server.signed_with().await, Ok(None)) { " without credentials" } else { "" };
            CheckResult::ok(format!("{about}, on {endpoint}: can be listed{unsigned} ({number}{more})"))
        }
        Ok(Err(BucketError::Missing(_))) if entry.is_created => {
            CheckResult::ok(format!("{about}: will be created on {endpoint} (s3:CreateBucket not tested)"))
        }
        Ok(Err(BucketError::Missing(_))) => CheckResult::fail(
            format!("{about}: does not exist on {endpoint}"),
            format!("create it: aws --endpoint-url {} s3 mb {}", quoted(endpoint), quoted(format!("s3://{name}"))),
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
            format!("{about}: listing on {endpoint} timed out after {} s", LIST_TIMEOUT.as_secs()),
            "check s3.endpoint and any firewall in between",
        ),
    }
}

/// Lists the local buckets, as a pattern does.
pub(super) async fn names(s3: Option<&S3>) -> Result<BTreeSet<String>, CheckResult> {
    match timeout(LIST_TIMEOUT, Buckets::names_at(s3)).await {
        Ok(listed) => listed.map_err(|error| CheckResult::fail(error.to_string(), error.remedy())),
        Err(_) => {
            Err(CheckResult::fail("listing the buckets timed out", "check s3.endpoint and any firewall in between"))
        }
    }
}

/// Checks that a bucket's folder can be created.
fn creatable_in(root: &Path, about: &str) -> CheckResult {
    let shown = root.display();
    let problem = match rhio_blobs::bucket::folder::root::names(root) {
        Ok(_) if is_read_only(root) => "it is read-only".to_owned(),
        Ok(_) => return CheckResult::ok(format!("{about}: will be created in {shown}")),
        Err(error) => error.to_string(),
    };
    CheckResult::fail(format!("{about}: cannot be created in {shown}: {problem}"), ErrorCode::BucketRoot.remedy())
}

/// Checks a folder without opening it as a bucket, which would delete the temporary files of a running daemon.
fn folder(root: &Path, name: &str, used: Use, about: &str) -> CheckResult {
    let path = root.join(name);
    let shown = path.display();
    let (problem, remedy) = match fs::metadata(&path) {
        Ok(found) if !found.is_dir() => {
            (" is not a directory".to_owned(), "replace it with a directory, or correct the bucket name".to_owned())
        }
        Ok(found) if used == Use::Subscribe && (found.permissions().readonly() || is_read_only(&path)) => {
            (" is read-only".to_owned(), "grant rhio's user write access".to_owned())
        }
        Ok(_) => match fs::read_dir(&path) {
            Ok(_) => return CheckResult::ok(format!("{about}: directory {shown} is readable")),
            Err(error) => (format!(": {error}"), "grant rhio's user read access".to_owned()),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            (" does not exist".to_owned(), format!("mkdir -p {}", quoted(&shown)))
        }
        Err(error) => (format!(": {error}"), "grant rhio's user access".to_owned()),
    };
    CheckResult::fail(format!("{about}: {shown}{problem}"), remedy)
}

/// Whether the mount or the owner forbids writes, which the mode bits do not show.
fn is_read_only(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_as_buckets_are_not_touched() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("in")).unwrap();
        fs::write(root.path().join("file"), "x").unwrap();
        assert_eq!(folder(root.path(), "in", Use::Subscribe, "destination").outcome, Outcome::Ok);
        assert_eq!(folder(root.path(), "file", Use::Publish, "source").outcome, Outcome::Fail);
        let missing = folder(root.path(), "out", Use::Publish, "source");
        assert!(missing.outcome == Outcome::Fail && missing.detail.ends_with("does not exist"), "{missing:?}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2, "no folder of rhio's was made");
    }
}
