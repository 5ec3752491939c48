//! The node's QUIC endpoint, built on iroh: binds the configured UDP port under this node's key, accepts connections
//! and dials peers. A dial may open a further endpoint on an ephemeral port, to get past a load balancer that pins the
//! configured port to a dead backend. Relays connect nodes that have no direct path. A metered connection has
//! a socket of its own.

mod acceptor;
mod dial;
mod error;
mod plain;
pub(crate) mod port_search;
pub(crate) mod prober;
mod raw_keys;
mod registry;
mod relays;
pub(crate) mod resolver;
pub mod settings;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use iroh::SecretKey;
use iroh::dns::DnsResolver;
use iroh::endpoint::{BindError, BindOpts, Builder, NetReportConfig, presets};
use p2panda_core::SigningKey;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::congestion::LibraryController;
use crate::congestion::windows::WindowBudget;
use crate::connection::Connection;
use crate::protocol::Alpns;
use crate::{relay, udp};
use acceptor::{Acceptor, HandshakeLimits};
use port_search::PortSearch;
use registry::ConnectionRegistry;
use relays::Relays;
use resolver::SystemResolver;
use settings::Transport;

pub use error::NetworkError;
pub(crate) use relays::JoinEndpoint;

/// Accepted connections that are queued for the receiver.
const BACKLOG: usize = 64;
/// How many times port 0 is tried. Another process may take the port between the check and the bind.
const MAX_PORT_PICKS: usize = 8;

/// The endpoint. Cheap to clone; it closes on [`Self::close`], or when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Network {
    inner: iroh::Endpoint,
    alpns: Alpns,
    /// What all connections share: the memory for flow control windows, the rate limit and the compression setting.
    pub(crate) windows: WindowBudget,
    /// Whether this node has `network.metered`.
    pub(crate) is_metered: bool,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    bind_address: Option<IpAddr>,
    registry: Arc<ConnectionRegistry>,
    ports: PortSearch,
    relays: Arc<Relays>,
    /// Limits the endpoints on ephemeral ports.
    ephemeral: Arc<Semaphore>,
    /// Limits the dials that repeat their DNS lookups, because a peer's failover may change its addresses.
    resolving: Semaphore,
    accepted: mpsc::WeakSender<Connection>,
    /// Ends dials and accepting, and starts to close the connections.
    stop: CancellationToken,
    /// The connections are closed.
    closed: CancellationToken,
    _open: DropGuard,
}

impl Network {
    /// As [`bind_with_transport`](Self::bind_with_transport), on 127.0.0.1 with default settings. For tests.
    pub async fn bind(
        key: &SigningKey,
        network_id: &str,
        port: u16,
    ) -> Result<(Self, mpsc::Receiver<Connection>), NetworkError> {
        Self::bind_with_transport(key, network_id, port, &Transport::loopback()).await
    }

    /// Binds the port (0 picks one) and starts accepting. Inbound connections arrive on the receiver.
    ///
    /// Fails if the port is taken for IPv4 or IPv6. It does not fall back to another port, which no firewall rule would
    /// allow.
    pub async fn bind_with_transport(
        key: &SigningKey,
        network_id: &str,
        port: u16,
        transport: &Transport,
    ) -> Result<(Self, mpsc::Receiver<Connection>), NetworkError> {
        Self::bind_with(key, Alpns::new(network_id), port, transport, HandshakeLimits::default()).await
    }

