//! The layers that enforce the API token. Most routes refuse a request without it; `/health` and `/readyz` respond with
//! their texts redacted.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use rhio_api::operations::{AccessRule, HttpOp};
use rhio_key::redact::REDACTED;
use serde_json::Value;

use super::error::ErrorResponse;
use crate::server::access::Access;
use crate::status::overview::Overview;

const PROBES: [&str; 2] = [HttpOp::Health.path(), HttpOp::Readiness.path()];
/// The text fields that stay readable, so that a new field is hidden by default.
const VISIBLE: [&str; 8] =
    ["status", "state", "code", "last_error_code", "last_error_at", "last_checked", "config_revision", "error"];
const MAX_RESPONSE_LEN: usize = 32 << 20;

/// Refuses a request with 401 if the rule needs a token that it lacks.
pub async fn authorize(
    State((overview, rule)): State<(Arc<Overview>, AccessRule)>,
    request: Request,
    next: Next,
) -> Response {
    if rule.needs_token(overview.requires_token())
        && let Some((challenge, reason)) = access(&overview, &request).denial()
    {
        let error = ErrorResponse(StatusCode::UNAUTHORIZED, reason.to_owned());
        return ([(header::WWW_AUTHENTICATE, challenge)], error).into_response();
    }
    next.run(request).await
}

/// Checks a request's token. A tunnelled request has its caller's result in place of the token.
fn access(overview: &Overview, request: &Request) -> Access {
    let tunnelled = request.extensions().get::<Access>().copied();
    tunnelled.unwrap_or_else(|| Access::check(overview.api_token().as_ref(), request.headers()))
}

/// Hides the names and messages in a probe's response from a client that lacks a required token, because problems quote
/// object keys and addresses. Keeps the response's status and its JSON shape.
pub async fn redact_probes(State(overview): State<Arc<Overview>>, request: Request, next: Next) -> Response {
    let is_redacted = PROBES.contains(&request.uri().path())
        && overview.requires_token()
        && access(&overview, &request) != Access::Granted;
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
