//! The handlers that list, download and upload objects.

use std::io;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, TryStreamExt};
use rhio_api::model;
use rhio_api::operations::encoded;
use rhio_api::times::rfc3339;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::BlobHash;
use rhio_router::{CatalogObject, CatalogQuery, ObjectRef, PutRequest};
use serde::Deserialize;
use tracing::debug;

use super::error::{HttpResult, TryPath, TryQuery, refusal};
use super::preconditions::{self, Selection};
use super::status::{Shared, limit};
use crate::error_chain::root_cause;
use crate::server::{command, votes};
use crate::status::overview::Overview;

/// The header with an upload's expected hash.
pub const HASH_HEADER: HeaderName = HeaderName::from_static("x-rhio-hash");

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    node: Option<String>,
    bucket: Option<String>,
    #[serde(default)]
    prefix: String,
    glob: Option<String>,
    delimiter: Option<String>,
    cursor: Option<String>,
    limit: Option<usize>,
}

pub async fn catalog(State(overview): Shared, query: TryQuery<Listing>) -> HttpResult<Json<model::CatalogPage>> {
    let Query(query) = query?;
    let Listing { node, bucket, prefix, glob, delimiter, cursor, .. } = query;
    let query = CatalogQuery { node, bucket, prefix, glob, delimiter, cursor, limit: limit(query.limit)? };
    let page = command::router(&overview)?.catalog(query).await?;
    let mut objects: Vec<_> = page.objects.into_iter().map(describe).collect();
    votes::add_verdicts(&overview, &mut objects).await;
    let catalogs = page.catalogs.into_iter();
    let catalogs =
        catalogs.map(|one| model::Catalog { node: one.node, author: one.author.to_string(), bucket: one.bucket });
    Ok(Json(model::CatalogPage { objects, prefixes: page.prefixes, catalogs: catalogs.collect(), next: page.next }))
}

fn describe(object: CatalogObject) -> model::CatalogObject {
    model::CatalogObject {
        node: object.node,
        author: object.author.to_string(),
        bucket: object.bucket,
        key: object.key.as_str().to_owned(),
        size: object.size,
        hash: object.hash.map(|hash| hash.to_string()),
        modified: rfc3339(SystemTime::UNIX_EPOCH + Duration::from_millis(object.modified)),
        local: object.is_local,
        content_type: object.content_type,
        verdict: None,
    }
}

fn parse_hash(text: &str, error: &str) -> Result<BlobHash, CommandError> {
    text.to_ascii_lowercase().parse().map_err(|_| CommandError::invalid(error))
}

/// Other parameters are ignored, because download tools add their own.
#[derive(Default, Deserialize)]
pub struct Download {
    /// Also read an object that `require: valid` holds back.
    #[serde(default)]
    unvalidated: bool,
}

pub async fn content_by_hash(
    State(overview): Shared,
    path: TryPath<String>,
    query: TryQuery<Download>,
    method: Method,
    headers: HeaderMap,
) -> HttpResult {
    let hash = parse_hash(&path?.0, "expected a hash of 64 hex digits, or NODE/BUCKET/KEY")?;
    Ok(content(&overview, ObjectRef::Hash(hash), query?.0, &method, &headers).await?)
}

pub async fn content_by_path(
    State(overview): Shared,
    path: TryPath<(String, String, String)>,
    method: Method,
    headers: HeaderMap,
) -> HttpResult {
    let Path((node, bucket, key)) = path?;
    Ok(content(&overview, ObjectRef::Path { node, bucket, key }, Download::default(), &method, &headers).await?)
}

