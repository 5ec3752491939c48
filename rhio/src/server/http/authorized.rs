//! The extractor for routes that require the bearer token.

use std::sync::Arc;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::{header, request::Parts};
use axum::response::{IntoResponse, Response};
use rhio_api::model::Failure;

use crate::server::access::Access;
use crate::status::overview::Overview;

/// Proof that a request may change something or read payloads. Extracting it refuses other requests with 401.
pub struct Authorized;

impl FromRequestParts<Arc<Overview>> for Authorized {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, overview: &Arc<Overview>) -> Result<Self, Response> {
        // A tunnelled request has its caller's result in place of the token.
        let tunnelled = parts.extensions.get().copied();
        let access = tunnelled.unwrap_or_else(|| Access::check(overview.api_token().as_ref(), &parts.headers));
        let Some((challenge, reason)) = access.denial() else { return Ok(Self) };
        let failure = Json(Failure { error: reason.to_owned() });
        Err((StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)], failure).into_response())
    }
}
