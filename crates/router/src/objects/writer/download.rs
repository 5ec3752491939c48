//! Downloads a range of an object, and switches to another source if one fails, sends invalid data or is slow. Received
//! bytes are verified, so the next source continues behind them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_blobs::fetch::{Fetch, fetch};
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::content_stream;
use super::error::{WriteError, stall};
use crate::objects::subscription::BucketSubscription;
use crate::objects::subscription::sources::ContentSource;
use crate::runtime::timeouts::IdleTimeout;
use crate::status::Rejection;
use crate::status::diagnostic::Diagnostic;

/// How often the transfer is checked for a stall or a faster source.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A request times out after this many [`stall`] periods, even if the connection carries other data.
const MAX_STALLS: u32 = 10;
/// The maximum number of switches for speed alone.
const MAX_SWITCHES: u32 = 4;

/// An object's content at its sources.
#[derive(Clone)]
pub(super) struct Remote {
    pub subscription: Arc<BucketSubscription>,
    /// The catalog entry that needs it.
    pub wanted: WantedContent,
    pub put: Put,
    pub priority: Priority,
}

/// The download of one range.
pub(super) struct Delivery {
    remote: Remote,
    /// A replica advertised it before any peer was asked.
    was_advertised: bool,
    /// The bytes not received yet.
    left: Range<u64>,
    current: Option<(ContentSource, Fetch)>,
    /// Sources that have failed.
    tried: BTreeSet<PublicKey>,
    /// The author's error, or else the first.
    failure: Option<WriteError>,
    switches: u32,
    checked: Instant,
}

impl Remote {
    /// Returns once a source has accepted the request.
    pub(super) async fn download(&self, range: Range<u64>) -> Result<Delivery, WriteError> {
        let mut delivery = Delivery {
            was_advertised: self.subscription.sources.is_advertised(self.wanted),
            remote: self.clone(),
            left: range,
            current: None,
            tried: BTreeSet::new(),
            failure: None,
            switches: 0,
            checked: Instant::now(),
        };
        delivery.ask().await?;
        Ok(delivery)
    }
}

impl Delivery {
    /// The next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, WriteError> {
        let mut idle = idle_timeout();
        loop {
            if self.is_slow() {
                (self.current, self.switches) = (None, self.switches + 1);
                // The faster source may be the author.
                self.remote.wanted.spares_author = false;
            }
            let Some((source, body)) = &mut self.current else {
                self.ask().await?;
                idle = idle_timeout();
                continue;
            };
            match tokio::time::timeout(POLL_INTERVAL, body.next()).await {
                Ok(Some(Ok(bytes))) => {
                    source.came(bytes.len() as u64);
                    self.left.start += bytes.len() as u64;
                    return Ok(Some(bytes));
                }
                Ok(None) => return Ok(None),
                Ok(Some(Err(error))) => self.abandon_source(error.into())?,
                Err(_) if source.connection.is_yielding(self.remote.priority) => idle.came(Instant::now()),
                Err(_) if idle.is_over(&source.connection) => self.abandon_source(WriteError::Stalled)?,
                Err(_) => {}
            }
        }
    }

    /// Whether to switch to a faster source.
    fn is_slow(&mut self) -> bool {
        if self.left.is_empty() || self.switches == MAX_SWITCHES || self.checked.elapsed() < POLL_INTERVAL {
            return false;
        }
        self.checked = Instant::now();
        let Some((source, _)) = &self.current else { return false };
        self.remote.subscription.sources.has_faster(source, &self.tried, self.remote.wanted)
    }

    /// Requests the rest from the best source that has not failed.
    async fn ask(&mut self) -> Result<(), WriteError> {
        loop {
            let len = self.left.end - self.left.start;
            let sources = &self.remote.subscription.sources;
            let Some(mut source) = sources.ask(&self.tried, self.remote.wanted, len) else {
                if self.was_advertised && self.failure.as_ref().is_some_and(WriteError::is_crowded) {
                    sources.undelivered();
                }
                return Err(self.failure.take().unwrap_or(WriteError::Nowhere));
            };
            source.place = source.connection.place(self.remote.priority).await;
            match open(&source, &self.remote.put, self.left.clone(), self.remote.priority).await {
                Ok(body) => {
                    self.current = Some((source, body));
                    return Ok(());
                }
                Err(error) => self.record_failure(source.peer, error),
            }
        }
    }

    /// Drops the current source. Fails if the error came after the last byte, because nothing is left to retry.
    fn abandon_source(&mut self, error: WriteError) -> Result<(), WriteError> {
        let Some((source, _)) = self.current.take() else { return Err(error) };
        self.record_failure(source.peer, error);
        match self.left.is_empty() && self.remote.put.size > 0 {
            true => Err(self.failure.take().unwrap_or(WriteError::Nowhere)),
            false => Ok(()),
        }
    }

    fn record_failure(&mut self, peer: PublicKey, error: WriteError) {
        let (subscription, key) = (&self.remote.subscription, &self.remote.put.key);
        let is_author = peer == subscription.author;
        let is_gone = is_author && error.is_not_found();
        if !error.is_crowded() && !is_gone {
            subscription.sources.failed(peer);
        }
        if error.is_violation() {
            reject_content(subscription, peer, key, &error);
        } else {
            debug!(
                parent: subscription.status.span(),
                peer = %peer,
                %key,
                %error,
                "failed to fetch an object from a peer"
            );
        }
        self.tried.insert(peer);
        self.remote.wanted.is_rare |= !is_author && error.is_unavailable();
        let error = match error {
            _ if is_gone => WriteError::Retry("the author has deleted or replaced this version"),
            error if is_author => error,
            // A replica's lost connection does not end the session.
            error if error.is_connection() && subscription.provider() != Some(peer) => WriteError::Nowhere,
            error if error.is_unavailable() => WriteError::Nowhere,
            error => error,
        };
        if is_author || self.failure.is_none() {
            self.failure = Some(error);
        }
    }
}

/// Reports and bans a peer whose data failed verification.
pub(super) fn reject_content(subscription: &BucketSubscription, peer: PublicKey, key: &ObjectKey, error: &WriteError) {
    let diagnostic = Diagnostic::from(error).with_message(format!("rejected the content of '{key}': {error}"));
    if subscription.status.refused_part(Rejection::Digest, &diagnostic) {
        warn!(
            parent: subscription.status.span(),
            code = "peer_content_rejected",
            peer = %peer,
            %key,
            %error,
            "rejected object content that failed verification; check that peer's version and storage"
        );
    } else {
        debug!(
            parent: subscription.status.span(),
            peer = %peer,
            %key,
            %error,
            "rejected object content that failed verification"
        );
    }
    subscription.sources.lied(peer);
}

fn idle_timeout() -> IdleTimeout {
    IdleTimeout::new(stall(), stall() * MAX_STALLS)
}

/// Waits for a response until the connection is idle for too long.
pub(crate) async fn patiently<T>(connection: &Connection, future: impl Future<Output = T>) -> Result<T, WriteError> {
    let mut idle = idle_timeout();
    let mut future = pin!(future);
    loop {
        match tokio::time::timeout(POLL_INTERVAL, future.as_mut()).await {
            Ok(output) => return Ok(output),
            Err(_) if idle.is_over(connection) => return Err(WriteError::Stalled),
            Err(_) => {}
        }
    }
}

async fn open(source: &ContentSource, put: &Put, range: Range<u64>, priority: Priority) -> Result<Fetch, WriteError> {
    let (send, response) = content_stream::open(&source.connection, priority).await?;
    Ok(fetch(response.into_body()?, send, put.hash, put.size, range))
}
