//! The layers that enforce the API token. Most routes refuse a request without it; `/health` and `/readyz` respond with
//! their texts redacted.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use rhio_api::operations::{AccessRule, HttpOp};
use rhio_config::HealthFormat;
use rhio_key::redact::REDACTED;
use serde_json::Value;

use super::error::ErrorResponse;
use super::status::health_format;
use crate::server::access::Access;
use crate::status::overview::Overview;

const PROBES: [&str; 2] = [HttpOp::Health.path(), HttpOp::Readiness.path()];
/// The text fields that stay readable, so that a new field is hidden by default.
const VISIBLE: [&str; 8] =
    ["status", "state", "code", "last_error_code", "last_error_at", "last_checked", "config_revision", "error"];
/// The further fields that the original's clients find their entries by. `/metrics` has these names too.
const ORIGINAL_NAMES: [&str; 6] = ["source", "stream", "subject", "bucket", "remote_bucket", "local_bucket"];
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
    tunnelled.unwrap_or_else(|| check_token(overview, request))
}

/// Checks the API token. The status also accepts the token that is derived from the node's key.
pub(super) fn check_token(overview: &Overview, request: &Request) -> Access {
    let is_status = request.uri().path() == HttpOp::Status.path();
    if is_status && Access::check(Some(&overview.status_token), request.headers()) == Access::Granted {
        return Access::Granted;
    }
    Access::check(overview.api_token().as_ref(), request.headers())
}

/// Hides the names and messages in a probe's response from a client that lacks a required token, because problems quote
/// object keys and addresses. Keeps the response's status and its JSON shape.
pub async fn redact_probes(State(overview): State<Arc<Overview>>, request: Request, next: Next) -> Response {
    let is_redacted = PROBES.contains(&request.uri().path())
        && overview.requires_token()
        && access(&overview, &request) != Access::Granted;
    if !is_redacted {
        return next.run(request).await;
    }
    let is_original = request.uri().path() == HttpOp::Health.path()
        && matches!(health_format(&overview, request.uri()), Ok(HealthFormat::Original));
    let names: &[&str] = if is_original && !overview.is_strict() { &ORIGINAL_NAMES } else { &[] };
    let (mut parts, body) = next.run(request).await.into_parts();
    parts.headers.remove(header::CONTENT_LENGTH);
    let body = to_bytes(body, MAX_RESPONSE_LEN).await.unwrap_or_default();
    let mut json: Value = serde_json::from_slice(&body).unwrap_or_default();
    redact("", &mut json, names);
    Response::from_parts(parts, Body::from(json.to_string()))
}

fn redact(field: &str, value: &mut Value, also_visible: &[&str]) {
    match value {
        Value::String(text) if !VISIBLE.contains(&field) && !also_visible.contains(&field) => REDACTED.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(field, item, also_visible)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| redact(name, value, also_visible)),
        _ => {}
    }
}
