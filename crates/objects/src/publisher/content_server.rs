//! Serves a peer's request for ranges of an object by content hash, over the iroh-blobs protocol.
//!
//! The object is in a published bucket, or is a replica that this node may forward. The response includes parts of its
//! outboard, the BLAKE3 hash tree that lets the peer verify each range. If that is not cached, the object is hashed
//! first. A request with `Priority::User` is a read on demand that a user waits for; any other is replication.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_blobs::bucket::BucketError;
use rhio_blobs::serve::{self, BlobLocation, BlobRequest, Encoding, ServeError};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::wire::CloseCode;
use rhio_net::connection::ResponseScheduler;
use rhio_net::links::Incoming;
use rhio_net::priority::{Flow, Priority};
use rhio_net::protocol::{content as frames, extension};
use rhio_net::stream::{StreamError, abort};
use rhio_objects_proto::publisher::scan::NotifiedChange;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use thiserror::Error;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::admission::{self, ServePermit};
use super::hashing::{self, HashError};
use super::redirect;
use super::response_stream::ResponseStream;
use crate::context::Context;
use crate::forwarder;
use crate::publication::{BucketPublication, Location};
use crate::store::transfers::Direction;

/// How often a read on demand gets a status frame while the object is being hashed.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A request that has waited this long for its permit is looked up again.
const LOOKUP_TTL: Duration = Duration::from_secs(1);
/// How long after the router's start a request may wait for the catalogs.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Error)]
pub enum BlobError {
    /// The stream failed, or the peer broke the protocol before its request.
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("no bucket that the peer may read has this content")]
    NotFound,
    #[error("the catalog of a published bucket is being loaded")]
    Loading,
    /// The object was deleted or replaced, and the catalog does not show that yet.
    #[error("the object was modified or deleted")]
    Gone,
    /// The publication serves its limit of direct subscribers (`max_direct`), so the peer has to use a replica.
    #[error("fan-out limit reached; replicas serve this content")]
    FanOutLimit,
    #[error(transparent)]
    Hash(#[from] HashError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The bucket has the catalog's version of the object, but reading it fails.
    #[error("failed to read the object: {0}")]
    Unreadable(String),
    #[error("the peer cancelled the request")]
    Cancelled,
    #[error("rhio is shutting down")]
    Stopped,
}

impl BlobError {
    pub(super) fn code(&self) -> CloseCode {
        match self {
            Self::Stream(error) => error.code(),
            Self::Serve(ServeError::Request(_)) => CloseCode::Protocol,
            Self::NotFound | Self::Gone => CloseCode::Refused,
            Self::FanOutLimit => CloseCode::Crowded,
            Self::Unreadable(_) => CloseCode::Unread,
            Self::Hash(_) | Self::Serve(_) | Self::Loading | Self::Cancelled | Self::Stopped => CloseCode::Unavailable,
        }
    }

    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Serve(ServeError::Request(_)))
    }
}

/// The options in the first frame of a content stream.
#[derive(Clone, Copy, Debug)]
pub struct RequestOptions {
    priority: Priority,
    /// The response comes in chunks that may be compressed.
    is_chunked: bool,
}

impl RequestOptions {
    /// The options of a request that starts with `Frame::Blob`, which carries none.
    pub const PLAIN: Self = Self { priority: Priority::History, is_chunked: false };
}

/// Reads the extension frame of this kind that starts a request.
pub async fn read_options(incoming: &mut Incoming, kind: u8) -> Result<RequestOptions, StreamError> {
    let frame = tokio::time::timeout(REQUEST_TIMEOUT, incoming.reader.next_extension(kind, frames::PAYLOAD_LEN));
    let payload = frame.await.map_err(|_| StreamError::Timeout)??.ok_or(StreamError::Truncated)?;
    Ok(RequestOptions { priority: frames::decode(&payload)?, is_chunked: kind == frames::ZSTD_REQUEST })
}

