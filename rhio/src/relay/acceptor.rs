//! Accepts the relay's connections, authenticates them, and admits listed nodes. A login is bound if the node's signature
//! covers this relay's TLS session or URL. Another relay could have obtained an unbound one.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::throttle::Throttle;
use rhio_net::relay::login::signed_url;
use rhio_process::connections::{Listener, Slot};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::connection;
use super::handshake::{Binding, Socket, accept_websocket, authenticate, send_login_result};
use super::metrics::Refusal;
use super::state::RelayState;

/// Maximum connections that have not finished their handshake. A further one replaces the one that has been idle longest.
const MAX_PENDING: usize = 2048;
/// Maximum concurrent handshakes among those.
const MAX_HANDSHAKES: usize = 128;
/// Covers TLS, the WebSocket upgrade and the login.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between warnings for each kind of refusal that any client can trigger.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long connections may take to close at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Acceptor {
    state: Arc<RelayState>,
    tls: Option<TlsAcceptor>,
    /// One permit per admitted connection.
    permits: Arc<Semaphore>,
    /// This relay's URLs as nodes sign them.
    urls: Vec<String>,
    require_bound_login: bool,
    unlisted_log: Mutex<Throttle<Instant>>,
    unbound_log: Mutex<Throttle<Instant>>,
}

/// A client that awaits its login result. `login` is `None` if it signed the URL of another relay.
struct Client {
    socket: Socket,
    login: Option<(PublicKey, Binding)>,
}

impl Acceptor {
    pub(super) fn new(relay: &rhio_config::Relay, state: Arc<RelayState>, tls: Option<TlsAcceptor>) -> Result<Self> {
        let parse = |url: &String| signed_url(url).with_context(|| format!("invalid URL {url} in relay.urls"));
        Ok(Self {
            state,
            tls,
            permits: Arc::new(Semaphore::new(relay.max_connections)),
            urls: relay.urls.iter().map(parse).collect::<Result<_>>()?,
            require_bound_login: relay.require_bound_login,
            unlisted_log: Mutex::new(Throttle::new(LOG_INTERVAL)),
            unbound_log: Mutex::new(Throttle::new(LOG_INTERVAL)),
        })
    }

    /// Accepts connections until stopped, and then closes them.
    pub(super) async fn run(self, listener: TcpListener, stop: CancellationToken) {
        let mut listener = Listener::new(listener, MAX_PENDING);
        let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
        let connections = TaskTracker::new();
        let acceptor = Arc::new(self);
        while let Some((stream, slot)) = stop.run_until_cancelled(listener.accept()).await {
            let acceptor = Arc::clone(&acceptor);
            let handshakes = Arc::clone(&handshakes);
            connections.spawn(async move {
                let outcome = timeout(HANDSHAKE_TIMEOUT, acceptor.handshake(stream, slot, &handshakes)).await;
                acceptor.admit(outcome.context("handshake timeout").flatten()).await;
            });
        }
        connections.close();
        acceptor.state.clients.retain(|_| false);
        let _ = timeout(DRAIN_TIMEOUT, connections.wait()).await;
    }

    async fn handshake(&self, stream: TcpStream, slot: Slot, handshakes: &Semaphore) -> Result<Option<Client>> {
        // A connection that has sent nothing is idle, and takes no handshake permit.
        slot.run(stream.peek(&mut [0])).await.context("evicted while idle")??;
        let _busy = slot.busy();
        let _permit = handshakes.acquire().await?;
        // Packets are small and latency-sensitive.
        stream.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => Either::Right(Box::new(tls.accept(stream).await?)),
            None => Either::Left(stream),
        };
        let Some(mut upgraded) = accept_websocket(stream, !self.urls.is_empty(), &self.state).await? else {
            return Ok(None);
        };
        let login = authenticate(&mut upgraded, &self.urls).await?;
        Ok(Some(Client { socket: upgraded.socket, login }))
    }

    /// Admits or refuses a client after its handshake, and serves it if admitted.
    async fn admit(&self, outcome: Result<Option<Client>>) {
        let metrics = &self.state.clients.metrics;
        let Client { mut socket, login } = match outcome {
            Ok(Some(client)) => client,
            // A plain HTTP request, such as a latency probe.
            Ok(None) => return,
            Err(error) => {
                metrics.refuse(Refusal::Protocol);
                return debug!("relay handshake failed: {error:#}");
            }
        };
        let (node, binding, _permit) = match self.check(login) {
            Ok(admitted) => admitted,
            Err((refusal, reason)) => {
                let _ = timeout(HANDSHAKE_TIMEOUT, send_login_result(&mut socket, Some(reason))).await;
                return metrics.refuse(refusal);
            }
        };
        if !matches!(timeout(HANDSHAKE_TIMEOUT, send_login_result(&mut socket, None)).await, Ok(Ok(()))) {
            return;
        }
        metrics.admitted.inc();
        info!(code = "relay_node_connected", %node, login = binding.name(), "node connected to the relay");
        match connection::serve(socket, *node.as_bytes(), binding, &self.state).await {
            Ok(()) => info!(code = "relay_node_disconnected", %node, "node disconnected from the relay"),
            Err(error) => {
                info!(code = "relay_node_lost", %node, error = format!("{error:#}"), "lost the connection to a node")
            }
        }
    }

    /// Reserves a connection permit for a login, or logs and returns why it is refused.
    fn check(
        &self,
        login: Option<(PublicKey, Binding)>,
    ) -> Result<(PublicKey, Binding, OwnedSemaphorePermit), (Refusal, &'static str)> {
        let Some((node, binding)) = login else {
            if self.unbound_log.lock().allow(Instant::now()) {
                warn!(
                    code = "relay_login_url_mismatch",
                    "refused a login that was not signed for this relay; check that relay.urls has every URL that nodes use"
                );
            }
            return Err((Refusal::Unbound, "the login was not signed for a URL in the relay's 'urls'"));
        };
        if !self.state.admits(node.as_bytes()) {
            if self.unlisted_log.lock().allow(Instant::now()) {
                warn!(
                    code = "relay_node_unlisted",
                    %node,
                    "refused an unknown node; to allow it, add its public key to the relay's 'nodes'"
                );
            }
            let reason = if self.state.admits_invited {
                "the node is not in the relay's 'nodes', and no running node in them has invited it"
            } else {
                "the node's public key is not in the relay's 'nodes'"
            };
            return Err((Refusal::Unlisted, reason));
        }
        if binding == Binding::Unbound && self.require_bound_login {
            if self.unbound_log.lock().allow(Instant::now()) {
                warn!(
                    code = "relay_login_unbound",
                    %node,
                    "refused a login that another relay could have obtained; if a proxy terminates the node's TLS, \
                     set relay.urls and upgrade the node, or set relay.require_bound_login to false"
                );
            }
            return Err((Refusal::Unbound, "the relay requires a login that is bound to its TLS session or URL"));
        }
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            warn!(code = "relay_full", %node, "refused a node: connection limit reached; raise relay.max_connections");
            return Err((Refusal::Full, "the relay is at its connection limit"));
        };
        Ok((node, binding, permit))
    }
}
