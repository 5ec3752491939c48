//! The handlers of probes, metrics and status.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use rhio_api::limits::{DEFAULT_PAGE_LEN, MAX_PAGE_LEN};
use rhio_api::model;
use rhio_api::operations::encoded;
use rhio_config::HealthFormat;
use rhio_core::id::{LogId, OpSeq};
use rhio_router::{ObjectPage, is_object_cursor};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::error::{ErrorResponse, HttpResult, TryQuery};
use crate::status::overview::Overview;
use crate::status::{health, metrics, operations, original};

pub type Shared = State<Arc<Overview>>;

/// Other parameters are ignored, because probes add their own.
#[derive(Deserialize)]
pub(super) struct LivenessQuery {
    require: Option<Requirement>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Requirement {
    Indexes,
}

/// With `require=indexes` it is the readiness probe of the operator's pods.
pub async fn livez(State(overview): Shared, query: TryQuery<LivenessQuery>) -> HttpResult<&'static str> {
    let Query(LivenessQuery { require }) = query?;
    if matches!(require, Some(Requirement::Indexes))
        && let Some(reason) = overview.indexes.delays_rollout(Instant::now())
    {
        return Err(ErrorResponse::unavailable(reason));
    }
    Ok("ok\n")
}

pub async fn readyz(State(overview): Shared) -> Response {
    let revision = overview.reload.revision();
    let readiness = health::readiness(&overview.health(), revision);
    let status = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(readiness)).into_response()
}

/// Other parameters are ignored, because probes add their own.
#[derive(Deserialize)]
struct HealthQuery {
    format: Option<HealthFormat>,
}

/// The format that a request for `/health` asks for, else the configured one.
pub fn health_format(overview: &Overview, uri: &Uri) -> HttpResult<HealthFormat> {
    let Query(HealthQuery { format }) = Query::try_from_uri(uri)?;
    Ok(format.unwrap_or_else(|| overview.health_format()))
}

pub async fn health(State(overview): Shared, uri: Uri) -> HttpResult {
    let format = health_format(&overview, &uri)?;
    let status = overview.snapshot();
    let health = overview.health_of(&status);
    Ok(match format {
        HealthFormat::Rhio => Json(health).into_response(),
        HealthFormat::Original => {
            Json(original::health(&health, &status.publications, &status.subscriptions)).into_response()
        }
    })
}

pub async fn metrics(State(overview): Shared) -> HttpResult {
    let page = metrics::render(&overview);
    let page = page.map_err(|error| ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], page).into_response())
}

pub async fn status(State(overview): Shared) -> Json<model::NodeStatus> {
    Json(overview.status().await)
}

pub async fn peers(State(overview): Shared) -> Json<Vec<model::Peer>> {
    Json(overview.router_status().peers)
}

pub async fn peer_count(State(overview): Shared) -> Json<model::PeerCount> {
    let peers = overview.router_status().peers;
    let connected = peers.iter().filter(|peer| peer.connected).count() as u64;
    Json(model::PeerCount { count: peers.len() as u64, connected })
}

pub async fn publications(State(overview): Shared) -> Json<Vec<model::Publication>> {
    Json(overview.router_status().publications)
}

pub async fn subscriptions(State(overview): Shared) -> Json<Vec<model::Subscription>> {
    Json(overview.snapshot().subscriptions)
}

/// Proofs that authors have signed two versions of a log.
pub async fn forks(State(overview): Shared) -> Json<Vec<model::Fork>> {
    Json(overview.router_status().forks.iter().map(|fork| operations::fork(fork)).collect())
}

pub async fn transfers(State(overview): Shared) -> Json<Vec<model::Transfer>> {
    Json(overview.router_status().transfers)
}

pub async fn history(State(overview): Shared) -> Json<model::History> {
    Json(overview.recorder.history())
}

