//! Exports proofs. The route needs the token, because a message's digest confirms a guess of its payload.

use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rhio_api::model::Failure;
use rhio_api::CommandError;
use rhio_router::{Kind, ProofRequest};
use schemars::SchemaGenerator;
use serde::Deserialize;
use serde_json::{Value, json};

use super::authorized::Authorized;
use super::commands::refusal;
use crate::server::command;
use crate::status::overview::Overview;

pub(super) const PATH: &str = "/api/v1/proof";

#[derive(Deserialize)]
struct Parameters {
    item: String,
    node: Option<String>,
    kind: Option<ItemKind>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ItemKind {
    Object,
    Message,
}

pub(super) fn routes() -> Router<Arc<Overview>> {
    Router::new().route(PATH, get(export))
}

async fn export(
    _: Authorized,
    State(overview): State<Arc<Overview>>,
    query: Result<Query<Parameters>, QueryRejection>,
) -> Response {
    let proof = async {
        let Query(Parameters { item, node, kind }) = query.map_err(|error| CommandError::invalid(error.body_text()))?;
        let kind = kind.map(|kind| match kind {
            ItemKind::Object => Kind::Objects,
            ItemKind::Message => Kind::Messages,
        });
        command::router(&overview)?.proof(ProofRequest { item, node, kind }).await
    };
    let media_type = [(header::CONTENT_TYPE, "application/octet-stream")];
    proof.await.map_or_else(refusal, |proof| (media_type, proof.encode()).into_response())
}

/// The route's OpenAPI path item.
pub(super) fn describe(generator: &mut SchemaGenerator) -> Value {
    let text = json!({ "type": "string" });
    let parameters = [
        ("item", "BUCKET/KEY or STREAM/SEQUENCE, in the author's names.", text.clone()),
        ("node", "The author, if several have this name.", text.clone()),
        ("kind", "Needed if a bucket and a stream have this name.", json!({ "enum": ["object", "message"] })),
        ("wait", "Any value allows the search of a large catalog up to 50 seconds.", text),
    ];
    let parameters = parameters.map(|(name, description, schema)| {
        json!({ "name": name, "in": "query", "required": name == "item", "description": description, "schema": schema })
    });
    let failure = json!({ "application/json": { "schema": generator.subschema_for::<Failure>() } });
    let responses = [
        ("200", "The proof file.", &json!({ "application/octet-stream": {} })),
        ("400", "The request is invalid.", &failure),
        ("401", "The token is missing or wrong, or none is configured.", &failure),
        ("404", "The item is unknown or not published.", &failure),
        ("409", "The name is ambiguous, or the author has not signed the item.", &failure),
        ("410", "The item was pruned from the log or deleted.", &failure),
        ("default", "Another error.", &failure),
    ]
    .map(|(status, description, content)| (status, json!({ "description": description, "content": content })));
    json!({ "get": {
        "summary": "Export a proof for a message or object",
        "security": [{ "bearer": [] }],
        "parameters": parameters,
        "responses": responses.into_iter().collect::<Value>(),
    } })
}
