//! The HTTP handlers of operators' commands and of validation votes.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, Query, Request as HttpRequest, State};
use axum::http::Uri;
use axum::response::IntoResponse;
use axum::routing::{MethodFilter, MethodRouter, on};
use rhio_api::operations::Verb;
use rhio_api::{CommandError, model};
use serde_json::{Map, Value};

use super::error::{HttpResult, TryPath, refusal};
use super::limits::read_body;
use super::status::Shared;
use crate::server::options::Options;
use crate::server::request::Request;
use crate::server::{command, votes};
use crate::status::overview::Overview;

/// `name` is the command's argument on a route whose path has it as a static segment.
pub fn handler(method: MethodFilter, verb: Verb, name: Option<&'static str>) -> MethodRouter<Arc<Overview>> {
    let serve = move |State(overview): Shared, request: HttpRequest| async move {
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
        if verb.options().is_empty() {
            return Ok(Request::named(verb, &name));
        }
        return with_options(verb, name, &parts.uri, &read_body(body).await?);
    }
    Ok(Request { verb, payload: read_body(body).await? })
}

/// Merges the options of the query and of the body.
fn with_options(verb: Verb, name: String, uri: &Uri, body: &[u8]) -> Result<Request, CommandError> {
    let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
    let Query(query) = query.map_err(|rejection| CommandError::invalid(rejection.body_text()))?;
    let fields: Option<Map<String, Value>> =
        if body.trim_ascii().is_empty() { Some(Map::new()) } else { serde_json::from_slice(body).ok() };
    let has_prune = query.iter().any(|(key, _)| key == "prune")
        || fields.as_ref().is_some_and(|fields| fields.contains_key("prune"));
    let Options(mut options) = Options::named(name);
    // A plain resync ignores its query and body, as in earlier releases.
    if verb != Verb::Resync || has_prune {
        let fields = fields.ok_or_else(|| CommandError::invalid("the body must be empty or a JSON object"))?;
        for (key, value) in query.into_iter().map(|(key, value)| (key, Value::String(value))).chain(fields) {
            if options.insert(key, value).is_some() {
                return Err(CommandError::invalid("the name or an option is given twice"));
            }
        }
    }
    Ok(Request::json(verb, &options))
}

pub async fn read_votes(State(overview): Shared, hash: TryPath<String>) -> HttpResult<Json<model::Votes>> {
    Ok(Json(votes::get(&overview, &hash?.0).await?))
}

pub async fn cast_vote(State(overview): Shared, hash: TryPath<String>, body: Body) -> HttpResult<Json<model::Votes>> {
    Ok(Json(votes::put(&overview, &hash?.0, &read_body(body).await?).await?))
}