/// Serves one request. An error resets the stream with its close code.
pub fn serve(cx: &Context, incoming: Incoming, options: RequestOptions) -> BoxFuture<'_, Result<(), BlobError>> {
    Box::pin(async move {
        let Incoming { peer, writer, reader, connection } = incoming;
        let mut send = writer.into_stream()?;
        let mut recv = reader.into_stream()?;
        let outcome: Result<(), BlobError> = async {
            let request = tokio::time::timeout(REQUEST_TIMEOUT, serve::read_request(&mut recv)).await;
            let request = request.map_err(|_| StreamError::Timeout)??;
            let lane = connection.schedule_response(options.priority, requested_len(&request));
            let _ = send.set_priority(lane.stream_priority());
            let stream = ResponseStream::new(&mut send);
            let mut writer = &stream;
            tokio::select! {
                biased;
                outcome = respond(cx, peer, options, &lane, &request, &mut writer) => outcome,
                // A cancelled request must not hold permits that others wait for.
                () = stream.cancelled() => Err(BlobError::Cancelled),
            }
        }
        .await;
        match &outcome {
            Ok(()) => {
                let _ = send.finish();
                // Waits until the peer has read the data in flight.
                let _ = tokio::time::timeout(FRAME_TIMEOUT, send.stopped()).await;
            }
            Err(error) => {
                debug!(peer = %peer, %error, "failed to serve object content");
                // A user's read gives up on `Refused`. `Unavailable` lets it retry, and find the object's newer version.
                let is_retried = options.priority == Priority::User && matches!(error, BlobError::Gone);
                abort(&mut send, &mut recv, if is_retried { CloseCode::Unavailable } else { error.code() });
            }
        }
        outcome
    })
}

/// An upper bound of the requested bytes. Ranges count 1 KiB chunks; anything but one closed range is unbounded.
fn requested_len(request: &BlobRequest) -> u64 {
    match request.ranges.boundaries() {
        [start, end] => (end.0 - start.0).saturating_mul(1024),
        _ => u64::MAX,
    }
}

async fn send_status(send: &mut impl serve::SendStream, status: &[u8]) -> Result<(), ServeError> {
    let sending = tokio::time::timeout(FRAME_TIMEOUT, send.send_bytes(extension::encode(frames::STATUS, status)));
    sending.await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(ServeError::Send)
}

/// A request that may be served now.
pub(super) struct Admitted {
    /// `None` if the object is a replica.
    pub publication: Option<Arc<BucketPublication>>,
    pub location: Location,
    pub flow: Arc<Flow>,
    pub permit: ServePermit,
}

/// Finds the content, and waits for its bucket's turn.
pub(super) async fn admit(
    cx: &Context,
    peer: PublicKey,
    priority: Priority,
    lane: &ResponseScheduler,
    hash: &BlobHash,
) -> Result<Admitted, BlobError> {
    // A higher priority need not wait for the lookups of a backlog.
    let lookup = tokio::select! {
        biased;
        permit = cx.store.lookups.acquire(peer) => permit,
        permit = cx.store.serve_permit(peer, priority), if priority > Priority::History => permit,
    };
    let lookup = lookup.ok_or(BlobError::Stopped)?;
    let (mut publication, mut location) = find(cx, &peer, hash).await?;
    drop(lookup);
    let found_at = Instant::now();
    let flow = lane.flow(location.bucket.name());
    let permit = admission::admit(&cx.store, peer, priority, &flow).await.ok_or(BlobError::Stopped)?;
    if found_at.elapsed() > LOOKUP_TTL {
        (publication, location) = find(cx, &peer, hash).await?;
    }
    Ok(Admitted { publication, location, flow, permit })
}

