//! The handler that exports proofs.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use rhio_api::CommandError;
use rhio_api::model::Kind;
use rhio_router::ProofRequest;
use serde::Deserialize;

use super::error::refusal;
use crate::server::command;
use crate::status::overview::Overview;

#[derive(Deserialize)]
pub struct Parameters {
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

pub async fn export(
    State(overview): State<Arc<Overview>>,
    query: Result<Query<Parameters>, QueryRejection>,
) -> Response {
    let proof = async {
        let Query(Parameters { item, node, kind }) = query.map_err(|error| CommandError::invalid(error.body_text()))?;
        let kind = kind.map(|kind| match kind {
            ItemKind::Object => Kind::Bucket,
            ItemKind::Message => Kind::Subject,
        });
        command::router(&overview)?.proof(ProofRequest { item, node, kind }).await
    };
    let media_type = [(header::CONTENT_TYPE, "application/octet-stream")];
    proof.await.map_or_else(refusal, |proof| (media_type, proof.encode()).into_response())
}
