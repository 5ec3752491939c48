//! The HTTP server: health, metrics, the API, and the dashboard. Commands and object content need a token.
//!
//! It starts before everything else, so that the status shows what the node waits for. `routes` maps the operation table to
//! handlers; `connection` and `limits` bound the resources of a client. `s3` is the S3 gateway, on a port of its own.

mod authorized;
mod collections;
mod commands;
mod connection;
mod dashboard;
mod error;
mod forwarding;
mod limits;
mod objects;
mod preconditions;
mod receipts;
mod routes;
pub mod s3;
mod status;
pub mod tunnelled;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use rhio_process::connections::Listener;
use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use self::connection::GRACE;
use self::limits::MAX_CONNECTIONS;
use crate::certificate::Certificate;
use crate::status::overview::Overview;

/// Connections that wait to be accepted. The default of 128 drops the SYNs of a larger burst, and those clients stall for a second.
const BACKLOG: u32 = 2048;

#[derive(Debug, Error)]
#[error("failed to bind HTTP address {address}: {reason}; free the port or change --http-bind-port (0 disables HTTP)")]
pub struct BindError {
    pub address: SocketAddr,
    pub reason: std::io::Error,
}

/// Binds the port. Without an address it listens on all of them, IPv6 and IPv4 where the system has both.
pub fn bind(address: Option<IpAddr>, port: u16) -> Result<TcpListener, BindError> {
    let bind = |ip: IpAddr| {
        let address = SocketAddr::new(ip, port);
        listen(address).map_err(|reason| BindError { address, reason })
    };
    match bind(address.unwrap_or(Ipv6Addr::UNSPECIFIED.into())) {
        // If the port is in use, falling back to IPv4 would hide the conflict.
        Err(error) if address.is_none() && error.reason.kind() != std::io::ErrorKind::AddrInUse => {
            bind(Ipv4Addr::UNSPECIFIED.into())
        }
        bound => bound,
    }
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves the node's paths until stopped.
pub async fn run(listener: TcpListener, tls: Option<TlsAcceptor>, overview: Arc<Overview>, stop: CancellationToken) {
    if let Ok(address) = listener.local_addr() {
        info!(
            code = "http_listening",
            %address,
            tls = tls.is_some(),
            "serving HTTP: dashboard, /health, /metrics, /api/v1"
        );
    }
    serve(listener, tls, routes::router(overview), stop).await;
}

pub async fn run_s3_gateway(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    overview: Arc<Overview>,
    stop: CancellationToken,
) {
    if let Ok(address) = listener.local_addr() {
        info!(code = "s3_gateway_listening", %address, tls = tls.is_some(), "serving the read-only S3 gateway");
    }
    serve(listener, tls, s3::router(overview), stop).await;
}

/// Applies renewed certificates until stopped.
pub async fn reload_certificate(certificate: Arc<Certificate>, stop: CancellationToken) {
    while let Some(outcome) = stop.run_until_cancelled(certificate.reload_on_change()).await {
        match outcome {
            Ok(()) => info!(
                code = "api_certificate_reloaded",
                certificate = %certificate.files.cert.display(),
                "reloaded the TLS certificate"
            ),
            Err(error) => warn!(
                code = "api_certificate_reload_failed",
                error = format!("{error:#}"),
                "failed to reload the TLS certificate; keeping the previous one until the files change again"
            ),
        }
    }
}

/// Serves any paths until stopped.
pub async fn serve(listener: TcpListener, tls: Option<TlsAcceptor>, router: Router, stop: CancellationToken) {
    let mut listener = Listener::new(listener, MAX_CONNECTIONS);
    let connections = TaskTracker::new();
    while let Some((stream, slot)) = stop.run_until_cancelled(listener.accept()).await {
        let serving = connection::serve(stream, slot.clone(), tls.clone(), router.clone(), stop.clone());
        connections.spawn(async move { slot.run(serving).await });
    }
    connections.close();
    let _ = tokio::time::timeout(GRACE, connections.wait()).await;
}
