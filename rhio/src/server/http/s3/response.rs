//! Errors, and the headers that every response has.

use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::s3::gateway::{Code, REGION, S3Error};
use rhio_core::id::PublicKey;
use tracing::debug;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");
pub const HOST_ID: HeaderName = HeaderName::from_static("x-amz-id-2");
const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// Lets `rhio check` recognize a node's gateway. It is a hash, because unauthenticated clients see it too.
pub fn host_id(node: PublicKey) -> String {
    blake3::hash(format!("rhio s3 gateway {node}").as_bytes()).to_string()
}

pub fn xml(document: String) -> Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"))], document).into_response()
}

/// An error that S3 clients retry.
pub fn unavailable(reason: &str) -> S3Error {
    S3Error::new(Code::ServiceUnavailable, reason)
}

/// Never a 404: the router's `NotFound` also means an unknown node or a stale version, and a query would skip the file.
pub fn from_router(error: CommandError) -> S3Error {
    let code = match error.kind {
        ErrorKind::Forbidden => Code::AccessDenied,
        ErrorKind::BadUpstream | ErrorKind::Internal => Code::InternalError,
        _ => Code::ServiceUnavailable,
    };
    S3Error::new(code, error.reason)
}

/// Renders an error, and adds the common headers. A forwarded response keeps the leader's request id.
pub fn finish(outcome: Result<Response, S3Error>, path: &str) -> Response {
    let request_id = format!("{:016X}", fastrand::u64(..));
    let mut response = outcome.unwrap_or_else(|error| {
        // The query of a presigned URL is a credential, and the message may quote it.
        debug!(request_id, path, error = error.code.as_str(), "S3 gateway request failed");
        (error.code.status(), xml(error.xml(path, &request_id))).into_response()
    });
    let headers = response.headers_mut();
    if let Ok(request_id) = HeaderValue::try_from(request_id) {
        headers.entry(REQUEST_ID).or_insert(request_id);
    }
    headers.insert(BUCKET_REGION, HeaderValue::from_static(REGION));
    // The content is a peer's, so a browser that follows a presigned URL must not run it.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_router_error_looks_like_a_missing_object() {
        for kind in (400..600).filter_map(ErrorKind::from_status) {
            let status = from_router(CommandError::new(kind, "failed")).code.status();
            assert_eq!(status.is_server_error(), kind != ErrorKind::Forbidden, "{kind:?}");
        }
    }
}
