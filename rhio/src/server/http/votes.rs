//! The routes of validation votes, and their OpenAPI description.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use rhio_api::model;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::authorized::Authorized;
use super::commands::read_body;
use super::status::ErrorResponse;
use crate::server::votes;
use crate::status::overview::Overview;

pub const PATH: &str = "/api/v1/votes/{hash}";

pub fn routes() -> Router<Arc<Overview>> {
    Router::new().route(PATH, get(read).put(cast))
}

async fn read(
    State(overview): State<Arc<Overview>>,
    hash: Result<Path<String>, PathRejection>,
) -> Result<Json<model::Votes>, ErrorResponse> {
    Ok(Json(votes::get(&overview, &hash?.0).await?))
}

async fn cast(
    _: Authorized,
    State(overview): State<Arc<Overview>>,
    hash: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<Json<model::Votes>, ErrorResponse> {
    Ok(Json(votes::put(&overview, &hash?.0, &read_body(body).await?).await?))
}

fn content<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    json!({ "application/json": { "schema": generator.subschema_for::<T>() } })
}

/// The operations of [`PATH`].
pub fn describe(generator: &mut SchemaGenerator) -> Value {
    let (votes, failure) = (content::<model::Votes>(generator), content::<model::Failure>(generator));
    let responses = |more: &[(&str, &str)]| -> Value {
        let failures = [
            ("400", "The request is invalid."),
            ("409", "The configuration has no 'validation' section."),
            ("503", "The node is starting, or the votes are unavailable."),
            ("default", "Another error."),
        ];
        let failures = failures.iter().chain(more);
        let failures = failures.map(|(status, text)| (*status, json!({ "description": text, "content": failure })));
        failures.chain([("200", json!({ "description": "The verdict and the votes.", "content": votes }))]).collect()
    };
    json!({
        "parameters": [{
            "name": "hash",
            "in": "path",
            "required": true,
            "description": "The content's BLAKE3 hash, 64 hex digits.",
            "schema": { "type": "string" },
        }],
        "get": { "summary": "Get the validation votes on some content", "responses": responses(&[]) },
        "put": {
            "summary": "Cast or change this node's vote",
            "security": [{ "bearer": [] }],
            "requestBody": { "required": true, "content": content::<model::VoteRequest>(generator) },
            "responses": responses(&[("401", "The token is missing or wrong, or none is configured.")]),
        },
    })
}
