//! Downloads a blob, an object of which only the content hash is known, from whichever connected peer has it.
//!
//! Peers that have not misbehaved go first, and among equals the author of the message that references it. The first
//! response supplies the size. The content arrives in pieces, each verified against the hash. If the link drops and no other
//! peer continues, the download waits for the link to return.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_api::CommandError;
use rhio_blobs::fetch::{Fetch, FetchError, fetch_whole};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::source::Source;
use rhio_objects::context::Context;
use rhio_objects::transfer::content_stream::{self, fetch_range, idle_timeout};
use rhio_objects::transfer::download::{Download, Event, Sources};
use rhio_objects::transfer::error::TransferError;

/// How many pieces may wait for the upload, which writes the blob into a local bucket.
const QUEUE_LEN: usize = 16;
/// How long a download waits for its next piece once it has lost its connection. Its upload stays open meanwhile.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct BlobSources<'a> {
    cx: &'a Context,
    hash: BlobHash,
    /// The peers that have not been tried, best last.
    untried: Vec<PublicKey>,
    /// How many peers were connected at the start.
    connected: usize,
    /// `None` until a peer has responded.
    current: Option<Response>,
    /// The error to report if no peer is left.
    failure: Option<TransferError>,
    /// The last peer whose connection was lost during its response.
    disconnected: Option<PublicKey>,
}

struct Response {
    peer: PublicKey,
    connection: Connection,
    body: Fetch,
    /// The blob's size according to `sized_by`, the first peer that responded. Only the last byte verifies it.
    size: u64,
    sized_by: PublicKey,
}

impl BlobSources<'_> {
    pub(super) fn peer(&self) -> Option<PublicKey> {
        self.current.as_ref().map(|response| response.peer)
    }

    /// In bytes; 0 until a peer has responded.
    pub(super) fn size(&self) -> u64 {
        self.current.as_ref().map_or(0, |response| response.size)
    }

    /// Waits until the peer that was disconnected can be tried again. Returns whether that happened in time.
    async fn await_reconnect(&mut self, deadline: Instant) -> bool {
        let Some(peer) = self.disconnected.take() else { return false };
        while Instant::now() < deadline {
            if self.cx.replication.links.get(&peer).is_some_and(|connection| connection.close_reason().is_none()) {
                self.untried.push(peer);
                return true;
            }
            tokio::time::sleep(RECONNECT_POLL_INTERVAL).await;
        }
        false
    }
}

/// [`Download`] calls `select` and `request` until a peer accepts, then `receive` for each piece. After `Failover` it
/// tries the next peer, and `exhausted` is its error when none is left. `remaining` is the range not yet received.
impl Sources for BlobSources<'_> {
    type Source = PublicKey;
    type Error = String;

    fn select(&mut self, _: &Range<u64>) -> Option<PublicKey> {
        self.untried.pop()
    }

    async fn request(&mut self, peer: PublicKey, remaining: &Range<u64>) -> bool {
        let Some(connection) = self.cx.replication.links.get(&peer) else { return false };
        if let Some(current) = &mut self.current {
            let rest = remaining.start..current.size;
            let Ok(body) = fetch_range(&connection, Priority::Live, self.hash, current.size, rest, None).await else {
                return false;
            };
            current.peer = peer;
            current.connection = connection;
            current.body = body;
            return true;
        }
        match request_whole(&connection, self.hash).await {
            Ok((size, body)) => self.current = Some(Response { peer, connection, body, size, sized_by: peer }),
            // It is no error that a peer lacks the blob or refuses, but it is one if the peer has it and cannot read
            // it.
            Err(error) if error.is_unavailable() && !matches!(error, TransferError::Unreadable) => {}
            Err(error) => {
                if is_misbehavior(&error) {
                    self.cx.blob_requests.demote(peer);
                }
                self.failure = Some(error);
            }
        }
        self.current.is_some()
    }

    async fn receive(&mut self, remaining: &Range<u64>) -> Result<Event, String> {
        let Some(current) = &mut self.current else { return Ok(Event::Failover) };
        let error = match idle_timeout().run(&current.connection, current.body.next()).await {
            Some(Some(Ok(piece))) => return Ok(Event::Piece(piece)),
            // An empty blob has no piece, but its hash is verified too.
            Some(None) if remaining.start == current.size => return Ok(Event::End),
            Some(None) => TransferError::Fetch(FetchError::Ended { offset: remaining.start }),
            Some(Some(Err(error))) => error.into(),
            None => TransferError::Stalled,
        };
        if is_misbehavior(&error) {
            // A peer that reports another size may be right, so the first one is blamed.
            let is_size = matches!(error, TransferError::Fetch(FetchError::Size { .. }));
            self.cx.blob_requests.demote(if is_size { current.sized_by } else { current.peer });
        }
        if error.is_connection() {
            self.disconnected = Some(current.peer);
        }
        self.failure = Some(error);
        Ok(Event::Failover)
    }

    fn exhausted(&mut self, remaining: &Range<u64>) -> String {
        let connected = self.connected;
        match (&self.current, &self.failure) {
            _ if connected == 0 => "no peer is connected".to_owned(),
            (_, None) => {
                format!("none of the {connected} connected peers has the blob in a bucket that this node may read")
            }
            (None, Some(error)) => {
                format!("failed to fetch the blob from any of the {connected} connected peers: {error}")
            }
            (Some(Response { size, .. }), Some(error)) => {
                format!("the transfer was interrupted after {} of {size} bytes: {error}", remaining.start)
            }
        }
    }
}

