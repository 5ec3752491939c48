//! The HTTP handlers of receipts, which are subscribers' signed statements of what they store: listing them, waiting for
//! them with a long poll, and exporting the proof that one object or message was published and received.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::IntoResponse;
use rhio_api::model::{Kind, ReaderReceipt, Wait};
use rhio_router::{ProofRequest, WaitRequest, WaitRules};
use serde::Deserialize;

use super::error::{ErrorResponse, HttpResult, TryQuery};
use super::status::Shared;
use crate::server::command;

/// The longest poll, in seconds.
const MAX_POLL: f64 = 30.0;
/// The poll without the `wait` parameter.
const DEFAULT_POLL: f64 = 1.0;

pub async fn receipts(State(overview): Shared) -> HttpResult<Json<Vec<ReaderReceipt>>> {
    Ok(Json(command::router(&overview)?.receipts().await))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitQuery {
    target: String,
    /// Separated by commas.
    nodes: String,
    copies: Option<usize>,
    strict: Option<bool>,
    allow_empty: Option<bool>,
    token: Option<String>,
    wait: Option<f64>,
}

pub async fn wait(State(overview): Shared, query: TryQuery<WaitQuery>) -> HttpResult<Json<Wait>> {
    let Query(WaitQuery { target, nodes, copies, strict, allow_empty, token, wait }) = query?;
    let seconds = Some(wait.unwrap_or(DEFAULT_POLL)).filter(|seconds| (0.0..=MAX_POLL).contains(seconds));
    let seconds = seconds.ok_or_else(|| ErrorResponse::invalid(format!("wait must be 0 to {MAX_POLL} seconds")))?;
    let nodes = nodes.split(',').map(ToOwned::to_owned).collect();
    let rules = WaitRules { is_strict: strict.unwrap_or(true), allows_empty: allow_empty.unwrap_or(false) };
    let request = WaitRequest { target, nodes, copies, rules, token, timeout: Duration::from_secs_f64(seconds) };
    Ok(Json(command::router(&overview)?.wait(request).await?))
}

#[derive(Deserialize)]
pub struct ProofQuery {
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

pub async fn proof(State(overview): Shared, query: TryQuery<ProofQuery>) -> HttpResult {
    let Query(ProofQuery { item, node, kind }) = query?;
    let kind = kind.map(|kind| match kind {
        ItemKind::Object => Kind::Bucket,
        ItemKind::Message => Kind::Subject,
    });
    let proof = command::router(&overview)?.proof(ProofRequest { item, node, kind }).await?;
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], proof.encode()).into_response())
}
