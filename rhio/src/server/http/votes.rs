//! The handlers of validation votes.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use rhio_api::model;

use super::error::ErrorResponse;
use super::limits::read_body;
use crate::server::votes;
use crate::status::overview::Overview;

pub async fn read(
    State(overview): State<Arc<Overview>>,
    hash: Result<Path<String>, PathRejection>,
) -> Result<Json<model::Votes>, ErrorResponse> {
    Ok(Json(votes::get(&overview, &hash?.0).await?))
}

pub async fn cast(
    State(overview): State<Arc<Overview>>,
    hash: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<Json<model::Votes>, ErrorResponse> {
    Ok(Json(votes::put(&overview, &hash?.0, &read_body(body).await?).await?))
}
