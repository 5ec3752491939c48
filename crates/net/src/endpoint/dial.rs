//! Dials a peer: a QUIC handshake from the configured port, raced against a search for another source port that works.
//!
//! NAT and load balancers pin a source port to one backend, even after the peer's process there has died and a standby
//! has taken over. The search probes from new ports. A [`Route`] is a local and a remote address between which a probe
//! got a response. The urgency is `Failover` just after a connection was lost. Its `grace` is the time that the
//! configured port gets to catch up with a route.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use iroh::endpoint::{ConnectOptions, WeakConnectionHandle};
use iroh::{EndpointAddr, RelayMode, TransportAddr};
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use super::acceptor::{Acceptor, HandshakeLimits};
use super::error::NetworkError;
use super::port_search::{DialUrgency, Route};
use super::resolver::resolve;
use super::{Network, builder};
use crate::connection::Connection;
use crate::quic::{Quic, WeakQuic};

/// The maximum number of endpoints on ephemeral ports. Each carries one dialled connection.
pub(super) const MAX_EPHEMERAL: usize = 128;
/// Only its one peer has a reason to dial an ephemeral port.
const EPHEMERAL_LIMITS: HandshakeLimits = HandshakeLimits { handshakes: 4, retry_threshold: 2 };
/// Covers name resolution and the handshake.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a [`DialUrgency::Sparse`] dial. It ends before the third retransmission.
const SPARSE_TIMEOUT: Duration = Duration::from_millis(2900);
/// How long name resolution may delay a dial that a relay can carry. A site behind a proxy may have no outside DNS.
/// A slower lookup serves the next dial.
const RELAYED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ROUTES: usize = 8;
/// How long a handshake on a working route may take, on top of a few round trips.
const ROUTE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often DNS names are resolved again during a failover, when a headless Kubernetes Service changes its addresses.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of dials that repeat their lookups concurrently.
pub(super) const MAX_RESOLVING: usize = 8;

impl Network {
    /// Connects to a node within 10 s. Names are resolved each time. When the configured port gets no prompt response,
    /// other source ports are tried too.
    pub async fn dial(&self, peer: PublicKey, endpoints: &[NodeEndpoint]) -> Result<Connection, NetworkError> {
        self.dial_with(peer, endpoints, DialUrgency::Normal, false).await
    }

