//! Builds the routes from the operation table. This is the only place that registers an API route or applies its access rule.

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Json, Router};
use rhio_api::operations::{HttpOp, Method, Operation};

use super::limits::{self, Limits};
use super::{authorized, collections, commands, dashboard, error, forwarding, objects, receipts, s3, status};
use crate::server::collections::Executor;
use crate::status::overview::Overview;

/// The routes. On a standby, those of the API lead to the leader.
pub fn router(overview: Arc<Overview>) -> Router {
    let forwarding = forwarding::Forwarding::new(Arc::clone(&overview));
    routes(Arc::clone(&overview))
        .layer(from_fn_with_state(forwarding, forwarding::layer))
        .layer(from_fn_with_state(overview, authorized::redact_probes))
        .layer(from_fn_with_state(Limits::new(), limits::layer))
}

/// The routes of the tunnel, always served by this replica. The S3 gateway has its own limits and errors.
pub fn local_router(overview: Arc<Overview>) -> Router {
    let api = routes(Arc::clone(&overview))
        .layer(from_fn_with_state(Arc::clone(&overview), authorized::redact_probes))
        .layer(from_fn_with_state(Limits::new(), limits::layer));
    s3::with_forwarded_route(api, overview)
}

fn routes(overview: Arc<Overview>) -> Router {
    let mut table = Vec::new();
    for operation in Operation::all() {
        table.extend(operation.routes().into_iter().map(|route| (route, operation)));
    }
    // The `Allow` header lists methods in the order of their registration.
    table.sort_by_key(|(route, _)| route.method);

    let executor = Executor::new(Arc::clone(&overview));
    let mut router = Router::new();
    for (route, operation) in table {
        let method = filter(route.method);
        let handler = match operation {
            Operation::Http(op) => handler(method, op),
            Operation::Command(verb) => commands::handler(method, verb, verb.name_in(route.path)),
            Operation::Collection(op) => collections::handler(method, op, Arc::clone(&executor)),
            Operation::Nats(_) => continue,
        };
        let authorize = from_fn_with_state((Arc::clone(&overview), operation.access()), authorized::authorize);
        router = router.route(route.path, handler.route_layer(authorize));
    }
    router.fallback(error::not_found).method_not_allowed_fallback(error::wrong_method).with_state(overview)
}

fn filter(method: Method) -> MethodFilter {
    match method {
        Method::Get => MethodFilter::GET,
        Method::Post => MethodFilter::POST,
        Method::Put => MethodFilter::PUT,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    }
}

fn handler(method: MethodFilter, op: HttpOp) -> MethodRouter<Arc<Overview>> {
    match op {
        HttpOp::Dashboard => on(method, dashboard::page),
        HttpOp::Icon => on(method, dashboard::icon),
        HttpOp::Liveness => on(method, status::livez),
        HttpOp::Readiness => on(method, status::readyz),
        HttpOp::Health => on(method, status::health),
        HttpOp::Metrics => on(method, status::metrics),
        HttpOp::OpenApi => on(method, || async { Json(rhio_api::openapi::document()) }),
        HttpOp::Status => on(method, status::status),
        HttpOp::Peers => on(method, status::peers),
        HttpOp::PeerCount => on(method, status::peer_count),
        HttpOp::Publications => on(method, status::publications),
        HttpOp::Subscriptions => on(method, status::subscriptions),
        HttpOp::Forks => on(method, status::forks),
        HttpOp::Operations => on(method, status::operations),
        HttpOp::OperationCount => on(method, status::operation_count),
        HttpOp::Blobs => on(method, status::blobs),
        HttpOp::Obstacles => on(method, status::obstacles),
        HttpOp::Transfers => on(method, status::transfers),
        HttpOp::History => on(method, status::history),
        HttpOp::Collections => on(method, collections::list),
        HttpOp::Catalog => on(method, objects::catalog),
        HttpOp::DownloadByHash => on(method, objects::content_by_hash),
        HttpOp::DownloadByPath => on(method, objects::content_by_path),
        HttpOp::UploadByQuery => on(method, objects::upload_by_query),
        HttpOp::UploadByPath => on(method, objects::upload_by_path),
        HttpOp::Receipts => on(method, receipts::receipts),
        HttpOp::Wait => on(method, receipts::wait),
        HttpOp::Proof => on(method, receipts::proof),
        HttpOp::Votes => on(method, commands::read_votes),
        HttpOp::Vote => on(method, commands::cast_vote),
    }
}
