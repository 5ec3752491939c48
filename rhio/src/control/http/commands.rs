//! The routes that change something. They require the bearer token, and are disabled without one.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path, Request as HttpRequest, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, post};
use axum::{Json, Router};
use rhio_router::CommandError;

use crate::config::Secret;
use crate::control::command;
use crate::control::model::Failure;
use crate::control::overview::Overview;
use crate::control::request::{MAX_REQUEST_LEN, Request, Verb};

/// How long a client may take to send a body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// One route for each command.
pub fn routes() -> Router<Arc<Overview>> {
    let routes =
        Verb::ALL.into_iter().fold(Router::new(), |routes, verb| routes.route(verb.route().1, handler(verb, None)));
    // This static path takes precedence over `{name}`, and "count" is a valid name.
    routes.route("/api/v1/peers/count", handler(Verb::RemovePeer, Some("count")))
}

fn handler(verb: Verb, name: Option<&'static str>) -> MethodRouter<Arc<Overview>> {
    let serve = move |State(overview): State<Arc<Overview>>, request: HttpRequest| async move {
        if let Err((challenge, reason)) = authorize(overview.api_token().as_ref(), request.headers()) {
            return ([(header::WWW_AUTHENTICATE, challenge)], refusal(CommandError::new(401, reason))).into_response();
        }
        let outcome = async {
            let request = match name {
                Some(name) => Request::named(verb, name),
                None => read(verb, request).await?,
            };
            command::execute(&overview, &request, "http").await
        };
        outcome.await.map_or_else(refusal, |outcome| Json(outcome).into_response())
    };
    if verb.route().0 == "DELETE" { delete(serve) } else { post(serve) }
}

/// Fails with the `WWW-Authenticate` challenge and the reason.
fn authorize(expected: Option<&Secret>, headers: &HeaderMap) -> Result<(), (&'static str, &'static str)> {
    const CHALLENGE: &str = r#"Bearer realm="rhio""#;
    let Some(expected) = expected else {
        return Err((CHALLENGE, "commands over HTTP are disabled; set api.token or api.token_file to turn them on"));
    };
    let credentials = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().split_at_checked(7));
    let Some((_, token)) = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")) else {
        return Err((CHALLENGE, "missing API token; send the header 'Authorization: Bearer <api.token>'"));
    };
    // `blake3::Hash` compares in constant time, and hashing hides the token's length.
    if blake3::hash(token.trim_ascii()) == blake3::hash(expected.expose().as_bytes()) {
        return Ok(());
    }
    Err((r#"Bearer realm="rhio", error="invalid_token""#, "invalid API token"))
}

async fn read(verb: Verb, request: HttpRequest) -> Result<Request, CommandError> {
    let (mut parts, body) = request.into_parts();
    if verb.takes_name() {
        let name = Path::<String>::from_request_parts(&mut parts, &()).await;
        let Path(name) =
            name.map_err(|_| CommandError::new(400, "the name in the path is not percent-encoded UTF-8"))?;
        return Ok(Request::named(verb, &name));
    }
    match tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_REQUEST_LEN)).await {
        Ok(Ok(payload)) => Ok(Request { verb, payload }),
        Ok(Err(_)) => {
            Err(CommandError::new(413, format!("the body is incomplete or longer than {MAX_REQUEST_LEN} bytes")))
        }
        Err(_) => Err(CommandError::new(408, "timed out reading the request body")),
    }
}

fn refusal(CommandError { code, reason }: CommandError) -> Response {
    let status = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, Json(Failure { error: reason })).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_as_a_bearer_is_accepted() {
        let accepts = |expected: Option<&str>, value: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, header::HeaderValue::from_static(value))]);
            authorize(expected.map(Secret::new).as_ref(), &headers).is_ok()
        };
        assert!(accepts(Some("sesame"), "Bearer sesame") && accepts(Some("sesame"), "bearer  sesame"));
        for wrong in ["", "sesame", "Bearer", "Bearer ", "Bearer sesam", "Bearer sesame2", "Basic  sesame"] {
            assert!(!accepts(Some("sesame"), wrong) && !accepts(None, wrong), "{wrong}");
        }
    }
}