/// Waits for a permit, and sends the requested ranges.
async fn respond(
    cx: &Context,
    peer: PublicKey,
    options: RequestOptions,
    lane: &ResponseScheduler,
    request: &BlobRequest,
    send: &mut impl serve::SendStream,
) -> Result<(), BlobError> {
    let RequestOptions { priority, is_chunked } = options;
    let is_user = priority == Priority::User;
    let Admitted { publication, location, flow, permit } = admit(cx, peer, priority, lane, &request.hash).await?;
    let mut permit = Some(permit);
    let publication = publication.as_deref();
    // A user's read is never redirected to replicas, and does not make the user's node one.
    let fanned_out = publication.filter(|_| !is_user);
    let _in_flight = fanned_out.map(|it| it.redirects.transfer(peer));
    if fanned_out.is_some_and(|it| redirect::should_redirect(cx, it, peer, request.hash, location.size)) {
        return Err(BlobError::FanOutLimit);
    }
    let mut loading = pin!(hashing::outboard(&cx.store, &location, request.hash));
    let loaded = loop {
        match tokio::time::timeout(STATUS_INTERVAL, &mut loading).await {
            Ok(loaded) => break loaded,
            Err(_) if is_user => {
                // Rehashing can take minutes, which must not block reads of other objects.
                permit = None;
                send_status(send, &frames::HASHING).await?;
            }
            Err(_) => {}
        }
    };
    let outboard = match loaded {
        Ok(outboard) => outboard,
        Err(error) => return Err(handle_read_error(cx, publication, &location, &request.hash, error.into()).await),
    };
    let _share = match permit {
        Some(permit) => permit,
        None => admission::admit(&cx.store, peer, priority, &flow).await.ok_or(BlobError::Stopped)?,
    };
    if is_user {
        send_status(send, &frames::READY).await?;
    }
    let bucket = location.bucket.name();
    let progress = cx.store.transfers.begin(Direction::Send, bucket, &location.key, location.size, Some(peer));
    // A subscriber that asks for a later range has what precedes it, or fetches that with another request.
    if !is_user && let Some(start) = request.ranges.boundaries().first() {
        progress.resume(start.0.saturating_mul(1024).min(location.size));
    }
    // The cache's capacity stays reserved while the content is sent.
    let (content, _reservation) = cx.store.content_cache.get(&request.hash).unzip();
    let Location { bucket, key, etag, .. } = location.clone();
    let source = BlobLocation { bucket, key, etag, content, outboard };
    let effort = || lane.effort();
    let encoding = if is_chunked { Encoding::Chunks(&effort) } else { Encoding::Plain };
    let pace = |bytes| lane.acquire(&flow, bytes);
    let on_sent = |bytes| progress.add(bytes);
    let sent = tokio::select! {
        biased;
        () = access_revoked(cx, &peer, &location) => return Err(BlobError::NotFound),
        sent = serve::respond(encoding, request, &source, send, pace, on_sent) => sent,
    };
    let sent = match sent {
        Ok(sent) => sent,
        Err(error) => return Err(handle_read_error(cx, publication, &location, &request.hash, error.into()).await),
    };
    progress.done();
    // The cache drops the content once `readers` subscribers have all of it. Those beyond `max_direct` fetch from
    // replicas, and caching the content for them would delay the hashing of later objects.
    let readers = publication.map_or(1, |it| it.access_list.list().len().min(it.max_direct() as usize));
    if !is_user {
        cx.store.content_cache.sent(&request.hash, sent.content, readers);
    }
    if let Some(publication) = publication {
        publication.clear_read_failure(&location.key);
    }
    Ok(())
}

/// Waits until the publications have loaded their catalogs, which map hashes to keys. After a failover, subscribers
/// resume their downloads at once, and a refusal would make them back off.
async fn await_catalogs(cx: &Context, publications: &[Arc<BucketPublication>], hash: &BlobHash) {
    let timeout = RECOVERY_TIMEOUT.saturating_sub(Duration::from_millis(now_millis().saturating_sub(cx.started)));
    let all = async {
        for publication in publications {
            let _ = publication.view().wait_for(Option::is_some).await;
        }
    };
    if !timeout.is_zero() && locate(publications, hash).await.is_none() {
        let _ = tokio::time::timeout(timeout, all).await;
    }
}

/// Completes when the peer loses access to this object. A transfer may take hours.
async fn access_revoked(cx: &Context, peer: &PublicKey, location: &Location) {
    let bucket = location.bucket.name();
    let key = &location.key;
    let admits = |it: Arc<BucketPublication>| it.access_list.admits(peer) && it.filter.admits(key.as_str());
    let is_reader = || cx.registry.publication(bucket).is_some_and(admits);
    while is_reader() || forwarder::admits(cx, peer, location) {
        tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
    }
}

/// Finds content that the peer may read: in a published bucket, or else among the replicas that this node may forward.
async fn find(
    cx: &Context,
    peer: &PublicKey,
    hash: &BlobHash,
) -> Result<(Option<Arc<BucketPublication>>, Location), BlobError> {
    let admitted: Vec<Arc<BucketPublication>> =
        cx.registry.publications().into_iter().filter(|publication| publication.access_list.admits(peer)).collect();
    await_catalogs(cx, &admitted, hash).await;
    let Some((publication, location)) = locate(&admitted, hash).await else {
        let is_known = admitted.iter().all(|publication| publication.has_inventory());
        let absent = if is_known { BlobError::NotFound } else { BlobError::Loading };
        let location = forwarder::locate(cx, peer, hash).await.ok_or(absent)?;
        return Ok((None, location));
    };
    Ok((Some(publication), location))
}

