//! Downloads a range of an object for replication, from the author or from other subscribers (replicas). The
//! subscription's balancer ranks these sources. One is replaced if it fails, sends invalid data, stalls, or is much
//! slower than another. Bytes that an earlier attempt has received are not requested again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_blobs::fetch::Fetch;
use rhio_blobs::outboard::Assembly;
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::priority::Priority;
use rhio_replication::status::Rejection;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::retention::Retention;
use crate::store::transfers::Counter;
use crate::subscription::BucketSubscription;
use crate::subscription::sources::ContentSource;
use crate::transfer::content_stream::{fetch_range, idle_timeout};
use crate::transfer::download::{Download, Event, Sources};
use crate::transfer::error::TransferError;

/// How often the transfer is checked for a stall or a faster source.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of switches for speed alone.
const MAX_SWITCHES: u32 = 4;
/// How long an abandoned request is read for what has arrived already: on a closed connection, and on an open one.
const CLOSED_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The object to download. `put` has its key, hash and size.
#[derive(Clone)]
pub(super) struct RemoteContent {
    pub subscription: Arc<BucketSubscription>,
    /// The position of its entry in the author's log, by which replicas report what they have.
    pub wanted: WantedContent,
    pub put: Put,
    pub priority: Priority,
    /// Builds the outboard (the hash tree) from what is downloaded.
    pub assembly: Option<Arc<Assembly>>,
}

/// The downloads for one PUT or part.
#[derive(Clone)]
pub(super) struct Downloader {
    pub remote: RemoteContent,
    pub retention: Arc<Retention>,
    pub counter: Counter,
}

/// Yields a range: the pieces that earlier attempts have left, and between them those of requests.
pub(super) struct RangeDownload {
    downloader: Downloader,
    left: Range<u64>,
    request: Option<Box<Download<BalancedSources>>>,
    /// A request is sent only when it is first read.
    is_sent: bool,
}

impl Downloader {
    /// Returns once the first bytes are at hand, or a source has accepted the request for them.
    pub(super) async fn download(&self, range: Range<u64>) -> Result<RangeDownload, TransferError> {
        let is_at_hand = self.retention.state.content.contains(range.start);
        let mut download = RangeDownload { downloader: self.clone(), left: range, request: None, is_sent: false };
        if !is_at_hand {
            download.request_gap().await?;
        }
        Ok(download)
    }
}

impl RangeDownload {
    /// The next verified bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, TransferError> {
        loop {
            let Downloader { remote, retention, counter } = &self.downloader;
            let offset = self.left.start;
            if let Some(request) = &mut self.request {
                self.is_sent = true;
                if let Some(piece) = request.next().await? {
                    self.left.start += piece.len() as u64;
                    counter.add(piece.len() as u64);
                    retention.add(offset, &piece).await;
                    return Ok(Some(piece));
                }
                self.request = None;
            }
            if self.left.is_empty() {
                return Ok(None);
            }
            if let Some(piece) = retention.state.content.read(&self.left).await {
                self.left.start += piece.len() as u64;
                counter.reuse(piece.len() as u64);
                retention.ticket.skip(piece.len() as u64);
                remote.assembly.iter().for_each(|assembly| assembly.add(offset, &piece));
                return Ok(Some(piece));
            }
            self.request_gap().await?;
        }
    }

    async fn request_gap(&mut self) -> Result<(), TransferError> {
        let gap = self.downloader.retention.state.content.gap(&self.left);
        self.request = Some(Box::new(self.downloader.remote.request(gap).await?));
        Ok(())
    }
}

/// Retains what QUIC has received and nobody has read. A session that loses its connection aborts its transfers.
impl Drop for RangeDownload {
    fn drop(&mut self) {
        let request = self.request.take().filter(|_| self.is_sent && !self.left.is_empty());
        let Some((source, mut body)) = request.and_then(|request| request.sources.current) else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let timeout = source.connection.close_reason().map_or(OPEN_DRAIN_TIMEOUT, |_| CLOSED_DRAIN_TIMEOUT);
        let Downloader { retention, counter, .. } = self.downloader.clone();
        let mut offset = self.left.start;
        runtime.spawn(async move {
            let draining = async {
                while let Some(Ok(piece)) = body.next().await {
                    counter.add(piece.len() as u64);
                    retention.add(offset, &piece).await;
                    offset += piece.len() as u64;
                }
            };
            let _ = tokio::time::timeout(timeout, draining).await;
        });
    }
}

struct BalancedSources {
    remote: RemoteContent,
    /// A replica advertised the content before the first request.
    was_advertised: bool,
    current: Option<(ContentSource, Fetch)>,
    tried: BTreeSet<PublicKey>,
    /// The author's error, or else the first.
    failure: Option<TransferError>,
    switches: u32,
    /// When it last checked for a faster source.
    checked: Instant,
}

impl RemoteContent {
    /// Returns once a source has accepted the request.
    async fn request(&self, range: Range<u64>) -> Result<Download<BalancedSources>, TransferError> {
        let sources = BalancedSources {
            was_advertised: self.subscription.sources.is_advertised(self.wanted),
            remote: self.clone(),
            current: None,
            tried: BTreeSet::new(),
            failure: None,
            switches: 0,
            checked: Instant::now(),
        };
        let mut download = Download::new(sources, range);
        download.connect().await?;
        Ok(download)
    }
}

