//! Error responses.

use axum::Json;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use rhio_api::{CommandError, model};

/// What a handler returns.
pub type HttpResult<T = Response> = Result<T, ErrorResponse>;
/// Extractors that leave their rejection to the handler, where `?` makes it an [`ErrorResponse`].
pub type TryPath<T> = Result<Path<T>, PathRejection>;
pub type TryQuery<T> = Result<Query<T>, QueryRejection>;

/// A status with a `Failure` body.
pub struct ErrorResponse(pub StatusCode, pub String);

impl ErrorResponse {
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, reason.into())
    }

    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, reason.into())
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        (self.0, Json(model::Failure { error: self.1 })).into_response()
    }
}

impl From<CommandError> for ErrorResponse {
    fn from(CommandError { kind, reason }: CommandError) -> Self {
        Self(StatusCode::from_u16(kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), reason)
    }
}

impl From<PathRejection> for ErrorResponse {
    fn from(_: PathRejection) -> Self {
        Self::invalid("the path is not percent-encoded UTF-8")
    }
}

impl From<QueryRejection> for ErrorResponse {
    fn from(rejection: QueryRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}

pub fn refusal(error: CommandError) -> Response {
    ErrorResponse::from(error).into_response()
}

pub async fn not_found(request: Request) -> ErrorResponse {
    let path = request.uri().path();
    ErrorResponse(StatusCode::NOT_FOUND, format!("{path} not found; /api/v1/openapi.json lists the routes"))
}

pub async fn wrong_method(request: Request) -> ErrorResponse {
    let reason = format!("method {} is not allowed; /api/v1/openapi.json lists the routes", request.method());
    ErrorResponse(StatusCode::METHOD_NOT_ALLOWED, reason)
}