pub async fn operation_count(State(overview): Shared) -> Json<model::OperationCount> {
    Json(overview.operation_count().await)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperationQuery {
    log: Option<String>,
    after: Option<u64>,
    limit: Option<usize>,
}

/// A log's operations; without a log the first ones of every log.
pub async fn operations(State(overview): Shared, query: TryQuery<OperationQuery>) -> HttpResult {
    let Query(query) = query?;
    let limit = limit(query.limit)?;
    let unavailable = || ErrorResponse::unavailable("the state stream is unavailable; see /health");
    let Some(log) = query.log else {
        if query.after.is_some() {
            return Err(ErrorResponse::invalid("parameter 'after' requires parameter 'log'"));
        }
        return Ok(Json(overview.first_operations(limit).await.ok_or_else(unavailable)?).into_response());
    };
    let id: LogId =
        log.parse().map_err(|_| ErrorResponse::invalid(format!("'log' must be 64 hex digits, not '{log}'")))?;
    let found = overview.operations(id, query.after.map(OpSeq), limit).await.ok_or_else(unavailable)?;
    let next = found.last().filter(|_| found.len() == limit).map(|last| last.operation);
    let link = next.map(|after| format!("/api/v1/operations?log={id}&after={after}&limit={limit}"));
    Ok(paged(found, link))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlobQuery {
    bucket: Option<String>,
    cursor: Option<String>,
    limit: Option<usize>,
}

pub async fn blobs(State(overview): Shared, query: TryQuery<BlobQuery>) -> HttpResult {
    let Query(query) = query?;
    let limit = limit(query.limit)?;
    if !query.cursor.as_deref().is_none_or(is_object_cursor) {
        return Err(ErrorResponse::invalid("'cursor' is invalid; take it from the previous page's Link header"));
    }
    let page = match overview.running() {
        Some(node) => node.router.objects(query.bucket.as_deref(), query.cursor.as_deref(), limit).await,
        None => Some(ObjectPage::default()),
    };
    let page =
        page.ok_or_else(|| ErrorResponse::unavailable("cannot list objects: a catalog is still loading; try again"))?;
    let bucket = query.bucket.map(|bucket| format!("&bucket={}", encoded(&bucket))).unwrap_or_default();
    let link = page.next.map(|cursor| format!("/api/v1/blobs?cursor={cursor}&limit={limit}{bucket}"));
    Ok(paged(page.objects, link))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObstacleQuery {
    id: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
}

/// The objects of a bucket that fail to replicate, each with its reason.
pub async fn obstacles(State(overview): Shared, query: TryQuery<ObstacleQuery>) -> HttpResult {
    let Query(query) = query?;
    let limit = limit(query.limit)?;
    let id =
        query.id.ok_or_else(|| ErrorResponse::invalid("parameter 'id' is required; /api/v1/status lists the ids"))?;
    let found = overview.running().and_then(|node| node.router.object_failures(&id, query.after.as_deref(), limit));
    let found = found.ok_or_else(|| {
        let reason = format!("no bucket publication or subscription has id '{id}'; /api/v1/status lists the ids");
        ErrorResponse(StatusCode::NOT_FOUND, reason)
    })?;
    let next = found.last().filter(|_| found.len() == limit).map(|last| encoded(&last.name));
    let link = next.map(|after| format!("/api/v1/obstacles?id={}&after={after}&limit={limit}", encoded(&id)));
    Ok(paged(found, link))
}

pub fn limit(wanted: Option<usize>) -> HttpResult<usize> {
    match wanted {
        None => Ok(DEFAULT_PAGE_LEN),
        Some(limit) if (1..=MAX_PAGE_LEN).contains(&limit) => Ok(limit),
        Some(_) => Err(ErrorResponse::invalid(format!("'limit' must be 1 to {MAX_PAGE_LEN}"))),
    }
}

/// One page, with the address of the next one as a `Link` header.
fn paged<T: Serialize>(page: Vec<T>, next: Option<String>) -> Response {
    let link = next.and_then(|next| HeaderValue::from_str(&format!("<{next}>; rel=\"next\"")).ok());
    (link.map(|link| [(header::LINK, link)]), Json(page)).into_response()
}
