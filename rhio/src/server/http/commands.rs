//! The routes that change something. They require the bearer token, and are disabled without one.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, Path, Request as HttpRequest, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, post};
use axum::{Json, Router};
use rhio_api::{CommandError, ErrorKind};

use super::authorized::Authorized;
use super::status::ErrorResponse;
use crate::server::command;
use crate::server::request::{MAX_REQUEST_LEN, Request, Verb};
use crate::status::overview::Overview;

/// How long a client may take to send a body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// One route for each command.
pub fn routes() -> Router<Arc<Overview>> {
    // The slashes of a pin need no encoding.
    let path = |verb: Verb| verb.route().1.replace("/pins/{name}", "/pins/{*name}");
    let routes =
        Verb::ALL.into_iter().fold(Router::new(), |routes, verb| routes.route(&path(verb), handler(verb, None)));
    // This static path takes precedence over `{name}`, and "count" is a valid name.
    routes.route("/api/v1/peers/count", handler(Verb::RemovePeer, Some("count")))
}

fn handler(verb: Verb, name: Option<&'static str>) -> MethodRouter<Arc<Overview>> {
    let serve = move |_: Authorized, State(overview): State<Arc<Overview>>, request: HttpRequest| async move {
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

async fn read(verb: Verb, request: HttpRequest) -> Result<Request, CommandError> {
    let (mut parts, body) = request.into_parts();
    if verb.takes_name() {
        let name = Path::<String>::from_request_parts(&mut parts, &()).await;
        let Path(name) =
            name.map_err(|_| CommandError::invalid("the name in the path is not percent-encoded UTF-8"))?;
        return Ok(Request::named(verb, &name));
    }
    Ok(Request { verb, payload: read_body(body).await? })
}

/// Reads a body of bounded size in bounded time.
pub async fn read_body(body: Body) -> Result<Bytes, CommandError> {
    read_body_up_to(body, MAX_REQUEST_LEN).await
}

/// The same with another limit.
pub async fn read_body_up_to(body: Body, max_len: usize) -> Result<Bytes, CommandError> {
    match tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, max_len)).await {
        Ok(Ok(payload)) => Ok(payload),
        Ok(Err(_)) => Err(CommandError::new(
            ErrorKind::TooLarge,
            format!("the body is incomplete or longer than {max_len} bytes"),
        )),
        Err(_) => Err(CommandError::new(ErrorKind::RequestTimeout, "timed out reading the request body")),
    }
}

/// The response for an error.
pub fn refusal(error: CommandError) -> Response {
    ErrorResponse::from(error).into_response()
}
