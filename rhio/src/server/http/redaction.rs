//! The layer that hides names and messages in the probes from a client that lacks a required token. Problems quote
//! object keys and addresses.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header;
use axum::middleware::Next;
use axum::response::Response;
use rhio_api::operations::HttpOp;
use rhio_key::redact::REDACTED;
use serde_json::Value;

use super::authorized;
use crate::server::access::Access;
use crate::status::overview::Overview;

const PROBES: [&str; 2] = [HttpOp::Health.path(), HttpOp::Readiness.path()];
/// The text fields that stay readable, so that a new field is hidden by default.
const VISIBLE: [&str; 8] =
    ["status", "state", "code", "last_error_code", "last_error_at", "last_checked", "config_revision", "error"];
const MAX_RESPONSE_LEN: usize = 32 << 20;

/// Keeps the response's status and its JSON shape.
pub async fn layer(State(overview): State<Arc<Overview>>, request: Request, next: Next) -> Response {
    let is_redacted = PROBES.contains(&request.uri().path())
        && overview.requires_token()
        && authorized::access(&overview, &request) != Access::Granted;
    let response = next.run(request).await;
    if !is_redacted {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(header::CONTENT_LENGTH);
    let body = to_bytes(body, MAX_RESPONSE_LEN).await.unwrap_or_default();
    let mut json: Value = serde_json::from_slice(&body).unwrap_or_default();
    redact("", &mut json);
    Response::from_parts(parts, Body::from(json.to_string()))
}

fn redact(field: &str, value: &mut Value) {
    match value {
        Value::String(text) if !VISIBLE.contains(&field) => REDACTED.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(field, item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| redact(name, value)),
        _ => {}
    }
}
