//! The stand-in's HTTP server. It has ListObjectsV2, and HEAD, GET, PUT and DELETE of objects with their conditions.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use axum::body::Body;
use axum::extract::{Query, State};
use axum::handler::Handler as _;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use rhio_blobs::bucket::s3::gateway::http_date;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::bucket::{Bucket, Object};

/// The name of its only bucket.
pub const BUCKET: &str = "bucket";
const MAX_KEYS: usize = 1000;

type Parameters = HashMap<String, String>;

#[derive(Debug, Default)]
struct Shared {
    bucket: Mutex<Bucket>,
    requests: Mutex<BTreeMap<&'static str, u64>>,
    /// The first request that it could not serve.
    unsupported: Mutex<Option<String>>,
}

/// A server on loopback. It stops on drop.
#[derive(Debug)]
pub struct MemoryS3 {
    address: SocketAddr,
    shared: Arc<Shared>,
    _task: JoinSet<std::io::Result<()>>,
}

impl MemoryS3 {
    pub async fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot bind a TCP port")?;
        let address = listener.local_addr()?;
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        let shared = Arc::<Shared>::default();
        let mut task = JoinSet::new();
        task.spawn(axum::serve(listener, handle.with_state(Arc::clone(&shared))).into_future());
        Ok(Self { address, shared, _task: task })
    }

    /// `http://127.0.0.1:<port>`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.shared.bucket.lock()
    }

    /// The requests of each kind since the last [`reset_requests`](Self::reset_requests).
    pub fn requests(&self) -> BTreeMap<&'static str, u64> {
        self.shared.requests.lock().clone()
    }

    pub fn reset_requests(&self) {
        self.shared.requests.lock().clear();
    }

    /// Fails if it has had a request that it does not implement, such as for the content of a synthetic object.
    pub fn check_requests(&self) -> anyhow::Result<()> {
        let unsupported = self.shared.unsupported.lock().clone();
        ensure!(unsupported.is_none(), "the S3 stand-in cannot serve {}", unsupported.unwrap_or_default());
        Ok(())
    }
}

async fn handle(
    State(shared): State<Arc<Shared>>,
    method: Method,
    uri: Uri,
    parameters: Query<Parameters>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    // The benchmarks' keys need no decoding.
    let key = uri.path().split_once(BUCKET).map_or("", |(_, key)| key.trim_start_matches('/'));
    let is_listing = key.is_empty()
        && parameters.contains_key("list-type")
        && parameters.get("delimiter").is_none_or(String::is_empty);
    let is_plain =
        !key.is_empty() && parameters.keys().all(|name| name == "x-id") && !headers.contains_key("x-amz-copy-source");
    let bucket = &shared.bucket;
    let (kind, response) = match method {
        Method::GET if is_listing => ("LIST", list(bucket, &parameters)),
        Method::HEAD if is_plain => ("HEAD", read(bucket, key, &headers, false)),
        Method::GET if is_plain => ("GET", read(bucket, key, &headers, true)),
        Method::PUT if is_plain => ("PUT", Some(write(bucket, key, &headers, &body))),
        Method::DELETE if is_plain => ("DELETE", Some(delete(bucket, key, &headers))),
        _ => ("other", None),
    };
    *shared.requests.lock().entry(kind).or_default() += 1;
    response.unwrap_or_else(|| {
        shared.unsupported.lock().get_or_insert_with(|| format!("{method} {uri}"));
        error(StatusCode::NOT_IMPLEMENTED, "NotImplemented")
    })
}

fn error(status: StatusCode, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}

fn list(bucket: &Mutex<Bucket>, parameters: &Parameters) -> Option<Response> {
    let parameter = |name: &str| parameters.get(name).map_or("", String::as_str);
    let max = parameter("max-keys").parse().unwrap_or(MAX_KEYS).min(MAX_KEYS);
    let after = parameter("continuation-token").max(parameter("start-after"));
    let mut page = bucket.lock().list(parameter("prefix"), after, max + 1);
    let is_truncated = page.len() > max;
    page.truncate(max);
    let mut xml = format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>");
    if let Some((last, ..)) = page.last().filter(|_| is_truncated) {
        write!(xml, "<NextContinuationToken>{last}</NextContinuationToken>").ok()?;
    }
    let mut date = (None, String::new());
    for (key, size, etag, modified) in page {
        if date.0 != Some(modified) {
            date = (Some(modified), Timestamp::from_second(modified).ok()?.to_string());
        }
        write!(xml, "<Contents><Key>{key}</Key><LastModified>{}</LastModified>", date.1).ok()?;
        write!(xml, "<ETag>&quot;{etag}&quot;</ETag><Size>{size}</Size></Contents>").ok()?;
    }
    Some((xml + "</ListBucketResult>").into_response())
}

fn meets_conditions(headers: &HeaderMap, object: Option<&Object>) -> bool {
    let has_etag = |etag: &str| object.is_some_and(|object| object.etag == etag.trim_matches('"'));
    headers.get("if-match").is_none_or(|etag| etag.to_str().is_ok_and(has_etag))
        && !(headers.contains_key("if-none-match") && object.is_some())
}

fn read(bucket: &Mutex<Bucket>, key: &str, headers: &HeaderMap, has_body: bool) -> Option<Response> {
    let Some(object) = bucket.lock().get(key) else { return Some(error(StatusCode::NOT_FOUND, "NoSuchKey")) };
    if !meets_conditions(headers, Some(&object)) {
        return Some(error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed"));
    }
    let mut response = Response::builder()
        .header("etag", format!("\"{}\"", object.etag))
        .header("last-modified", http_date(object.modified as u64 * 1000));
    for (name, value) in &object.metadata {
        response = response.header(name, value);
    }
    if !has_body {
        return response.header("content-length", object.size).body(Body::empty()).ok();
    }
    let mut content = object.content.clone()?;
    if let Some(range) = headers.get("range") {
        let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
        content = content.slice_ref(content.get(first.parse::<usize>().ok()?..=last.parse().ok()?)?);
        response = response.status(StatusCode::PARTIAL_CONTENT);
        response = response.header("content-range", format!("bytes {first}-{last}/{}", object.size));
    }
    response.body(content.into()).ok()
}

fn write(bucket: &Mutex<Bucket>, key: &str, headers: &HeaderMap, body: &[u8]) -> Response {
    let metadata =
        headers.iter().filter(|(name, _)| *name == "content-type" || name.as_str().starts_with("x-amz-meta-"));
    let metadata = metadata.filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    // A copy, since the body shares the connection's buffer.
    let object = Object::new(body.to_vec(), Timestamp::now().as_second(), metadata.collect());
    let etag = format!("\"{}\"", object.etag);
    let mut bucket = bucket.lock();
    if !meets_conditions(headers, bucket.get(key).as_deref()) {
        return error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
    }
    bucket.objects.insert(key.to_owned(), Arc::new(object));
    [("etag", etag)].into_response()
}

fn delete(bucket: &Mutex<Bucket>, key: &str, headers: &HeaderMap) -> Response {
    let mut bucket = bucket.lock();
    if !meets_conditions(headers, bucket.get(key).as_deref()) {
        return error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
    }
    bucket.objects.remove(key);
    StatusCode::NO_CONTENT.into_response()
}