/// A published object with this content, preferably one without a recent read failure, and then one whose catalog is
/// current. A bucket that lists as empty, or cannot be listed, keeps its catalog indefinitely. One whose index is busy
/// is asked last, so that a slow disk holds up only its own content.
async fn locate(
    publications: &[Arc<BucketPublication>],
    hash: &BlobHash,
) -> Option<(Arc<BucketPublication>, Location)> {
    let mut publications = publications.to_vec();
    publications.sort_by_cached_key(|publication| publication.is_busy());
    let mut found = Vec::new();
    for publication in publications {
        let Some(location) = publication.locate(hash).await else { continue };
        let has_failed = publication.read_failures.has(location.key.as_str());
        let is_stalled = publication.is_stalled();
        if !has_failed && !is_stalled {
            return Some((publication, location));
        }
        found.push(((has_failed, is_stalled), (publication, location)));
    }
    found.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, found)| found)
}

/// Handles a failure to read an object: schedules a rehash or a listing if it has changed, and reports it if it is
/// unreadable. Returns the error for the peer. `publication` is `None` if the object is a replica.
pub async fn handle_read_error(
    cx: &Context,
    publication: Option<&BucketPublication>,
    location: &Location,
    hash: &BlobHash,
    error: BlobError,
) -> BlobError {
    if is_damaged(&error) {
        let span = publication.and_then(|it| it.status.span().id());
        warn!(
            parent: span,
            code = "object_hash_mismatch",
            bucket = location.bucket.name(),
            key = %location.key,
            %error,
            "stored object no longer matches its hash and was not served; rhio will hash it again; if this repeats, \
             check the bucket's storage"
        );
        let _ = cx.store.outboards.remove(*hash);
    }
    let Some(publication) = publication else {
        // `suspect` queues a background check of this replica, which decides whether it is lost.
        if is_damaged(&error) || matches!(error, BlobError::Hash(HashError::Bucket(BucketError::Changed))) {
            for subscription in cx.registry.subscriptions() {
                if subscription.bucket.name() == location.bucket.name()
                    && let Some(key) = subscription.keys.remote(location.key.as_str())
                {
                    subscription.losses.suspect(key);
                }
            }
        }
        return error;
    };
    let cause = match &error {
        // A rehash has found other content. If the ETag is unchanged, no listing shows that.
        BlobError::Hash(HashError::Bucket(BucketError::Changed)) => None,
        error if is_damaged(error) => None,
        BlobError::Hash(error) => Some(ErrorCode::from(error)),
        BlobError::Serve(ServeError::Bucket(error)) => Some(ErrorCode::from(error)),
        BlobError::Serve(ServeError::Body(_)) => Some(ErrorCode::ContentFailed),
        // The peer is gone.
        _ => return error,
    };
    // Until the catalog has the change, other objects with this content are preferred.
    let gone = || {
        publication.read_failures.restart(location.key.as_str(), Instant::now());
        BlobError::Gone
    };
    let Some(cause) = cause else {
        publication.request_rehash(&location.key);
        return if version_exists(location).await == Some(false) { gone() } else { error };
    };
    match version_exists(location).await {
        Some(true) => {
            let diagnostic = Diagnostic::new(cause, format!("failed to read '{}': {error}", location.key));
            publication.on_read_failed(&location.key, &diagnostic);
            BlobError::Unreadable(error.to_string())
        }
        Some(false) => {
            // A check or a listing finds the new version or the delete.
            if cx.has_notifications {
                publication.notified.add(location.key.clone(), NotifiedChange::Unknown);
            } else {
                publication.request_listing();
            }
            gone()
        }
        None => {
            // The whole bucket is unavailable. Other objects with this content are preferred from now on.
            publication.read_failures.restart(location.key.as_str(), Instant::now());
            error
        }
    }
}

/// Whether the object or its outboard does not match the hash, although the ETag is unchanged.
fn is_damaged(error: &BlobError) -> bool {
    matches!(error, BlobError::Serve(ServeError::Outboard(_) | ServeError::Content { .. }))
}

/// Whether the bucket still has this version. `None` if the whole bucket is unavailable, which its listings report.
async fn version_exists(location: &Location) -> Option<bool> {
    let bucket = &location.bucket;
    let checking = async {
        match bucket.head(&location.key).await {
            Ok(object) => Some(object.is_some_and(|object| object.etag == location.etag)),
            // The HEAD may fail for this object alone.
            Err(_) => bucket.check().await.is_ok().then_some(true),
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, checking).await.ok().flatten()
}
