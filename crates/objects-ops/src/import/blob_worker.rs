//! Fetches the blobs that replicated messages reference by content hash. It stores each in the import bucket with the
//! hash as its key, retries for a day, and publishes a NATS event with the outcome.
//!
//! A blob's metadata names its author, so this node does not publish it as its own if that bucket is published.

use std::sync::Arc;
use std::time::Duration;

use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::{Condition, ObjectMetadata, WriteKind};
use rhio_core::object::{Attributes, ObjectKey};
use rhio_core::settings::router::Import;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::supervisor::{BoxedTask, MAX_BACKOFF, retry};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::blob_download;
use super::origin_probe::PassedProbes;
use super::target::{self, ImportTarget};
use rhio_objects::blob_requests::BlobRequest;
use rhio_objects::bucket::capabilities;
use rhio_objects::context::Context;
use rhio_objects::events;
use rhio_objects::store::transfers::Direction;
use rhio_objects::writer::inspect::has_content;

pub const SUBJECT: &str = "rhio.events.blob";
const MAX_CONCURRENT: usize = 4;
/// How long a failing fetch is retried: a link may be down for the night.
const RETRY_TIMEOUT_MS: u64 = 24 * 3_600_000;
/// After this many attempts, `If-None-Match` is left out if something can take its place. A versioned bucket may take a
/// deleted object for an existing one.
const CONDITIONAL_ATTEMPTS: u32 = 2;
/// The longest sleep without a due request.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const EVENT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The event's payload. Fields may be added.
#[derive(Debug, Serialize)]
struct BlobEvent<'a> {
    hash: String,
    /// `stored`, `waiting` (the first attempt has failed, and it is retried) or `failed`.
    outcome: &'a str,
    /// The destination; `null` if no bucket is configured.
    bucket: Option<&'a str>,
    key: Option<&'a str>,
    size: Option<u64>,
    reason: Option<&'a str>,
    /// The subject and the author of the message that references it.
    subject: &'a str,
    author: String,
    /// RFC 3339.
    time: String,
}

struct StoredBlob {
    key: ObjectKey,
    size: u64,
}

