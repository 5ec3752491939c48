//! The server for iroh's QUIC address discovery. It reports each client's public address, which two nodes behind NAT
//! need for a direct path.
//!
//! A client opens a QUIC connection without streams, and keeps it to learn of changes. It learns only its own address,
//! so clients are not authenticated.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use noq::crypto::rustls::QuicServerConfig;
use noq::{Endpoint, Incoming, ServerConfig, VarInt};
use rustls::server::ResolvesServerCert;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

const ALPN: &[u8] = b"/iroh-qad/0";
/// Each connection costs a few kilobytes.
const MAX_CONNECTIONS: usize = 4096;
/// From this many connections, a client must first validate its address with a QUIC Retry.
const RETRY_THRESHOLD: usize = 256;
/// Clients send a keep-alive every 25 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);
/// In bytes. It is minimal, because there are no streams.
const RECEIVE_WINDOW: u32 = 4096;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum AddressDiscoveryError {
    #[error("cannot bind UDP address {0} for QUIC address discovery: {1}")]
    Port(SocketAddr, std::io::Error),
    #[error("failed to configure TLS for QUIC address discovery: {0}")]
    Tls(String),
}

#[derive(Debug)]
pub struct AddressDiscovery(Endpoint);

impl AddressDiscovery {
    pub fn bind(address: SocketAddr, certificates: Arc<dyn ResolvesServerCert>) -> Result<Self, AddressDiscoveryError> {
        let tls = |error: &dyn std::fmt::Display| AddressDiscoveryError::Tls(error.to_string());
        let provider = rhio_tls::provider();
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| tls(&e))?
            .with_no_client_auth()
            .with_cert_resolver(certificates);
        config.alpn_protocols = vec![ALPN.to_vec()];
        let config = QuicServerConfig::try_from(config).map_err(|e| tls(&e))?;
        let mut config = ServerConfig::with_crypto(Arc::new(config));
        let mut transport = noq::TransportConfig::default();
        transport
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .max_concurrent_bidi_streams(VarInt::from_u32(0))
            .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
            .datagram_receive_buffer_size(None)
            .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
            .send_observed_address_reports(true);
        config.transport_config(Arc::new(transport));
        Endpoint::server(config, address).map(Self).map_err(|e| AddressDiscoveryError::Port(address, e))
    }

    pub async fn run(self, stop: CancellationToken) {
        let Self(endpoint) = self;
        while let Some(incoming) = stop.run_until_cancelled(endpoint.accept()).await {
            let Some(incoming) = incoming else { return };
            let open = endpoint.open_connections();
            if open >= MAX_CONNECTIONS {
                incoming.ignore();
            } else if open >= RETRY_THRESHOLD && !incoming.remote_address_validated() {
                // Fails only if the address is already validated.
                let _ = incoming.retry();
            } else {
                tokio::spawn(serve(incoming));
            }
        }
        endpoint.close(VarInt::from_u32(1), b"finished");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
    }
}

/// Keeps the connection open. The QUIC library sends the address reports.
async fn serve(incoming: Incoming) {
    match incoming.await {
        Ok(connection) => drop(connection.closed().await),
        Err(error) => tracing::debug!(%error, "QUIC address discovery handshake failed"),
    }
}
