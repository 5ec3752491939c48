//! Takes connections, finds out whose they are, and lets in who is listed.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::caller;
use super::counts::Refusal;
use super::greeting::{Socket, answer, decide};
use super::house::House;
use super::login::{Binding, authenticate};

/// Connections that have not proven a key yet. More wait in the system's queue.
const MAX_GREETINGS: usize = 128;
/// How long that may take, TLS included.
const GREETING: Duration = Duration::from_secs(10);
/// How often each kind of refusal that anybody can cause is logged.
const REPEAT: Duration = Duration::from_secs(60);
/// How long connections may take to end when the relay stops.
const GRACE: Duration = Duration::from_secs(2);

/// What new connections meet.
pub(super) struct Door {
    pub(super) house: Arc<House>,
    pub(super) tls: Option<TlsAcceptor>,
    /// For nodes that were admitted.
    pub(super) places: Arc<Semaphore>,
    /// This relay's URLs as nodes sign them.
    pub(super) urls: Vec<String>,
    pub(super) require_bound_login: bool,
    pub(super) unlisted_log: Throttle,
    pub(super) unbound_log: Throttle,
}

/// Limits a log message to one in [`REPEAT`].
#[derive(Default)]
pub(super) struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    fn allows(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|at| at.elapsed() > REPEAT);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// A client that waits for the decision. `login` is `None` when it signed the URL of another relay.
struct Client {
    socket: Socket,
    login: Option<(PublicKey, Binding)>,
}

impl Door {
    /// Takes connections until stopped, and then ends them.
    pub(super) async fn run(self, listener: TcpListener, stop: CancellationToken) {
        let (greetings, connections) = (Arc::new(Semaphore::new(MAX_GREETINGS)), TaskTracker::new());
        let door = Arc::new(self);
        loop {
            let Ok(permit) = Arc::clone(&greetings).acquire_owned().await else { break };
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => {
                    let door = Arc::clone(&door);
                    connections.spawn(async move {
                        let greeted = timeout(GREETING, door.greet(stream)).await;
                        drop(permit);
                        door.admit(greeted.context("handshake timeout").flatten()).await;
                    });
                }
                Err(error) => {
                    // Out of file descriptors, most likely: some connection must end first.
                    debug!(%error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        connections.close();
        door.house.exchange.keep(|_| false);
        let _ = timeout(GRACE, connections.wait()).await;
    }

    async fn greet(&self, stream: TcpStream) -> Result<Option<Client>> {
        // Packets are small, and somebody waits for each.
        stream.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => Either::Right(Box::new(tls.accept(stream).await?)),
            None => Either::Left(stream),
        };
        let Some(mut opened) = answer(stream, !self.urls.is_empty()).await? else { return Ok(None) };
        let login = authenticate(&mut opened, &self.urls).await?;
        Ok(Some(Client { socket: opened.socket, login }))
    }

    /// Decides about a connection after its login, and serves it.
    async fn admit(&self, greeted: Result<Option<Client>>) {
        let counts = &self.house.exchange.counts;
        let Client { mut socket, login } = match greeted {
            Ok(Some(client)) => client,
            // It asked how far away this is.
            Ok(None) => return,
            Err(error) => {
                counts.refuse(Refusal::Nonsense);
                return debug!("relay handshake failed: {error:#}");
            }
        };
        let (node, binding, _place) = match self.check(login) {
            Ok(admitted) => admitted,
            Err((refusal, reason)) => {
                let _ = timeout(GREETING, decide(&mut socket, Some(reason))).await;
                return counts.refuse(refusal);
            }
        };
        if !matches!(timeout(GREETING, decide(&mut socket, None)).await, Ok(Ok(()))) {
            return;
        }
        counts.admitted.inc();
        info!(code = "relay_node_connected", %node, login = binding.name(), "node connected to the relay");
        match caller::serve(socket, *node.as_bytes(), binding, &self.house).await {
            Ok(()) => info!(code = "relay_node_disconnected", %node, "node disconnected from the relay"),
            Err(error) => {
                info!(code = "relay_node_lost", %node, error = format!("{error:#}"), "lost the connection to a node")
            }
        }
    }

    /// Reserves a place for a login, or logs and returns why it is refused.
    fn check(
        &self,
        login: Option<(PublicKey, Binding)>,
    ) -> Result<(PublicKey, Binding, OwnedSemaphorePermit), (Refusal, &'static str)> {
        let Some((node, binding)) = login else {
            if self.unbound_log.allows() {
                warn!(
                    code = "relay_login_url_mismatch",
                    "refused a login that was not signed for this relay; check that relay.urls has every URL that nodes use"
                );
            }
            return Err((Refusal::Unbound, "the login was not signed for a URL in the relay's 'urls'"));
        };
        if !self.house.admits(&node) {
            if self.unlisted_log.allows() {
                warn!(
                    code = "relay_node_unlisted",
                    %node,
                    "refused an unknown node; to allow it, add its public key to the relay's 'nodes'"
                );
            }
            return Err((Refusal::Unlisted, "the node's public key is not in the relay's 'nodes'"));
        }
        if binding == Binding::Unbound && self.require_bound_login {
            if self.unbound_log.allows() {
                warn!(
                    code = "relay_login_unbound",
                    %node,
                    "refused a login that another relay could have obtained; if a proxy terminates the node's TLS, \
                     set relay.urls and upgrade the node, or set relay.require_bound_login to false"
                );
            }
            return Err((Refusal::Unbound, "the relay requires a login that is bound to its TLS session or URL"));
        }
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            warn!(code = "relay_full", %node, "refused a node: connection limit reached; raise relay.max_connections");
            return Err((Refusal::Full, "the relay is at its connection limit"));
        };
        Ok((node, binding, place))
    }
}
