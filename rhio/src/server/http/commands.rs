//! The handler of commands.

use std::sync::Arc;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Request as HttpRequest, State};
use axum::response::IntoResponse;
use axum::routing::{MethodFilter, MethodRouter, on};
use rhio_api::CommandError;
use rhio_api::operations::Verb;

use super::body::read_body;
use super::error::refusal;
use crate::server::command;
use crate::server::request::Request;
use crate::status::overview::Overview;

/// `name` is the command's argument on a route whose path has it as a static segment.
pub fn handler(method: MethodFilter, verb: Verb, name: Option<&'static str>) -> MethodRouter<Arc<Overview>> {
    let serve = move |State(overview): State<Arc<Overview>>, request: HttpRequest| async move {
        let outcome = async {
            let request = match name {
                Some(name) => Request::named(verb, name),
                None => read(verb, request).await?,
            };
            command::execute(&overview, &request, "http").await
        };
        outcome.await.map_or_else(refusal, |outcome| Json(outcome).into_response())
    };
    on(method, serve)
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
