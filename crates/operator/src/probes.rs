//! Serves the operator's `/livez` and `/readyz`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use hyper::server::conn::http1::Builder;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rhio_operator::controller::Readiness;
use rhio_process::connections::Listener;
use tokio::net::TcpListener;

/// Open connections. Responses are immediate, so every connection counts as idle, and a further one replaces the oldest.
const MAX_CONNECTIONS: usize = 1024;
/// How long a client may take for a request's header, and may keep a connection without a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest header of a request.
const MAX_HEADER: usize = 16 * 1024;

/// Returns only if the port cannot be bound.
pub async fn serve(port: u16, readiness: Readiness) -> anyhow::Result<()> {
    let socket = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Ok(socket) => socket,
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
            .await
            .with_context(|| format!("cannot listen on port {port}; set --http-bind-port"))?,
    };
    let ready = async move || match readiness.problem() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")),
    };
    // Liveness ignores the API server, because a restart would not bring it back.
    let routes: Router = Router::new().route("/livez", get("ok\n")).route("/readyz", get(ready));
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER);
    let mut listener = Listener::new(socket, MAX_CONNECTIONS);
    loop {
        let (stream, slot) = listener.accept().await;
        let connection = builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes.clone()));
        tokio::spawn(async move { slot.run(connection).await });
    }
}
