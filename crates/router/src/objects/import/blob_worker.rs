//! Puts blobs that messages have named into the bucket for imports, and tells apps what became of each.
//!
//! A blob is stored with an origin mark, so it stays out of the catalog if that bucket is published.

use std::sync::Arc;
use std::time::Duration;

use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::{Condition, Labels};
use rhio_core::object::{Attributes, ObjectKey};
use rhio_core::settings::router::Import;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::blob_download;
use super::place::{self, Place};
use crate::objects::blob_requests::BlobRequest;
use crate::objects::context::Context;
use crate::objects::events;
use crate::objects::store::transfers::Direction;
use crate::objects::writer::inspect::has_content;
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{Job, MAX_BACKOFF, retry};
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// The subject of the event.
pub const SUBJECT: &str = "rhio.events.blob";
/// Blobs that are brought at once.
const AT_ONCE: usize = 4;
/// How long a failing fetch is retried: a link may be down for the night.
const RETRY_TIMEOUT_MS: u64 = 24 * 3_600_000;
/// Attempts that write only where nothing is: a server that keeps versions may take what was deleted for something.
const CAREFUL: u32 = 2;
/// How long nothing is looked at that is not known yet.
const IDLE: Duration = Duration::from_secs(60);

/// The message. Fields may be added.
#[derive(Debug, Serialize)]
struct Told<'a> {
    hash: String,
    /// `stored`, `waiting` (it could not be had at first, and is tried again) or `failed`.
    outcome: &'a str,
    /// Where it is, or is to be; `null` when there is no bucket for it.
    bucket: Option<&'a str>,
    key: Option<&'a str>,
    size: Option<u64>,
    /// Why it is not here.
    reason: Option<&'a str>,
    /// The subject of the message that has named it, and the node that has signed that.
    subject: &'a str,
    author: String,
    /// RFC 3339.
    time: String,
}

/// An object that is here.
struct Here {
    key: ObjectKey,
    size: u64,
}

