//! The layer that applies a route's access rule.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use rhio_api::operations::AccessRule;

use super::error::ErrorResponse;
use crate::server::access::Access;
use crate::status::overview::Overview;

/// Refuses a request with 401 if the rule needs a token that it lacks.
pub async fn layer(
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
pub fn access(overview: &Overview, request: &Request) -> Access {
    let tunnelled = request.extensions().get::<Access>().copied();
    tunnelled.unwrap_or_else(|| Access::check(overview.api_token().as_ref(), request.headers()))
}
