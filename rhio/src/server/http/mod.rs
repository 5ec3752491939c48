//! The HTTP server: health, metrics, the API, and the dashboard. Commands and object content need a token.
//!
//! It runs from the process's first moment on, so that whoever asks is told what the node waits for. Whatever a client
//! does, it costs a bounded amount: see `connection` and `limits`.

mod authorized;
mod collections;
mod commands;
pub(super) mod connection;
mod dashboard;
mod forwarding;
mod limits;
mod objects;
pub mod openapi;
mod openapi_collections;
mod openapi_objects;
mod preconditions;
mod proofs;
mod receipts;
mod status;
pub mod tunnelled;
mod votes;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use self::connection::GRACE;
use self::limits::{Limits, MAX_CONNECTIONS};
use crate::status::overview::Overview;

/// Connections that wait to be accepted. The default of 128 drops the SYNs of a larger burst, and those clients stall for a second.
const BACKLOG: u32 = 2048;

/// The port can't be used.
#[derive(Debug, Error)]
#[error("failed to bind HTTP address {address}: {reason}; free the port or change --http-bind-port (0 disables HTTP)")]
pub struct BindError {
    /// What was to be bound.
    pub address: SocketAddr,
    /// The system's words.
    pub reason: std::io::Error,
}

/// Takes the port. Without an address it listens on all of them, IPv6 and IPv4 where the system has both.
///
/// # Errors
/// When somebody else has it.
pub async fn bind(address: Option<IpAddr>, port: u16) -> Result<TcpListener, BindError> {
    let wanted = match address {
        Some(address) => vec![address],
        None => vec![IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::UNSPECIFIED)],
    };
    let mut failure = None;
    for address in wanted {
        let address = SocketAddr::new(address, port);
        match listen(address) {
            Ok(listener) => return Ok(listener),
            // Taken is taken: that IPv4 may be free would help nobody.
            Err(reason) if reason.kind() == std::io::ErrorKind::AddrInUse => return Err(BindError { address, reason }),
            Err(reason) => failure = Some(BindError { address, reason }),
        }
    }
    Err(failure.unwrap_or_else(|| BindError {
        address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port),
        reason: std::io::Error::from(std::io::ErrorKind::AddrNotAvailable),
    }))
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The routes. On a standby, those of the API lead to the leader.
pub fn router(overview: Arc<Overview>) -> Router {
    let forwarding = forwarding::Forwarding::new(Arc::clone(&overview));
    routes(overview)
        .layer(from_fn_with_state(forwarding, forwarding::layer))
        .layer(from_fn_with_state(Limits::new(), limits::layer))
}

/// The routes, always served by this replica.
pub(super) fn local_router(overview: Arc<Overview>) -> Router {
    routes(overview).layer(from_fn_with_state(Limits::new(), limits::layer))
}

fn routes(overview: Arc<Overview>) -> Router {
    Router::new()
        .route("/", get(dashboard::page))
        .route("/favicon.ico", get(dashboard::icon))
        .route("/livez", get(status::livez))
        .route("/readyz", get(status::readyz))
        .route("/health", get(status::health))
        .route("/metrics", get(status::metrics))
        .route("/api/v1/status", get(status::status))
        .route("/api/v1/peers", get(status::peers))
        .route("/api/v1/peers/count", get(status::peer_count))
        .route("/api/v1/publications", get(status::publications))
        .route("/api/v1/subscriptions", get(status::subscriptions))
        .route("/api/v1/forks", get(status::forks))
        .route("/api/v1/operations", get(status::operations))
        .route("/api/v1/operations/count", get(status::operation_count))
        .route("/api/v1/blobs", get(status::blobs))
        .route("/api/v1/obstacles", get(status::obstacles))
        .route("/api/v1/transfers", get(status::transfers))
        .route("/api/v1/history", get(status::history))
        .route("/api/v1/openapi.json", get(openapi::answer))
        .merge(collections::routes(&overview))
        .merge(commands::routes())
        .merge(objects::routes())
        .merge(proofs::routes())
        .merge(receipts::routes())
        .merge(votes::routes())
        .fallback(status::not_found)
        .method_not_allowed_fallback(status::wrong_method)
        .with_state(overview)
}

/// Serves the node's paths until stopped.
pub async fn run(listener: TcpListener, overview: Arc<Overview>, stop: CancellationToken) {
    if let Ok(address) = listener.local_addr() {
        info!(code = "http_listening", %address, "serving HTTP: dashboard, /health, /metrics, /api/v1");
    }
    serve(listener, router(overview), stop).await;
}

/// Serves any paths until stopped.
pub async fn serve(listener: TcpListener, router: Router, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let connections = TaskTracker::new();
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { break };
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let (router, stop) = (router.clone(), stop.clone());
                connections.spawn(async move {
                    connection::serve(stream, router, stop).await;
                    drop(permit);
                });
            }
            Err(error) => {
                // Out of file descriptors, most likely: some connection must end first.
                debug!(%error, "failed to accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    connections.close();
    let _ = tokio::time::timeout(GRACE, connections.wait()).await;
}
