//! Dials a metered connection without iroh, from a socket of its own.
//!
//! iroh pings every 5 s, and repeats NAT traversal every minute on a path with an RTT above 10 ms. Together they cost
//! about 50 bytes per second, and neither can be turned off. A plain connection negotiates neither multipath nor NAT
//! traversal. It offers only the metered ALPN identifier.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use noq::crypto::rustls::QuicClientConfig;
use noq::{ClientConfig, Endpoint, EndpointConfig, PathId, TokioRuntime, WeakConnectionHandle};
use rhio_core::wire::CloseCode;
use tokio::time::{Instant, sleep, timeout_at};

use super::error::NetworkError;
use super::port_search::MAX_ADDRESSES;
use super::{Network, raw_keys};
use crate::connection::Connection;
use crate::quic::Quic;
use crate::udp;

/// It ends before the second retransmission.
const TIMEOUT: Duration = Duration::from_millis(2900);
/// The head start of each address over the next. Every attempt costs a few kilobytes.
const STAGGER: Duration = Duration::from_millis(500);
/// How often the route to the peer is looked up.
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// The library requires a name. It is neither sent nor verified.
const SERVER_NAME: &str = "rhio.invalid";

impl Network {
    /// Replaces a new metered connection of iroh with a plain one to the same address, if that works.
    pub(crate) async fn prefer_plain(&self, connection: Connection) -> Connection {
        if connection.is_metered()
            && matches!(connection.quic, Quic::Iroh(_))
            && let Some(address) = connection.remote_address()
            && let Ok(plain) = self.dial_plain(connection.quic.remote_id(), &[address]).await
        {
            connection.close(CloseCode::Done);
            return plain;
        }
        connection
    }

    /// Connects to the first address at which the peer responds. A failure at one may come from another node.
    pub(super) async fn dial_plain(
        &self,
        id: iroh::PublicKey,
        addresses: &[SocketAddr],
    ) -> Result<Connection, NetworkError> {
        let mut attempts = FuturesUnordered::new();
        for (turn, address) in (0..).zip(addresses.iter().copied().take(MAX_ADDRESSES)) {
            attempts.push(async move {
                sleep(STAGGER * turn).await;
                self.handshake_plain(id, address).await
            });
        }
        let mut failure = NetworkError::Unresolved("it has no address".to_owned());
        let deadline = Instant::now() + TIMEOUT;
        while let Some(outcome) = timeout_at(deadline, attempts.next()).await.map_err(|_| NetworkError::Timeout)? {
            match outcome {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn handshake_plain(&self, id: iroh::PublicKey, address: SocketAddr) -> Result<Connection, NetworkError> {
        let alpn = self.alpns.metered();
        let tls = raw_keys::client_config(self.inner.secret_key(), id, alpn.to_vec()).map_err(NetworkError::library)?;
        let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(NetworkError::library)?));
        let (transport, send_state) = self.windows.plain_config();
        config.transport_config(Arc::new(transport));
        let socket = udp::bind_for(self.shared.bind_address, address).and_then(|socket| socket.into_std());
        // The socket stays open for as long as the connection.
        let endpoint =
            socket.and_then(|socket| Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime)));
        let endpoint = endpoint.map_err(NetworkError::library)?;
        let connecting = endpoint.connect_with(config, address, SERVER_NAME).map_err(NetworkError::library)?;
        let connection = connecting.await?;
        tokio::spawn(follow_route(endpoint, connection.weak_handle(), self.shared.bind_address));
        let quic = Quic::Plain(connection, id);
        self.shared.registry.add(&quic, None);
        Ok(Connection::new(quic, send_state, true).with_metered(true))
    }
}

/// Migrates a connection when its source address changes or its route returns, for as long as it is open.
///
/// noq keeps sending from the address at which it last received, even after the host has lost that address. Once told of
/// a change, it lets the kernel choose again and sends a ping, from which the peer learns the new address.
async fn follow_route(endpoint: Endpoint, connection: WeakConnectionHandle, bind_address: Option<IpAddr>) {
    let path = || {
        let connection = connection.upgrade().filter(|connection| connection.close_reason().is_none())?;
        connection.path(PathId::ZERO)?.network_path().ok()
    };
    let mut previous = path().and_then(|path| udp::source_for(bind_address, path.remote()));
    while let Some(path) = path() {
        let source = udp::source_for(bind_address, path.remote());
        // A late packet to the old address undoes a migration.
        let is_stale = path.local_ip().is_some_and(|used| Some(used.to_canonical()) != source);
        if source.is_some() && (source != previous || is_stale) {
            endpoint.handle_network_change(None);
        }
        previous = source;
        sleep(ROUTE_INTERVAL).await;
    }
}