/// Brings what messages name, until stopped.
pub fn run(cx: Arc<Context>, import: Import, stop: CancellationToken) -> Job {
    Box::pin(async move {
        let import = Arc::new(import);
        let loading = retry("failed to load pending blob requests", MAX_BACKOFF, || cx.blob_requests.load());
        if stop.run_until_cancelled(loading).await.is_none() {
            return;
        }
        let mut running = JoinSet::new();
        loop {
            while running.len() < AT_ONCE
                && let Some(request) = cx.blob_requests.take(now_millis())
            {
                let (cx, import) = (Arc::clone(&cx), Arc::clone(&import));
                running.spawn(async move { attend(&cx, &import, request).await });
            }
            let due = cx.blob_requests.next_due().filter(|_| running.len() < AT_ONCE);
            let wait = due.map_or(IDLE, |due| Duration::from_millis(due.saturating_sub(now_millis()).max(1)));
            tokio::select! {
                () = stop.cancelled() => return,
                () = cx.blob_requests.changed() => {}
                Some(_) = running.join_next() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    })
}

/// Does what can be done about one now.
async fn attend(cx: &Context, import: &Import, request: BlobRequest) {
    let place = place(cx, import);
    let brought = match &place {
        Ok(place) => bring(cx, place, &request).await.map_err(|failure| {
            let cause =
                if failure.kind == ErrorKind::Conflict { ErrorCode::BlobRefused } else { ErrorCode::BlobUnavailable };
            Diagnostic::new(cause, failure.reason)
        }),
        Err(diagnostic) => Err(diagnostic.clone()),
    };
    let bucket = place.as_ref().ok().map(|place| place.bucket.name());
    let (hash, now) = (request.hash, now_millis());
    let over = match brought {
        Ok(here) => {
            info!(
                code = "blob_stored",
                %hash,
                bucket,
                key = %here.key,
                size = here.size,
                "stored a blob referenced by a message"
            );
            tell(cx, &request, "stored", bucket, Ok(&here)).await
        }
        Err(diagnostic) => {
            let reason = diagnostic.to_string();
            let is_expired = now.saturating_sub(request.since) > RETRY_TIMEOUT_MS;
            let is_first = cx.blob_requests.tries(&hash) == 0;
            cx.blob_requests.failed(&hash, diagnostic);
            // Without a bucket apps need not wait. The blob is still fetched if one is configured in time.
            let has_failed = if place.is_err() { is_first } else { is_expired };
            let mut is_told = true;
            if has_failed {
                warn!(
                    code = "blob_fetch_failed",
                    %hash,
                    subject = request.subject,
                    error = %reason,
                    "failed to fetch a blob referenced by a message; fix the cause, then republish the message"
                );
                is_told = tell(cx, &request, "failed", bucket, Err(&reason)).await;
            } else if is_first {
                info!(
                    code = "blob_fetch_retrying",
                    %hash,
                    subject = request.subject,
                    error = %reason,
                    "cannot fetch a blob referenced by a message yet; retrying for up to a day"
                );
                tell(cx, &request, "waiting", bucket, Err(&reason)).await;
            }
            if is_expired && is_told {
                cx.blob_requests.abandon();
            }
            is_expired && is_told
        }
    };
    if !over {
        cx.blob_requests.again(&hash, now);
    } else if let Err(error) = cx.blob_requests.end(&hash).await {
        warn!(
            code = "blob_request_cleanup_failed",
            %hash,
            %error,
            "failed to remove a finished blob request from the state stream; retrying"
        );
        cx.blob_requests.again(&hash, now);
    }
}

/// Where it goes: into the bucket for imports, whether that is published or not.
fn place(cx: &Context, import: &Import) -> Result<Place, Diagnostic> {
    let nowhere = |words: String| Diagnostic::new(ErrorCode::BlobNoBucket, words);
    match &import.bucket {
        Some(name) if cx.registry.publication(name).is_none() => {
            let bucket = cx.store.find_bucket(name).map_err(|diagnostic| nowhere(diagnostic.to_string()))?;
            Ok(Place { bucket, publication: None })
        }
        _ => place::find(cx, import, None)
            .map_err(|_| nowhere("'import.bucket' is not set, and this node publishes no bucket".to_owned())),
    }
}

async fn bring(cx: &Context, place: &Place, request: &BlobRequest) -> Result<Here, CommandError> {
    let key = ObjectKey::new(request.hash.to_string())
        .map_err(|error| CommandError::new(ErrorKind::Internal, error.to_string()))?;
    if let Some(here) = find(place, request, &key).await? {
        return Ok(here);
    }
    let download = blob_download::start(cx, request.hash, request.author).await.map_err(CommandError::unavailable)?;
    let size = download.sources().size();
    let peer = download.sources().peer();
    let progress = cx.store.transfers.begin(Direction::Receive, place.bucket.name(), &key, size, peer);
    let (to, source) = blob_download::source(request.hash, size);
    let labels = Labels::of_author(Attributes::default(), request.hash.to_string(), request.author.to_string());
    // Somebody may put another object there meanwhile.
    let condition = if cx.blob_requests.tries(&request.hash) < CAREFUL { Condition::Absent } else { Condition::None };
    let keeping = place::keep(cx, place, &key, source, (&labels, &condition), &progress);
    match tokio::join!(keeping, blob_download::feed(download, to)) {
        (Ok(put), _) if put.hash == request.hash => Ok(Here { key, size }),
        (Ok(_), _) => Err(CommandError::unavailable("another client overwrote the object during the transfer")),
        (Err(_), Err(reason)) => Err(CommandError::unavailable(reason)),
        (Err(failure), Ok(())) => Err(failure),
    }
}

/// An object with this content that is there already. What is no blob's is left alone.
async fn find(place: &Place, request: &BlobRequest, key: &ObjectKey) -> Result<Option<Here>, CommandError> {
    if let Some(location) = place.publication.as_ref().and_then(|publication| publication.locate(&request.hash)) {
        return Ok(Some(Here { key: location.key, size: location.size }));
    }
    let failed = |error: String| CommandError::unavailable(error);
    let Some(object) = place.bucket.head(key).await.map_err(|error| failed(error.to_string()))? else {
        return Ok(None);
    };
    let same = has_content(&*place.bucket, key, &object, (&request.hash, object.size)).await;
    let same = same.map_err(|error| failed(error.to_string()))?;
    if !same {
        return Err(CommandError::conflict(format!(
            "key '{key}' in bucket '{}' already holds an object with different content",
            place.bucket.name()
        )));
    }
    Ok(Some(Here { key: key.clone(), size: object.size }))
}

/// Returns whether NATS has it.
async fn tell(
    cx: &Context,
    request: &BlobRequest,
    outcome: &str,
    bucket: Option<&str>,
    what: Result<&Here, &str>,
) -> bool {
    let (here, reason) = (what.ok(), what.err());
    let told = Told {
        hash: request.hash.to_string(),
        outcome,
        bucket,
        key: here.map(|here| here.key.as_str()),
        size: here.map(|here| here.size),
        reason,
        subject: &request.subject,
        author: request.author.to_string(),
        time: events::now(),
    };
    // After a crash it may be said again; the id is the same then.
    let told = events::tell(cx, SUBJECT, &format!("{} {} {outcome}", request.hash, request.since), &told).await;
    if let Err(error) = &told {
        warn!(
            code = "blob_event_failed",
            hash = %request.hash,
            %error,
            "failed to publish a blob event on rhio.events.blob; check the NATS connection"
        );
    }
    told.is_ok()
}
