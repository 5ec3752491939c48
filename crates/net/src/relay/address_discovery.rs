//! Tells nodes at which address they are seen from outside. Two nodes behind routers need that to find a direct way.
//!
//! Nodes ask with a QUIC connection that has no streams, and keep it to hear of changes. The questions are those of iroh,
//! whose side of it the nodes have. Whoever asks learns nothing but its own address, so nobody is asked for a key.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use noq::crypto::rustls::QuicServerConfig;
use noq::{Endpoint, Incoming, ServerConfig, VarInt};
use rustls::server::ResolvesServerCert;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

/// The port at which nodes ask a relay's machine.
pub const DEFAULT_PORT: u16 = rhio_core::settings::net::DEFAULT_ADDRESS_PORT;
/// What is agreed on in the handshake.
const PROTOCOL: &[u8] = b"/iroh-qad/0";
/// Connections at once. Each costs some kilobytes.
const MAX_CONNECTIONS: usize = 4096;
/// From so many on, who comes has to show first that it receives at its address.
const CROWD: usize = 256;
/// Nodes say something every 25 s.
const IDLE: Duration = Duration::from_secs(40);
/// Bytes that a connection may have under way to us. There are no streams.
const WINDOW: u32 = 4096;
/// How long connections may take to close.
const CLOSE: Duration = Duration::from_secs(1);

/// Nobody can be told.
#[derive(Debug, Error)]
pub enum ObserverError {
    /// The port can't be had.
    #[error("cannot bind UDP address {0} for QUIC address discovery: {1}")]
    Port(SocketAddr, std::io::Error),
    /// The certificate can't be used for QUIC.
    #[error("failed to configure TLS for QUIC address discovery: {0}")]
    Tls(String),
}

/// An open port.
#[derive(Debug)]
pub struct Observer(Endpoint);

impl Observer {
    /// Takes the port.
    ///
    /// # Errors
    /// When somebody else has it, or TLS can't be had.
    pub fn bind(address: SocketAddr, certificates: Arc<dyn ResolvesServerCert>) -> Result<Self, ObserverError> {
        let tls = |error: &dyn std::fmt::Display| ObserverError::Tls(error.to_string());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| tls(&e))?
            .with_no_client_auth()
            .with_cert_resolver(certificates);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        let config = QuicServerConfig::try_from(config).map_err(|e| tls(&e))?;
        let mut config = ServerConfig::with_crypto(Arc::new(config));
        let mut transport = noq::TransportConfig::default();
        transport
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .max_concurrent_bidi_streams(VarInt::from_u32(0))
            .receive_window(VarInt::from_u32(WINDOW))
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(IDLE.try_into().ok())
            .send_observed_address_reports(true);
        config.transport_config(Arc::new(transport));
        Endpoint::server(config, address).map(Self).map_err(|e| ObserverError::Port(address, e))
    }

    /// Answers until stopped.
    pub async fn run(self, stop: CancellationToken) {
        let Self(endpoint) = self;
        loop {
            let incoming = tokio::select! {
                () = stop.cancelled() => break,
                incoming = endpoint.accept() => incoming,
            };
            let Some(incoming) = incoming else { return };
            let there = endpoint.open_connections();
            if there >= MAX_CONNECTIONS {
                incoming.ignore();
            } else if there >= CROWD && !incoming.remote_address_validated() {
                // Fails only for those that have shown it already.
                let _ = incoming.retry();
            } else {
                tokio::spawn(answer(incoming));
            }
        }
        endpoint.close(VarInt::from_u32(1), b"finished");
        let _ = tokio::time::timeout(CLOSE, endpoint.wait_idle()).await;
    }
}

/// The library does the telling. A connection that is not held is closed.
async fn answer(incoming: Incoming) {
    match incoming.await {
        Ok(connection) => drop(connection.closed().await),
        Err(error) => tracing::debug!(%error, "QUIC address discovery handshake failed"),
    }
}
