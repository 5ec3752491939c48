//! HeadObject and GetObject.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;
use rhio_blobs::bucket::s3::gateway::{self, Code, ObjectRequest, S3Error};
use rhio_config::GatewayBucket;
use rhio_core::backoff::Backoff;
use rhio_core::object::Attributes;
use rhio_router::{CatalogObject, Router};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::response::{from_router, unavailable};
use crate::server::http::preconditions::{self, Selection, Times};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long the catalog may take to list a new version.
const MAX_LAG: Duration = Duration::from_secs(10);
const PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");

/// Serves the key's version in the catalog. If the author no longer has that one, waits for the catalog to catch up.
pub async fn get(
    router: &Arc<Router>,
    source: &GatewayBucket,
    request: &ObjectRequest,
    parts: &Parts,
) -> Result<Response, S3Error> {
    let (mut object, mut attributes) = stat(router, source, &request.key).await?;
    let mut failing_since = None;
    let mut delays = BACKOFF.start();
    loop {
        let error = match get_version(router, &object, &attributes, request, parts).await {
            Err(error) if error.code.status().is_server_error() => error,
            outcome => return outcome,
        };
        if failing_since.get_or_insert_with(Instant::now).elapsed() >= MAX_LAG {
            return Err(explained(router, &object, error).await);
        }
        let failed = object.hash;
        let may_be_stale =
            error.code == Code::ServiceUnavailable && failed.is_some() && router.is_author_online(&object);
        if may_be_stale {
            sleep(delays.next_delay()).await;
        }
        (object, attributes) = stat(router, source, &request.key).await?;
        // A stale version is retried even with the same hash: the key may have been rewritten with the same content.
        if !may_be_stale && object.hash == failed {
            return Err(explained(router, &object, error).await);
        }
    }
}

/// Adds the cause and remedy, if they are at the author.
async fn explained(router: &Router, object: &CatalogObject, mut error: S3Error) -> S3Error {
    if error.code == Code::ServiceUnavailable
        && let Some(explanation) = router.explain_unavailable(object).await
    {
        error.message = format!("{}; {explanation}", error.message);
    }
    error
}

async fn stat(router: &Router, source: &GatewayBucket, key: &str) -> Result<(CatalogObject, Attributes), S3Error> {
    let found = router.stat_key(&source.node, &source.bucket, key).await.map_err(from_router)?;
    found.ok_or_else(|| S3Error::new(Code::NoSuchKey, "the key does not exist"))
}

async fn get_version(
    router: &Arc<Router>,
    object: &CatalogObject,
    attributes: &Attributes,
    request: &ObjectRequest,
    parts: &Parts,
) -> Result<Response, S3Error> {
    let hash = object.hash.ok_or_else(|| unavailable("the author cannot read this object"))?;
    let etag = gateway::etag(&hash);
    let size = object.size;
    let (status, range) = select(object, &etag, request.part_number, &parts.headers)?;
    let mut metadata = gateway::object_headers(attributes);
    metadata.extend(request.overrides.clone());
    let representation = [
        (header::ETAG, etag),
        (header::LAST_MODIFIED, gateway::http_date(object.modified)),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::CONTENT_LENGTH, (range.end - range.start).to_string()),
    ];
    let content_range = (status == StatusCode::PARTIAL_CONTENT)
        .then(|| [(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1))]);
    let parts_count = request.part_number.map(|_| [(PARTS_COUNT, "1")]);
    let has_body = parts.method == Method::GET && status != StatusCode::NOT_MODIFIED;
    let body = if has_body { content(router, object, range).await? } else { Body::empty() };
    Ok((status, metadata, representation, content_range, parts_count, body).into_response())
}

/// The response's status, and the bytes that it describes. Every object has one part, as its ETag says.
fn select(
    object: &CatalogObject,
    etag: &str,
    part_number: Option<usize>,
    headers: &HeaderMap,
) -> Result<(StatusCode, Range<u64>), S3Error> {
    let CatalogObject { size, modified, .. } = *object;
    let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
    match preconditions::select_s3(headers, etag, Times { modified, now }, size) {
        Selection::Whole => match part_number {
            Some(number @ 2..) => Err(S3Error::new(Code::InvalidPartNumber, "the object has one part")
                .with("PartNumberRequested", number.to_string())
                .with("ActualPartCount", "1")),
            // `Content-Range` cannot describe an empty part.
            Some(_) if size > 0 => Ok((StatusCode::PARTIAL_CONTENT, 0..size)),
            _ => Ok((StatusCode::OK, 0..size)),
        },
        Selection::Part(range) => Ok((StatusCode::PARTIAL_CONTENT, range)),
        Selection::NotModified => Ok((StatusCode::NOT_MODIFIED, 0..size)),
        Selection::PreconditionFailed => {
            let condition = if headers.contains_key(header::IF_MATCH) { "If-Match" } else { "If-Unmodified-Since" };
            let error = S3Error::new(Code::PreconditionFailed, format!("{condition} does not hold"));
            Err(error.with("Condition", condition))
        }
        Selection::BadRange(reason) => {
            let requested = headers.get(header::RANGE).and_then(|value| value.to_str().ok()).unwrap_or_default();
            // The AWS Common Runtime recognizes an empty object by `ActualObjectSize`.
            let error = S3Error::new(Code::InvalidRange, reason).with("RangeRequested", requested);
            Err(error.with("ActualObjectSize", size.to_string()))
        }
    }
}

/// Returns once the first bytes are verified. A later error aborts the connection short of `Content-Length`.
async fn content(router: &Arc<Router>, object: &CatalogObject, range: Range<u64>) -> Result<Body, S3Error> {
    let chunks = router.read_cached(object, range).await.map_err(from_router)?;
    Ok(Body::from_stream(chunks.map_err(|error| {
        debug!(error = error.reason, "aborted an S3 gateway download");
        io::Error::other(error.reason)
    })))
}
