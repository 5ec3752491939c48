//! Sends a request's bytes to a named service, and classifies its failure. Peers announce capabilities when they
//! connect, so a request for a service that a peer lacks is never sent.

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::protocol::is_optional;
use rhio_net::protocol::service::{MAX_LEN, Request, Response};
use rhio_net::rpc::{self, IdleTimeout};
use thiserror::Error;

use crate::context::Context;
use crate::runtime::timeouts::PeerTimeout;
use crate::session_error::SessionError;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

#[derive(Debug, Error)]
pub enum PeerRequestError {
    #[error("not connected to the peer")]
    NotConnected,
    /// The peer lacks an [optional](is_optional) service.
    #[error("the peer runs an older release")]
    Unsupported,
    /// The request failed, and may be retried.
    #[error("{0}")]
    Failed(String),
}

/// Sends one request on this connection, if the peer has the service.
pub async fn send_on(connection: &Connection, service: &str, body: &[u8]) -> Result<Bytes, PeerRequestError> {
    let request = Request::new(service, body);
    if request.payload().len() > MAX_LEN {
        return Err(PeerRequestError::Failed(format!("the request exceeds {MAX_LEN} bytes")));
    }
    if is_optional(service) && !connection.negotiated().await.ok_or(PeerRequestError::NotConnected)?.contains(service) {
        return Err(PeerRequestError::Unsupported);
    }
    let error: SessionError = match IdleTimeout::default().run(connection, rpc::call(connection, &request)).await {
        Some(Ok(Response(body))) => return Ok(body),
        Some(Err(error)) => error.into(),
        None => PeerTimeout.into(),
    };
    Err(match connection.close_reason() {
        Some(_) => PeerRequestError::NotConnected,
        None => PeerRequestError::Failed(error.to_string()),
    })
}

/// Explains a failed request to an operator.
pub fn diagnose(cx: &Context, peer: &PublicKey, service: &str, error: &PeerRequestError) -> Diagnostic {
    match error {
        PeerRequestError::NotConnected => cx.not_connected(peer),
        PeerRequestError::Unsupported => Diagnostic::new(
            ErrorCode::PeerLacksFeature,
            format!("peer {peer} lacks the capability '{service}'; upgrade rhio there"),
        ),
        PeerRequestError::Failed(reason) => Diagnostic::new(
            ErrorCode::SourceUnavailable,
            format!("the '{service}' request to peer {peer} failed: {reason}"),
        ),
    }
}
