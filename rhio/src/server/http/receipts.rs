//! The handlers of receipts and waits.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use rhio_api::CommandError;
use rhio_api::model::Wait;
use rhio_router::WaitRequest;
use serde::Deserialize;

use super::error::refusal;
use crate::server::command;
use crate::status::overview::Overview;

/// The longest poll, in seconds.
const MAX_POLL: f64 = 30.0;
/// The poll without the `wait` parameter.
const DEFAULT_POLL: f64 = 1.0;

pub async fn receipts(State(overview): State<Arc<Overview>>) -> Response {
    match command::router(&overview) {
        Ok(router) => Json(router.receipts().await).into_response(),
        Err(error) => refusal(error),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitQuery {
    target: String,
    /// Separated by commas.
    nodes: String,
    copies: Option<usize>,
    token: Option<String>,
    wait: Option<f64>,
}

pub async fn wait(State(overview): State<Arc<Overview>>, query: Result<Query<WaitQuery>, QueryRejection>) -> Response {
    let outcome = async {
        let Query(query) = query.map_err(|rejection| CommandError::invalid(rejection.body_text()))?;
        poll(&overview, query).await
    };
    outcome.await.map_or_else(refusal, |wait| Json(wait).into_response())
}

async fn poll(overview: &Overview, query: WaitQuery) -> Result<Wait, CommandError> {
    let WaitQuery { target, nodes, copies, token, wait } = query;
    let seconds = Some(wait.unwrap_or(DEFAULT_POLL)).filter(|seconds| (0.0..=MAX_POLL).contains(seconds));
    let seconds = seconds.ok_or_else(|| CommandError::invalid(format!("wait must be 0 to {MAX_POLL} seconds")))?;
    let nodes = nodes.split(',').map(ToOwned::to_owned).collect();
    let request = WaitRequest { target, nodes, copies, token, timeout: Duration::from_secs_f64(seconds) };
    command::router(overview)?.wait(request).await
}