    /// Boxed, because the future's type is too deep for callers to prove that it is `Send`.
    pub(crate) fn dial_with<'a>(
        &'a self,
        peer: PublicKey,
        endpoints: &'a [NodeEndpoint],
        urgency: DialUrgency,
        is_metered: bool,
    ) -> BoxFuture<'a, Result<Connection, NetworkError>> {
        // A path through a relay can take several round trips more.
        let limit = if urgency == DialUrgency::Sparse && !self.has_relays() { SPARSE_TIMEOUT } else { DIAL_TIMEOUT };
        let dial = async move {
            match timeout(limit, self.race(peer, endpoints, urgency, is_metered)).await {
                Err(_) | Ok(Err(NetworkError::Timeout)) if self.is_at_relay() => Err(NetworkError::NotAtRelay),
                Err(_) | Ok(Err(NetworkError::Timeout)) => {
                    Err(self.relay_failures().into_iter().next().map_or(NetworkError::Timeout, NetworkError::NoRelay))
                }
                Ok(Err(error)) => Err(error),
                Ok(Ok(connection)) => Ok(self.prefer_plain(connection).await),
            }
        };
        let outcome = self.shared.stop.run_until_cancelled(dial);
        let outcome = outcome
            .map(|dialled| dialled.unwrap_or_else(|| Err(NetworkError::Dial("the endpoint is closed".to_owned()))));
        outcome.boxed()
    }

    async fn race(
        &self,
        peer: PublicKey,
        endpoints: &[NodeEndpoint],
        urgency: DialUrgency,
        is_metered: bool,
    ) -> Result<Connection, NetworkError> {
        let id = iroh::PublicKey::from_bytes(peer.as_bytes()).map_err(NetworkError::library)?;
        let direct = if self.has_relays() {
            timeout(RELAYED_LOOKUP_TIMEOUT, resolve(endpoints)).await.ok().and_then(Result::ok).unwrap_or_default()
        } else {
            resolve(endpoints).await?
        };
        let relayed = self.shared.relays.addresses();
        let target = EndpointAddr::from_parts(id, direct.iter().copied().map(TransportAddr::Ip).chain(relayed));
        if is_metered {
            // A sparse dial is for the paths that probes from ephemeral ports cannot test.
            let addresses = if urgency == DialUrgency::Sparse { &[] } else { direct.as_slice() };
            return match self.dial_plain(id, addresses).await {
                Ok(connection) => Ok(connection),
                // A firewall may admit only the configured port, or only a relay may lead to the peer.
                Err(_) => self.handshake(&self.inner, None, target, true).await,
            };
        }
        tokio::select! {
            biased;
            connected = self.handshake(&self.inner, None, target, false) => connected,
            connection = self.search(id, endpoints, direct, urgency) => Ok(connection),
        }
    }

    pub(super) async fn handshake(
        &self,
        from: &iroh::Endpoint,
        ephemeral_port: Option<u16>,
        target: EndpointAddr,
        offers_metered: bool,
    ) -> Result<Connection, NetworkError> {
        let (transport, send_state) = self.windows.outbound_config(offers_metered);
        let mut alpns = self.alpns.offered(offers_metered);
        let preferred = alpns.remove(0);
        let options = ConnectOptions::new().with_transport_config(transport).with_additional_alpns(alpns);
        let connecting = from.connect_with_opts(target, &preferred, options).await;
        let quic = connecting.map_err(|e| NetworkError::Dial(e.to_string()))?.await?;
        let is_outdated = self.alpns.is_outdated(quic.alpn());
        let is_metered = self.alpns.is_metered(quic.alpn());
        let quic = Quic::Iroh(quic);
        self.shared.registry.add(&quic, ephemeral_port);
        let connection = Connection::new(quic, send_state, ephemeral_port.is_some());
        Ok(connection.with_metered(is_metered).with_outdated_alpn(is_outdated))
    }

    /// Connects over a route that responds to a probe. Pending forever when there is none.
    async fn search(
        &self,
        id: iroh::PublicKey,
        endpoints: &[NodeEndpoint],
        mut addresses: Vec<SocketAddr>,
        urgency: DialUrgency,
    ) -> Connection {
        let mut attempts = FuturesUnordered::new();
        let mut failed = Vec::new();
        let mut routes = 0;
        let mut next_search = Instant::now();
        loop {
            let candidates = self.candidates(&addresses, &failed);
            let find = async {
                sleep_until(next_search).await;
                self.shared.ports.find(&candidates, urgency).await
            };
            let is_searching = routes < MAX_ROUTES;
            let changed = changed_addresses(&self.shared.resolving, endpoints, addresses.clone());
            tokio::select! {
                biased;
                Some(outcome) = attempts.next() => match outcome {
                    Ok(connection) => return connection,
                    Err(remote) => failed.extend(remote),
                },
                route = find, if is_searching => {
                    routes += 1;
                    attempts.push(self.attempt(id, route, urgency).boxed());
                    // A process that is shutting down responds to probes but not to handshakes, so the search goes on.
                    next_search = Instant::now() + 3 * (urgency.grace() + route.rtt);
                }
                changed = changed, if is_searching && urgency == DialUrgency::Failover => addresses = changed,
                else => return pending().await,
            }
        }
    }

    /// Connects over one route. The error is the remote address to avoid, or `None` after a mere timeout.
    async fn attempt(
        &self,
        id: iroh::PublicKey,
        route: Route,
        urgency: DialUrgency,
    ) -> Result<Connection, Option<SocketAddr>> {
        // The first handshake may be about to finish.
        sleep(urgency.grace()).await;
        let connecting = timeout(ROUTE_TIMEOUT + 5 * route.rtt, self.connect_over(id, route, urgency));
        connecting.await.unwrap_or(Err(NetworkError::Timeout)).map_err(|error| {
            debug!(?route, %error, "failed to connect from another source port");
            (!matches!(error, NetworkError::Timeout)).then_some(route.remote)
        })
    }

    /// The addresses to probe. One that failed may belong to another node, so it is skipped while others remain.
    fn candidates(&self, addresses: &[SocketAddr], failed: &[SocketAddr]) -> Vec<SocketAddr> {
        let (retried, untried): (Vec<_>, Vec<_>) =
            addresses.iter().copied().filter(|at| !self.is_own(*at)).partition(|at| failed.contains(at));
        if untried.is_empty() { retried } else { untried }
    }

    /// Connects to a peer that has responded to a probe. The configured port is tried first again, because it may only
    /// be waiting to retransmit, and because only its connections can fall back to a relay.
    async fn connect_over(
        &self,
        id: iroh::PublicKey,
        route: Route,
        urgency: DialUrgency,
    ) -> Result<Connection, NetworkError> {
        let target = EndpointAddr::from_parts(id, [TransportAddr::Ip(route.remote)]);
        let ephemeral = async {
            sleep(route.rtt + urgency.grace()).await;
            let (endpoint, keep_open) = self.bind_ephemeral(route.local).await?;
            let connection = self.handshake(&endpoint, Some(route.local.port()), target.clone(), false).await?;
            if let WeakQuic::Iroh(weak) = connection.quic.downgrade() {
                let _ = keep_open.send(weak);
            }
            debug!(?route, "connected from another source port");
            Ok(connection)
        };
        tokio::select! {
            biased;
            Ok(connection) = self.handshake(&self.inner, None, target.clone(), false) => Ok(connection),
            connected = ephemeral => connected,
        }
    }

    /// Binds another endpoint with this node's key, since iroh cannot change an endpoint's port. Send the dialled
    /// connection to the returned channel: the endpoint closes with that connection, or when the channel is dropped
    /// unused.
    async fn bind_ephemeral(
        &self,
        local: SocketAddr,
    ) -> Result<(iroh::Endpoint, oneshot::Sender<WeakConnectionHandle>), NetworkError> {
        let permit = Arc::clone(&self.shared.ephemeral).try_acquire_owned();
        let permit = permit.map_err(|_| NetworkError::library("too many connections from ephemeral ports"))?;
        let builder = builder(self.inner.secret_key().clone(), &self.alpns, &self.windows);
        let builder = builder.relay_mode(RelayMode::Disabled).clear_ip_transports().bind_addr(local);
        let endpoint = builder.map_err(NetworkError::library)?.bind().await.map_err(NetworkError::library)?;

        // While the connection lasts, the peer's iroh sends its own handshakes to this port.
        let stop = self.shared.stop.child_token();
        if let Some(connections) = self.shared.accepted.upgrade() {
            let acceptor = Acceptor {
                endpoint: endpoint.clone(),
                alpns: self.alpns.clone(),
                ephemeral_port: Some(local.port()),
                windows: self.windows.clone(),
                registry: Arc::clone(&self.shared.registry),
                connections,
            };
            tokio::spawn(acceptor.run(EPHEMERAL_LIMITS, stop.clone()));
        }
        let (keep_open, connection) = oneshot::channel::<WeakConnectionHandle>();
        let kept = endpoint.clone();
        let registry = Arc::clone(&self.shared.registry);
        tokio::spawn(self.shared.closed.clone().run_until_cancelled_owned(async move {
            if let Ok(connection) = connection.await {
                connection.closed().await;
            }
            stop.cancel();
            // iroh's own `close` would overwrite the reason why the connection ended.
            registry.close(Some(local.port())).await;
            drop((kept, permit));
        }));
        Ok((endpoint, keep_open))
    }
}

/// Waits until the names resolve to an address that is not among `known`.
async fn changed_addresses(
    resolving: &Semaphore,
    endpoints: &[NodeEndpoint],
    known: Vec<SocketAddr>,
) -> Vec<SocketAddr> {
    loop {
        let _permit = resolving.acquire().await;
        sleep(RESOLVE_INTERVAL).await;
        if let Ok(addresses) = resolve(endpoints).await
            && addresses.iter().any(|address| !known.contains(address))
        {
            return addresses;
        }
    }
}
