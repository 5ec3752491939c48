//! Gets an object's stored bytes from a server or proxy that transcodes gzip.
//!
//! GCS, R2 and nginx's `gunzip` decompress a gzip object unless the request accepts gzip. Cloudflare and nginx's `gzip`
//! compress a plain object if it does. So requests accept gzip, and a gzip response is checked against a second one.

use reqwest::header::{ACCEPT_ENCODING, CONTENT_ENCODING, ETAG, HeaderMap};
use reqwest::{Method, Response};
use rhio_core::object::ObjectKey;

use super::lookup;
use crate::bucket::BucketError;
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::headers;
use crate::bucket::s3::protocol::request::Request;

/// GCS names the stored encoding in every response.
const STORED_ENCODING: &str = "x-goog-stored-content-encoding";

/// Sends a GET or HEAD of an object.
pub(super) async fn send_for_stored_bytes(
    client: &BucketClient,
    key: &ObjectKey,
    request: Request,
) -> Result<Response, BucketError> {
    let response = client.send(accepting("gzip", request.clone())).await?;
    // A compressed error document is requested again, so that it can be parsed.
    if !is_gzip(response.headers())
        || response.status().is_success() && is_stored_as_gzip(client, key, response.headers()).await?
    {
        return Ok(response);
    }
    drop(response);
    client.send(accepting("identity", request)).await
}

/// Whether the object is stored as gzip, and not compressed in transit. `gzip` holds the headers of the gzip response.
/// If a HEAD without gzip differs, the response that looks unaltered wins, or else the one with the listed size.
async fn is_stored_as_gzip(client: &BucketClient, key: &ObjectKey, gzip: &HeaderMap) -> Result<bool, BucketError> {
    if let Some(stored) = gzip.get(STORED_ENCODING) {
        return Ok(stored == "gzip");
    }
    // A weak ETag without a length is the mark of compression on the fly.
    if is_weak(gzip) && headers::content_length(gzip).is_none() {
        client.detected.behavior().transcodes_gzip = true;
        return Ok(false);
    }
    let response = client.send(accepting("identity", Request::new(Method::HEAD).key(key))).await?;
    if response.status().is_client_error() && response.status() != reqwest::StatusCode::TOO_MANY_REQUESTS {
        // The object may be gone. The caller repeats its request, and gets the error from that.
        return Ok(false);
    }
    if !response.status().is_success() {
        return Err(client.read_error(response).await.into_error());
    }
    let plain = response.headers();
    if is_gzip(plain) {
        // The server sends gzip even unasked, so it is the stored form, unless the object has changed meanwhile.
        return Ok(headers::etag(plain) == headers::etag(gzip));
    }
    client.detected.behavior().transcodes_gzip = true;
    if is_intact(gzip) != is_intact(plain) {
        return Ok(is_intact(gzip));
    }
    let stored = lookup::find_entry(client, key).await?.and_then(|entry| entry.size);
    let stored =
        stored.ok_or_else(|| client.unavailable("the server transcodes the object and lists no size for it"))?;
    Ok(headers::size(gzip).map_or(headers::size(plain) != Some(stored), |size| size == stored))
}

fn accepting(encoding: &str, request: Request) -> Request {
    request.header(ACCEPT_ENCODING.as_str(), encoding)
}

fn is_gzip(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(CONTENT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    encodings.any(|encoding| encoding.to_ascii_lowercase().contains("gzip"))
}

fn is_weak(headers: &HeaderMap) -> bool {
    headers.get(ETAG).is_some_and(|etag| etag.as_bytes().starts_with(b"W/"))
}

/// Whether a response has no sign of transcoding: a weak ETag, or a missing or inconsistent length.
fn is_intact(headers: &HeaderMap) -> bool {
    let fits = |len| headers::content_range(headers).is_none_or(|(range, _)| range.end - range.start == len);
    !is_weak(headers) && headers::content_length(headers).is_some_and(fits)
}