async fn content(
    overview: &Overview,
    reference: ObjectRef,
    download: Download,
    method: &Method,
    headers: &HeaderMap,
) -> Result<Response, CommandError> {
    let router = command::router(overview)?;
    let object = router.stat(reference).await?;
    let unreadable = || CommandError::conflict("the author cannot read this object, so it has no content");
    let etag = format!("\"{}\"", object.hash.ok_or_else(unreadable)?);
    let size = object.size;
    let selection = preconditions::select(method, headers, &etag, size);
    let validators = [(header::ETAG, etag), (header::ACCEPT_RANGES, "bytes".to_owned())];
    let (status, content_range, range) = match selection {
        Selection::Whole => (StatusCode::OK, None, 0..size),
        Selection::Part(range) => {
            let content_range = [(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1))];
            (StatusCode::PARTIAL_CONTENT, Some(content_range), range)
        }
        Selection::NotModified => {
            // Without it, the framework would state the length of the empty body.
            let length = [(header::CONTENT_LENGTH, size.to_string())];
            return Ok((StatusCode::NOT_MODIFIED, validators, length).into_response());
        }
        Selection::PreconditionFailed => {
            let error =
                CommandError::new(ErrorKind::PreconditionFailed, "the object's hash is not the one in If-Match");
            return Ok((validators, refusal(error)).into_response());
        }
        Selection::BadRange(reason) => {
            let content_range = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
            let error = CommandError::new(ErrorKind::InvalidRange, reason);
            return Ok((validators, content_range, refusal(error)).into_response());
        }
    };
    // The content is a peer's, and shares an origin with the dashboard's token: a browser must only ever save it.
    let representation = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, attachment(object.key.as_str())),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox".to_owned()),
        (header::CONTENT_LENGTH, (range.end - range.start).to_string()),
    ];
    let body = if method == Method::HEAD {
        Body::empty()
    } else {
        let bytes = if download.unvalidated {
            router.read_unvalidated(&object, range).await?
        } else {
            router.read(&object, range).await?
        };
        // An error aborts the connection short of Content-Length.
        Body::from_stream(bytes.map_err(|error| {
            debug!(status = error.kind.status(), error = error.reason, "aborted a download");
            io::Error::other(error.reason)
        }))
    };
    // The echo confirms to an uploader that the bucket has this content, although the catalog may lag.
    let expected = headers.get(HASH_HEADER).and_then(|hash| hash.to_str().ok()?.parse::<BlobHash>().ok());
    let confirmation = match expected.filter(|hash| object.hash == Some(*hash)) {
        Some(hash) => router.is_in_bucket(&object).await.then(|| [(HASH_HEADER, hash.to_string())]),
        None => None,
    };
    Ok((status, validators, content_range, representation, confirmation, body).into_response())
}

/// `Content-Disposition` with the key's last segment as the file name (RFC 6266).
fn attachment(key: &str) -> String {
    let name = key.rsplit(['/', '\\']).next().unwrap_or_default().trim_start_matches('.');
    let is_bidi = |c| matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let name: String = name.chars().take(255).map(|c| if c.is_control() || is_bidi(c) { '_' } else { c }).collect();
    let name = if name.is_empty() { "object" } else { &name };
    let ascii = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_. ".contains(c), "_");
    format!("attachment; filename=\"{ascii}\"; filename*=UTF-8''{}", encoded(name))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Destination {
    bucket: Option<String>,
    key: String,
}

pub async fn upload_by_path(
    State(overview): Shared,
    path: TryPath<Destination>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult<Json<model::StoredObject>> {
    Ok(Json(upload(&overview, path?.0, &headers, body).await?))
}

pub async fn upload_by_query(
    State(overview): Shared,
    query: TryQuery<Destination>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult<Json<model::StoredObject>> {
    Ok(Json(upload(&overview, query?.0, &headers, body).await?))
}

async fn upload(
    overview: &Overview,
    Destination { bucket, key }: Destination,
    headers: &HeaderMap,
    body: Body,
) -> Result<model::StoredObject, CommandError> {
    // Ignoring one of these would overwrite what the client means to keep.
    let unsupported = [header::CONTENT_RANGE, header::IF_MATCH, header::IF_NONE_MATCH];
    if let Some(name) = unsupported.iter().find(|name| headers.contains_key(*name)) {
        return Err(CommandError::invalid(format!("an upload replaces the whole object, and does not support {name}")));
    }
    let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let hash = text(HASH_HEADER).map(|hash| parse_hash(&hash, "X-Rhio-Hash must be 64 hex digits")).transpose()?;
    let size = body.size_hint().exact();
    let content_type = text(header::CONTENT_TYPE);
    let request = PutRequest { bucket: bucket.filter(|name| !name.is_empty()), key, size, content_type, hash };
    // The first read of the body sends `100 Continue`, so the router can refuse before the client sends anything.
    let chunks = body.into_data_stream().map_err(|error| io::Error::other(root_cause(&error))).boxed();
    let stored = command::router(overview)?.put(request, chunks).await?;
    Ok(model::StoredObject { bucket: stored.bucket, key: stored.key, hash: stored.hash.to_string(), size: stored.size })
}