/// [`Download`] calls `select` and `request` until a source accepts, then `receive` for each verified piece. After
/// `Failover` it tries the next source, and `exhausted` is its error when none is left. `remaining` is the range not
/// yet received.
impl Sources for BalancedSources {
    type Source = ContentSource;
    type Error = TransferError;

    fn select(&mut self, remaining: &Range<u64>) -> Option<ContentSource> {
        self.remote.subscription.sources.select(&self.tried, self.remote.wanted, remaining.end - remaining.start)
    }

    async fn request(&mut self, mut source: ContentSource, remaining: &Range<u64>) -> bool {
        let RemoteContent { put, priority, assembly, .. } = &self.remote;
        source.permit = source.connection.content_permit(*priority).await;
        match fetch_range(&source.connection, *priority, put.hash, put.size, remaining.clone(), assembly.clone()).await
        {
            Ok(body) => self.current = Some((source, body)),
            Err(error) => self.record_failure(source.peer, error),
        }
        self.current.is_some()
    }

    async fn receive(&mut self, remaining: &Range<u64>) -> Result<Event, TransferError> {
        let mut idle = idle_timeout();
        let error = loop {
            if !remaining.is_empty() && self.is_slow() {
                self.current = None;
                self.switches += 1;
                // The faster source may be the author, so replicas are no longer preferred to it.
                self.remote.wanted.spares_author = false;
            }
            let Some((source, body)) = &mut self.current else { return Ok(Event::Failover) };
            match tokio::time::timeout(POLL_INTERVAL, body.next()).await {
                Ok(Some(Ok(piece))) => {
                    source.record_received(piece.len() as u64);
                    return Ok(Event::Piece(piece));
                }
                Ok(None) => return Ok(Event::End),
                Ok(Some(Err(error))) => break error.into(),
                // The peer sends more urgent content first, so this wait is not a stall.
                Err(_) if source.connection.has_higher_priority_request(self.remote.priority) => {
                    idle.restart(Instant::now())
                }
                Err(_) if idle.is_expired(&source.connection) => break TransferError::Stalled,
                Err(_) => {}
            }
        };
        let Some((source, _)) = self.current.take() else { return Err(error) };
        self.record_failure(source.peer, error);
        // After the last byte, nothing is left to request from another source.
        if remaining.is_empty() && self.remote.put.size > 0 { Err(self.take_failure()) } else { Ok(Event::Failover) }
    }

    fn exhausted(&mut self, _: &Range<u64>) -> TransferError {
        // Reports if the author is at its limit of direct subscribers, and no replica delivered what it advertised.
        if self.was_advertised && self.failure.as_ref().is_some_and(TransferError::is_fan_out_limit) {
            self.remote.subscription.sources.report_undelivered();
        }
        self.take_failure()
    }
}

impl BalancedSources {
    fn is_slow(&mut self) -> bool {
        if self.switches == MAX_SWITCHES || self.checked.elapsed() < POLL_INTERVAL {
            return false;
        }
        self.checked = Instant::now();
        let Some((source, _)) = &self.current else { return false };
        self.remote.subscription.sources.has_faster(source, &self.tried, self.remote.wanted)
    }

    fn take_failure(&mut self) -> TransferError {
        self.failure.take().unwrap_or(TransferError::NoSource)
    }

    fn record_failure(&mut self, peer: PublicKey, error: TransferError) {
        let subscription = &self.remote.subscription;
        let key = &self.remote.put.key;
        let is_author = peer == subscription.author;
        let is_gone = is_author && error.is_not_found();
        if !error.is_fan_out_limit() && !is_gone {
            subscription.sources.failed(peer);
        }
        if error.is_violation() {
            reject_content(subscription, peer, key, &error);
        } else {
            let span = subscription.status.span();
            debug!(parent: span, peer = %peer, %key, %error, "failed to fetch an object from a peer");
        }
        self.tried.insert(peer);
        // If one replica lacks what it advertised, the author is tried next instead of every other replica.
        self.remote.wanted.is_rare |= !is_author && error.is_unavailable();
        let error = match error {
            _ if is_gone => TransferError::Retry("the author has deleted or replaced this version"),
            error if is_author => error,
            // Losing a replica's connection ends the session only if it is the `provider`, which sends the log.
            error if error.is_connection() && subscription.provider() != Some(peer) => TransferError::NoSource,
            error if error.is_unavailable() => TransferError::NoSource,
            error => error,
        };
        if is_author || self.failure.is_none() {
            self.failure = Some(error);
        }
    }
}

/// Reports and bans a peer whose data failed verification.
pub(super) fn reject_content(
    subscription: &BucketSubscription,
    peer: PublicKey,
    key: &ObjectKey,
    error: &TransferError,
) {
    let diagnostic = Diagnostic::from(error).with_message(format!("rejected the content of '{key}': {error}"));
    if subscription.status.count_item_rejection(Rejection::Digest, &diagnostic) {
        warn!(
            parent: subscription.status.span(),
            code = "peer_content_rejected",
            peer = %peer,
            %key,
            %error,
            "rejected object content that failed verification; check that peer's version and storage"
        );
    } else {
        let span = subscription.status.span();
        debug!(parent: span, peer = %peer, %key, %error, "rejected object content that failed verification");
    }
    subscription.sources.ban(peer);
}