pub fn run(cx: Arc<Context>, import: Import, stop: CancellationToken) -> BoxedTask {
    Box::pin(async move {
        let import = Arc::new(import);
        let probes = Arc::new(PassedProbes::default());
        let loading = retry("failed to load pending blob requests", MAX_BACKOFF, || cx.blob_requests.load());
        if stop.run_until_cancelled(loading).await.is_none() {
            return;
        }
        let mut running = JoinSet::new();
        loop {
            while running.len() < MAX_CONCURRENT
                && let Some(request) = cx.blob_requests.take(now_millis())
            {
                let cx = Arc::clone(&cx);
                let import = Arc::clone(&import);
                let probes = Arc::clone(&probes);
                running.spawn(async move { attempt(&cx, &import, &probes, request).await });
            }
            let due = cx.blob_requests.next_due().filter(|_| running.len() < MAX_CONCURRENT);
            let wait = due.map_or(IDLE_INTERVAL, |due| Duration::from_millis(due.saturating_sub(now_millis()).max(1)));
            tokio::select! {
                () = stop.cancelled() => return,
                () = cx.blob_requests.changed() => {}
                Some(_) = running.join_next() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    })
}

/// Makes one attempt, publishes its outcome, and then removes the request or schedules a retry.
async fn attempt(cx: &Context, import: &Import, probes: &PassedProbes, request: BlobRequest) {
    let target = import_target(cx, import);
    let fetched = match &target {
        Ok(target) => fetch(cx, target, probes, &request).await.map_err(|failure| {
            let cause =
                if failure.kind == ErrorKind::Conflict { ErrorCode::BlobRefused } else { ErrorCode::BlobUnavailable };
            Diagnostic::new(cause, failure.reason)
        }),
        Err(diagnostic) => Err(diagnostic.clone()),
    };
    let bucket = target.as_ref().ok().map(|target| target.bucket.name());
    let hash = request.hash;
    let now = now_millis();
    let is_finished = match fetched {
        Ok(stored) => {
            info!(
                code = "blob_stored",
                %hash,
                bucket,
                key = %stored.key,
                size = stored.size,
                "stored a blob referenced by a message"
            );
            publish_event(cx, &request, "stored", bucket, Ok(&stored)).await;
            true
        }
        Err(diagnostic) => {
            let reason = diagnostic.to_string();
            let is_expired = now.saturating_sub(request.since) > RETRY_TIMEOUT_MS;
            let is_first = cx.blob_requests.attempts(&hash) == 0;
            cx.blob_requests.record_failure(&hash, diagnostic);
            // Without a bucket, applications need not wait. The blob is still fetched if one is configured in time.
            let has_failed = if target.is_err() { is_first } else { is_expired };
            if has_failed {
                warn!(
                    code = "blob_fetch_failed",
                    %hash,
                    subject = request.subject,
                    error = %reason,
                    "failed to fetch a blob referenced by a message; fix the cause, then republish the message"
                );
                publish_event(cx, &request, "failed", bucket, Err(&reason)).await;
            } else if is_first {
                info!(
                    code = "blob_fetch_retrying",
                    %hash,
                    subject = request.subject,
                    error = %reason,
                    "cannot fetch a blob referenced by a message yet; retrying for up to a day"
                );
                publish_event(cx, &request, "waiting", bucket, Err(&reason)).await;
            }
            if is_expired {
                // This only counts the loss for the health report. The request is removed below.
                cx.blob_requests.abandon();
            }
            is_expired
        }
    };
    if !is_finished {
        cx.blob_requests.retry(&hash, now);
    } else if let Err(error) = cx.blob_requests.remove(&hash).await {
        warn!(
            code = "blob_request_cleanup_failed",
            %hash,
            %error,
            "failed to remove a finished blob request from the state stream; retrying"
        );
        cx.blob_requests.retry(&hash, now);
    }
}

/// The bucket that `import.bucket` names, whether or not it is published. The default is the first published one.
fn import_target(cx: &Context, import: &Import) -> Result<ImportTarget, Diagnostic> {
    let no_bucket = |message: String| Diagnostic::new(ErrorCode::BlobNoBucket, message);
    match &import.bucket {
        Some(name) if cx.registry.publication(name).is_none() => {
            let bucket = cx.store.find_bucket(name).map_err(|diagnostic| no_bucket(diagnostic.to_string()))?;
            Ok(ImportTarget { bucket, publication: None })
        }
        _ => target::find(cx, import, None)
            .map_err(|_| no_bucket("'import.bucket' is not set, and this node publishes no bucket by name".to_owned())),
    }
}

async fn fetch(
    cx: &Context,
    target: &ImportTarget,
    probes: &PassedProbes,
    request: &BlobRequest,
) -> Result<StoredBlob, CommandError> {
    let key = ObjectKey::new(request.hash.to_string())
        .map_err(|error| CommandError::new(ErrorKind::Internal, error.to_string()))?;
    if let Some(stored) = find_existing(target, request, &key).await? {
        return Ok(stored);
    }
    let download = blob_download::start(cx, request.hash, request.author).await.map_err(CommandError::unavailable)?;
    let size = download.sources.size();
    let peer = download.sources.peer();
    let progress = cx.store.transfers.begin(Direction::Receive, target.bucket.name(), &key, size, peer);
    let (to, source) = blob_download::source(request.hash, size);
    let metadata =
        ObjectMetadata::of_author(Attributes::default(), request.hash.to_string(), request.author.to_string());
    if target.publication.is_some() {
        probes.require(cx, &*target.bucket, &key, size, &metadata).await?;
    }
    // An application may write the key during the download.
    let kind = if size <= capabilities(&*target.bucket).buffered_part_size(size) {
        WriteKind::Put
    } else {
        WriteKind::CompleteUpload
    };
    let checked = target.bucket.check_condition(&key, kind, &Condition::Absent).await;
    checked.map_err(|error| CommandError::unavailable(error.to_string()))?;
    let omits_header = cx.blob_requests.attempts(&request.hash) >= CONDITIONAL_ATTEMPTS
        && target.bucket.check_condition(&key, kind, &Condition::AbsentWithoutHeader).await.is_ok();
    let condition = if omits_header { Condition::AbsentWithoutHeader } else { Condition::Absent };
    let storing = target::store(cx, target, &key, source, &metadata, &condition, &progress);
    match tokio::join!(storing, blob_download::feed(download, to)) {
        (Ok(put), _) if put.hash == request.hash => Ok(StoredBlob { key, size }),
        (Ok(_), _) => Err(CommandError::unavailable("another client overwrote the object during the transfer")),
        (Err(_), Err(reason)) => Err(CommandError::unavailable(reason)),
        (Err(failure), Ok(())) => Err(failure),
    }
}

/// An existing object with this content. Fails if the blob's key has other content, which is never overwritten.
async fn find_existing(
    target: &ImportTarget,
    request: &BlobRequest,
    key: &ObjectKey,
) -> Result<Option<StoredBlob>, CommandError> {
    if let Some(publication) = &target.publication
        && let Some(location) = publication.locate(&request.hash).await
    {
        return Ok(Some(StoredBlob { key: location.key, size: location.size }));
    }
    let object = target.bucket.head(key).await.map_err(|error| CommandError::unavailable(error.to_string()))?;
    let Some(object) = object else { return Ok(None) };
    let is_same = has_content(&*target.bucket, key, &object, &request.hash, object.size).await;
    if !is_same.map_err(|error| CommandError::unavailable(error.to_string()))? {
        let bucket = target.bucket.name();
        let message = format!("key '{key}' in bucket '{bucket}' already holds an object with different content");
        return Err(CommandError::conflict(message));
    }
    Ok(Some(StoredBlob { key: key.clone(), size: object.size }))
}

/// Retries until NATS has confirmed the event, because no later attempt would repeat it.
async fn publish_event(
    cx: &Context,
    request: &BlobRequest,
    outcome: &str,
    bucket: Option<&str>,
    result: Result<&StoredBlob, &str>,
) {
    let stored = result.ok();
    let event = BlobEvent {
        hash: request.hash.to_string(),
        outcome,
        bucket,
        key: stored.map(|stored| stored.key.as_str()),
        size: stored.map(|stored| stored.size),
        reason: result.err(),
        subject: &request.subject,
        author: request.author.to_string(),
        time: events::now(),
    };
    // A repeat after a crash has the same id.
    let id = format!("{} {} {outcome}", request.hash, request.since);
    while let Err(error) = events::publish(cx, SUBJECT, &id, &event).await {
        warn!(
            code = "blob_event_failed",
            hash = %request.hash,
            %error,
            "failed to publish a blob event on rhio.events.blob; check the NATS connection"
        );
        tokio::time::sleep(EVENT_RETRY_DELAY).await;
    }
}