    pub(crate) async fn bind_with(
        key: &SigningKey,
        alpns: Alpns,
        port: u16,
        transport: &Transport,
        limits: HandshakeLimits,
    ) -> Result<(Self, mpsc::Receiver<Connection>), NetworkError> {
        let windows = WindowBudget::new(transport.compression).with_relays(!transport.relays.is_empty());
        let (relays, proxy) = Relays::bind(transport).await?;
        let relays = Arc::new(relays);
        let mut picks = 1..MAX_PORT_PICKS;
        let inner = loop {
            let opened = async {
                let port = check_port(transport.bind_address, port)?;
                open(key, &alpns, port, &windows, &relays, transport).await
            };
            match opened.await {
                // The port was free only for IPv4; another one may be free for both.
                Err(NetworkError::Port { .. }) if port == 0 && picks.next().is_some() => {}
                opened => break opened?,
            }
        };
        let (connections, receiver) = mpsc::channel(BACKLOG);
        let stop = CancellationToken::new();
        let closed = CancellationToken::new();
        let registry = Arc::<ConnectionRegistry>::default();
        let shared = Shared {
            bind_address: transport.bind_address,
            registry: Arc::clone(&registry),
            ports: PortSearch::new(transport.bind_address),
            relays: Arc::clone(&relays),
            ephemeral: Arc::new(Semaphore::new(dial::MAX_EPHEMERAL)),
            resolving: Semaphore::new(dial::MAX_RESOLVING),
            accepted: connections.downgrade(),
            stop: stop.clone(),
            closed: closed.clone(),
            _open: stop.clone().drop_guard(),
        };
        let acceptor = Acceptor {
            endpoint: inner.clone(),
            alpns: alpns.clone(),
            ephemeral_port: None,
            windows: windows.clone(),
            registry: Arc::clone(&registry),
            connections,
        };
        tokio::spawn(acceptor.run(limits, stop.clone()));
        if let Some(proxy) = proxy {
            tokio::spawn(proxy.run(relay::proxy::is_online(&inner), closed.clone()));
            tokio::spawn(stop.clone().run_until_cancelled_owned(relays.run(inner.clone(), Arc::clone(&registry))));
        }
        let endpoint = inner.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            registry.close_all().await;
            // iroh's own `close` cannot be cut short, and holds the port for 3 s after an unanswered handshake. Dropping the
            // last clone frees it at once.
            drop(endpoint);
            closed.cancel();
        });
        Ok((Self { inner, alpns, windows, is_metered: transport.metered, shared: Arc::new(shared) }, receiver))
    }

    /// Limits the send rate to all peers together, in bytes per second, also for writes that wait. `None` removes the limit.
    pub fn set_max_rate(&self, rate: Option<u64>) {
        self.windows.set_max_rate(rate);
    }

    /// For the benchmark: later connections use this congestion controller. Only the first call counts.
    pub fn use_controller(&self, controller: LibraryController) {
        self.windows.use_controller(controller);
    }

    /// The addresses at which this endpoint listens, with wildcards expanded.
    pub fn own_addresses(&self) -> Vec<SocketAddr> {
        self.inner.addr().ip_addrs().copied().collect()
    }

    /// Whether a packet to this address would reach this very endpoint.
    pub(crate) fn is_own(&self, address: SocketAddr) -> bool {
        let is_wildcard = |socket: &SocketAddr| socket.ip().is_unspecified() && socket.port() == address.port();
        self.own_addresses().contains(&address) || address.ip().is_loopback() && self.sockets().iter().any(is_wildcard)
    }

    /// The bound addresses, with wildcards.
    pub fn sockets(&self) -> Vec<SocketAddr> {
        self.inner.bound_sockets()
    }

    /// Closes the connections that arrive from these addresses, so that their peers redial at once.
    pub fn close_from(&self, addresses: &[SocketAddr]) {
        self.shared.registry.close_from(addresses);
    }

    /// Closes every connection and waits briefly for the peers to confirm. The port is free within a second, provided that
    /// every clone of this network and of its connections is dropped.
    pub async fn close(&self, within: Duration) {
        self.shared.stop.cancel();
        if tokio::time::timeout(within, self.shared.closed.cancelled()).await.is_err() {
            tracing::debug!("timed out waiting for peers to acknowledge the connection close");
        }
    }
}

/// What the endpoints on the configured port and on ephemeral ports have in common.
fn builder(key: SecretKey, alpns: &Alpns, windows: &WindowBudget) -> Builder {
    // rhio's relays do not serve the page that this check requests.
    let mut net_report = NetReportConfig::default();
    net_report.captive_portal_check = false;
    iroh::Endpoint::builder(presets::Minimal)
        .dns_resolver(DnsResolver::custom(SystemResolver))
        .net_report_config(net_report)
        .secret_key(key)
        .alpns(alpns.offered(false))
        .transport_config(windows.outbound_config(false).0)
}

/// Binds the sockets of one port. The library requests buffers of 7 MiB, which the kernel may cap.
async fn open(
    key: &SigningKey,
    alpns: &Alpns,
    port: u16,
    windows: &WindowBudget,
    relays: &Relays,
    transport: &Transport,
) -> Result<iroh::Endpoint, NetworkError> {
    // IPv6 is optional only if the kernel lacks it. Otherwise its port must be free too.
    let v6 = BindOpts::default().set_is_required(udp::has_ipv6());
    let builder = relays.configure(builder(SecretKey::from_bytes(key.as_bytes()), alpns, windows));
    let builder = match transport.bind_address {
        Some(address) => builder.clear_ip_transports().bind_addr((address, port)),
        None => builder
            .bind_addr((Ipv4Addr::UNSPECIFIED, port))
            .and_then(|builder| builder.bind_addr_with_opts((Ipv6Addr::UNSPECIFIED, port), v6)),
    };
    let bound = builder.map_err(NetworkError::library)?.bind().await;
    bound.map_err(|error| match error {
        BindError::Sockets { source, .. } => NetworkError::bind(transport.bind_address, port, source),
        error => NetworkError::library(error),
    })
}

/// Checks that the port is free on `address`, or for IPv4 and IPv6, and picks one when it is 0. It is free again when
/// this returns.
pub fn check_port(address: Option<IpAddr>, port: u16) -> Result<u16, NetworkError> {
    let failed = |reason| NetworkError::bind(address, port, reason);
    if let Some(address) = address {
        return Ok(UdpSocket::bind((address, port)).and_then(|socket| socket.local_addr()).map_err(failed)?.port());
    }
    let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map_err(failed)?;
    let picked = v4.local_addr().map_err(failed)?.port();
    // On most systems the next socket is dual-stack, and would conflict with this one.
    drop(v4);
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, picked)) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return Err(failed(error)),
        Err(error) => tracing::debug!(%error, "IPv6 is unavailable"),
        Ok(_) => {}
    }
    Ok(picked)
}

#[cfg(test)]
mod tests;
