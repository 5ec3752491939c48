//! A pool of raw connections for readers and one-off requests.
//!
//! A raw connection is one socket of rhio's own NATS client, which accepts any bytes in subjects and headers and never
//! reconnects. An [`Exchange`] is such a connection with an inbox for responses.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::pull_size::PullSize;
use super::raw::exchange::{AskError, Exchange};
use super::servers::Servers;

const MAX_IDLE: usize = 8;
/// The delay before the user's permissions are requested again, after a server has not reported them.
const PERMISSIONS_RETRY: Duration = Duration::from_secs(60 * 60);

/// A client's idle raw connections, and what its connections have learned about the servers.
#[derive(Debug)]
pub struct Pool {
    pub servers: Arc<Servers>,
    idle: Mutex<Vec<Exchange>>,
    /// The size of the largest message that exceeded a server's `max_payload`, in bytes.
    max_oversized: AtomicU64,
    permissions_failed_at: Mutex<Option<Instant>>,
    /// The `max_bytes` of pull requests. It shrinks if a server seems to close connections at its `max_pending`.
    pub pull_size: PullSize,
}

impl Pool {
    pub fn new(servers: Arc<Servers>) -> Arc<Self> {
        Arc::new(Self {
            servers,
            idle: Mutex::default(),
            max_oversized: AtomicU64::default(),
            permissions_failed_at: Mutex::default(),
            pull_size: PullSize::default(),
        })
    }

    /// Records that a message exceeded a server's `max_payload`. The servers of a cluster may have different limits.
    pub fn record_oversized(&self, len: usize) {
        self.max_oversized.fetch_max(len as u64, Ordering::Relaxed);
    }

    /// The `max_payload` that a new writing connection should look for, in bytes.
    pub fn required_max_payload(&self) -> u64 {
        self.max_oversized.load(Ordering::Relaxed)
    }

    /// Whether a request for the user's permissions is due. A denied one appears in the server's log.
    pub fn may_request_permissions(&self) -> bool {
        self.permissions_failed_at.lock().is_none_or(|at| at.elapsed() > PERMISSIONS_RETRY)
    }

    pub fn record_permissions_unavailable(&self) {
        *self.permissions_failed_at.lock() = Some(Instant::now());
    }

    /// Checks out an idle connection that has had no timeout or denial, or opens one with no minimum `max_payload`.
    pub async fn checkout(self: &Arc<Self>) -> Result<PooledConnection, AskError> {
        let reusable = {
            let mut idle = self.idle.lock();
            idle.retain_mut(Exchange::is_reusable);
            idle.pop()
        };
        let exchange = match reusable {
            Some(exchange) => exchange,
            None => Exchange::open(&self.servers, "reads", 0).await?,
        };
        Ok(PooledConnection { exchange: Some(exchange), pool: Arc::clone(self) })
    }
}

/// A connection that returns to its [`Pool`] when it is dropped.
#[derive(Debug)]
pub struct PooledConnection {
    /// `None` only during the drop.
    exchange: Option<Exchange>,
    pub pool: Arc<Pool>,
}

#[expect(clippy::expect_used, reason = "only `drop` takes the connection")]
impl Deref for PooledConnection {
    type Target = Exchange;

    fn deref(&self) -> &Exchange {
        self.exchange.as_ref().expect("the connection is checked out")
    }
}

#[expect(clippy::expect_used, reason = "only `drop` takes the connection")]
impl DerefMut for PooledConnection {
    fn deref_mut(&mut self) -> &mut Exchange {
        self.exchange.as_mut().expect("the connection is checked out")
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        let Some(mut exchange) = self.exchange.take() else { return };
        exchange.unsubscribe_all();
        let mut idle = self.pool.idle.lock();
        if exchange.is_reusable() && idle.len() < MAX_IDLE {
            idle.push(exchange);
        } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            // Closing at once would lose what is not written yet, such as the deletion of a reader's consumer.
            runtime.spawn(async move {
                let discard = async { while exchange.reader.next().await.is_ok() {} };
                tokio::select! { _ = exchange.writer.round_trip() => {}, () = discard => {} }
            });
        }
    }
}
