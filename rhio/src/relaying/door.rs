//! Takes connections, finds out whose they are, and lets in who is listed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rhio_core::id::PublicKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::caller;
use super::counts::Refusal;
use super::greeting::{Socket, answer, decide, identify};
use super::house::House;

/// Connections that have not proven a key yet. More wait in the system's queue.
const MAX_GREETINGS: usize = 128;
/// How long that may take, TLS included.
const GREETING: Duration = Duration::from_secs(10);
/// How often a stranger is logged.
const REPEAT: Duration = Duration::from_secs(60);
/// How long connections may take to end when the relay stops.
const GRACE: Duration = Duration::from_secs(2);

/// What new connections meet.
pub(super) struct Door {
    pub(super) house: Arc<House>,
    pub(super) tls: Option<TlsAcceptor>,
    /// For nodes that were admitted.
    pub(super) places: Arc<Semaphore>,
    /// When a stranger was logged last. They can make any number of keys.
    pub(super) logged: Mutex<Option<Instant>>,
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

    async fn greet(&self, stream: TcpStream) -> Result<Option<(PublicKey, Socket)>> {
        // Packets are small, and somebody waits for each.
        stream.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => meet(tls.accept(stream).await?).await,
            None => meet(stream).await,
        }
    }

    /// Decides about a connection whose key is known, and serves it.
    async fn admit(&self, greeted: Result<Option<(PublicKey, Socket)>>) {
        let counts = &self.house.exchange.counts;
        let (node, mut socket) = match greeted {
            Ok(Some(greeted)) => greeted,
            // It asked how far away this is.
            Ok(None) => return,
            Err(error) => {
                counts.refuse(Refusal::Nonsense);
                return debug!("relay handshake failed: {error:#}");
            }
        };
        let place = Arc::clone(&self.places).try_acquire_owned();
        let refusal = if !self.house.admits(&node) {
            self.tell_stranger(node);
            Some((Refusal::Unlisted, "the node's public key is not in the relay's 'nodes'"))
        } else if place.is_err() {
            warn!(code = "relay_full", %node, "refused a node: connection limit reached; raise relay.max_connections");
            Some((Refusal::Full, "the relay is at its connection limit"))
        } else {
            None
        };
        let told = timeout(GREETING, decide(&mut socket, refusal.map(|(_, words)| words))).await;
        if let Some((reason, _)) = refusal {
            return counts.refuse(reason);
        }
        if !matches!(told, Ok(Ok(()))) {
            return;
        }
        counts.admitted.inc();
        info!(code = "relay_node_connected", %node, "node connected to the relay");
        match caller::serve(socket, *node.as_bytes(), &self.house).await {
            Ok(()) => info!(code = "relay_node_disconnected", %node, "node disconnected from the relay"),
            Err(error) => {
                info!(code = "relay_node_lost", %node, error = format!("{error:#}"), "lost the connection to a node")
            }
        }
    }

    fn tell_stranger(&self, node: PublicKey) {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_none_or(|at| at.elapsed() > REPEAT) {
            *logged = Some(Instant::now());
            warn!(
                code = "relay_node_unlisted",
                %node,
                "refused an unknown node; to allow it, add its public key to the relay's 'nodes'"
            );
        }
    }
}

async fn meet<S>(stream: S) -> Result<Option<(PublicKey, Socket)>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Some(mut socket) = answer(stream).await? else { return Ok(None) };
    Ok(Some((identify(&mut socket).await?, socket)))
}