/// Returns once a peer has sent the blob's size and first piece.
pub(crate) async fn start(
    cx: &Context,
    hash: BlobHash,
    author: PublicKey,
) -> Result<Download<BlobSources<'_>>, String> {
    let connected = cx.replication.links.report().into_iter().filter(|peer| peer.live.is_some()).map(|peer| peer.peer);
    let mut untried: Vec<PublicKey> = connected.collect();
    untried.sort_by_cached_key(|peer| (cx.blob_requests.rank(peer), *peer == author));
    let sources =
        BlobSources { cx, hash, connected: untried.len(), untried, current: None, failure: None, disconnected: None };
    // The size is unknown until a peer responds, so the range is open-ended.
    let mut download = Download::new(sources, 0..u64::MAX);
    download.connect().await?;
    Ok(download)
}

/// Sends the blob into the channel of [`source`], until it is complete or the upload has ended.
pub(crate) async fn feed(
    mut download: Download<BlobSources<'_>>,
    upload: mpsc::Sender<Result<Bytes, String>>,
) -> Result<(), String> {
    while let Some(piece) = next_piece(&mut download).await.transpose() {
        let failure = piece.as_ref().err().cloned();
        let is_closed = upload.send(piece).await.is_err();
        if let Some(reason) = failure {
            return Err(reason);
        }
        if is_closed || download.offset() == download.sources.size() {
            break;
        }
    }
    Ok(())
}

async fn next_piece(download: &mut Download<BlobSources<'_>>) -> Result<Option<Bytes>, String> {
    let mut outcome = download.next().await;
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    while outcome.is_err() && download.sources.await_reconnect(deadline).await {
        download.connect().await?;
        outcome = download.next().await;
    }
    outcome
}

/// Whether a peer that has failed like this is tried after the others from now on.
fn is_misbehavior(error: &TransferError) -> bool {
    error.is_violation() || matches!(error, TransferError::Stalled)
}

/// Requests a whole blob, and returns its size. It waits for the first piece, because a false size is unlikely to verify.
async fn request_whole(connection: &Connection, hash: BlobHash) -> Result<(u64, Fetch), TransferError> {
    let (send, response) = content_stream::open(connection, Priority::Live).await?;
    let recv = response.into_body()?;
    let first_piece = async {
        let (size, body) = fetch_whole(recv, send, hash).await?;
        let mut body = body.fuse();
        let first = body.next().await.transpose()?;
        let body: Fetch = Box::pin(stream::iter(first.map(Ok)).chain(body));
        Ok::<_, FetchError>((size, body))
    };
    Ok(idle_timeout().run(connection, first_piece).await.ok_or(TransferError::Stalled)??)
}

/// The content for an upload, and the channel that [`feed`] fills it through.
pub(crate) fn source(hash: BlobHash, size: u64) -> (mpsc::Sender<Result<Bytes, String>>, Source) {
    let (sender, mut pieces) = mpsc::channel::<Result<Bytes, String>>(QUEUE_LEN);
    let body = stream::poll_fn(move |cx| pieces.poll_recv(cx)).map_err(CommandError::unavailable).boxed();
    let wrong_size = CommandError::unavailable("the transfer ended early");
    (sender, Source { body, size: Some(size), hash: Some(hash), wrong_size })
}
