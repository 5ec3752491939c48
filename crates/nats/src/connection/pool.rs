//! A pool of raw connections for readers and one-off requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::pull_size::Pace;
use super::raw::Lost;
use super::raw::exchange::{AskError, Exchange};
use super::servers::Servers;

/// Connections that wait for the next who needs one.
const MAX_IDLE: usize = 8;
/// How long no server is asked for what this user may do, after one has not said it.
const UNTOLD: Duration = Duration::from_secs(60 * 60);

/// Connections that are lent to whoever reads, and kept for the next one.
#[derive(Debug)]
pub struct Pool {
    servers: Arc<Servers>,
    idle: Mutex<Vec<Exchange>>,
    /// Bytes of the largest message that a server refused for its size.
    refused: AtomicU64,
    /// When a server last did not say what this user may do.
    silent: Mutex<Option<Instant>>,
    pace: Pace,
}

impl Pool {
    /// Without any connection yet.
    pub fn new(servers: Arc<Servers>) -> Arc<Self> {
        let (idle, refused, silent, pace) = Default::default();
        Arc::new(Self { servers, idle, refused, silent, pace })
    }

    /// How NATS is reached.
    pub fn settings(&self) -> &Arc<Servers> {
        &self.servers
    }

    /// Notes that a server refused a message of so many bytes: the limits of a cluster's servers may differ.
    pub fn refused(&self, len: usize) {
        self.refused.fetch_max(len as u64, Ordering::Relaxed);
    }

    /// So many bytes the messages of a connection that writes may have, by what was refused.
    pub fn room(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Whether it makes sense to ask a server what this user may do.
    pub fn may_ask_for_rights(&self) -> bool {
        let silent = self.silent.lock();
        silent.is_none_or(|at| at.elapsed() > UNTOLD)
    }

    /// Notes that none said it.
    pub fn note_silence_about_rights(&self) {
        *self.silent.lock() = Some(Instant::now());
    }

    /// A connection for one reader, made now unless one waits.
    ///
    /// # Errors
    /// When no server takes us.
    pub async fn lend(self: &Arc<Self>) -> Result<Lent, AskError> {
        let waiting = {
            let mut idle = self.idle.lock();
            idle.retain_mut(Exchange::is_good);
            idle.pop()
        };
        let exchange = match waiting {
            Some(exchange) => exchange,
            None => Exchange::open(&self.servers, "reads", 0).await?,
        };
        Ok(Lent { exchange: Some(exchange), pool: Arc::clone(self) })
    }
}

/// A connection from a [`Pool`], which gets it back when this is dropped.
#[derive(Debug)]
pub struct Lent {
    /// Always there until the drop.
    exchange: Option<Exchange>,
    pool: Arc<Pool>,
}

impl Lent {
    /// The connection.
    ///
    /// # Errors
    /// Never, while this lives.
    pub fn exchange(&mut self) -> Result<&mut Exchange, Lost> {
        self.exchange.as_mut().ok_or(Lost::GivenUp)
    }

    /// How much to ask for at once over such connections.
    pub fn pace(&self) -> &Pace {
        &self.pool.pace
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let Some(mut exchange) = self.exchange.take() else { return };
        exchange.unsubscribe_all();
        let mut idle = self.pool.idle.lock();
        if exchange.is_good() && idle.len() < MAX_IDLE {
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
