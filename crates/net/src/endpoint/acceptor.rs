//! Accepts inbound connections. Handshakes are limited in number and time, and under load need a validated address.
//!
//! A handshake costs a signature and a few kilobytes before the peer's key is known. One that exceeds the limit is
//! dropped before any of that, so a flood takes little CPU from established connections.

use std::sync::Arc;
use std::time::Duration;

use iroh::endpoint::Incoming;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::registry::ConnectionRegistry;
use crate::congestion::windows::WindowBudget;
use crate::connection::Connection;
use crate::protocol::Alpns;
use crate::quic::Quic;

/// Covers the handshake and the wait until the receiver takes the connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(crate) struct HandshakeLimits {
    /// The maximum in flight. Further clients get no response, and retransmit.
    pub(crate) handshakes: usize,
    /// From this many in flight, a client must first validate its address with a QUIC Retry.
    pub(crate) retry_threshold: usize,
}

impl Default for HandshakeLimits {
    fn default() -> Self {
        Self { handshakes: 256, retry_threshold: 32 }
    }
}

#[derive(Debug)]
pub(crate) struct Acceptor {
    pub(crate) endpoint: iroh::Endpoint,
    pub(crate) alpns: Alpns,
    /// The port of a temporary endpoint, as used for dialling after a failover; `None` for the configured endpoint.
    pub(crate) ephemeral_port: Option<u16>,
    pub(crate) windows: WindowBudget,
    pub(crate) registry: Arc<ConnectionRegistry>,
    /// Receives the established connections.
    pub(crate) connections: mpsc::Sender<Connection>,
}

impl Acceptor {
    /// Accepts until the endpoint closes, or until it is stopped, which abandons the handshakes in flight.
    pub(crate) async fn run(self, limits: HandshakeLimits, stop: CancellationToken) {
        let slots = Arc::new(Semaphore::new(limits.handshakes));
        while let Some(Some(incoming)) = stop.run_until_cancelled(self.endpoint.accept()).await {
            let in_flight = limits.handshakes - slots.available_permits();
            if in_flight >= limits.retry_threshold && !incoming.remote_addr_validated() {
                // Fails only if the address is already validated.
                let _ = incoming.retry();
                continue;
            }
            let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
                incoming.ignore();
                continue;
            };
            let handshake = self.handshake(incoming);
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                let _slot = slot;
                if tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.is_err() {
                    tracing::debug!("inbound QUIC handshake timed out");
                }
            }));
        }
    }

    fn handshake(&self, incoming: Incoming) -> impl Future<Output = ()> + Send + use<> {
        // The timing must be set before TLS selects an identifier, so the first packet is searched for the metered one.
        let offered = incoming.decrypt().and_then(|initial| initial.alpns());
        let is_metered = offered.into_iter().flatten().map_while(Result::ok).any(|alpn| self.alpns.is_metered(&alpn));
        let config = self.endpoint.create_server_config_builder(self.alpns.offered(is_metered));
        let (transport, send_state) = self.windows.inbound_config(is_metered);
        let config = Arc::new(config.set_transport_config(transport).build());
        let connections = self.connections.clone();
        let alpns = self.alpns.clone();
        let registry = Arc::clone(&self.registry);
        let ephemeral_port = self.ephemeral_port;
        async move {
            let accepting = match incoming.accept_with(config) {
                Ok(accepting) => accepting,
                Err(error) => return tracing::debug!(%error, "failed to accept an inbound QUIC connection"),
            };
            match accepting.await {
                Ok(quic) => {
                    let is_outdated = alpns.is_outdated(quic.alpn());
                    let quic = Quic::Iroh(quic);
                    registry.add(&quic, ephemeral_port);
                    let connection = Connection::new(quic, send_state, ephemeral_port.is_some());
                    let connection = connection.with_metered(is_metered).with_outdated_alpn(is_outdated);
                    // If the receiver is gone, dropping the connection closes it.
                    drop(connections.send(connection).await);
                }
                Err(error) => tracing::debug!(%error, "inbound QUIC handshake failed"),
            }
        }
    }
}
