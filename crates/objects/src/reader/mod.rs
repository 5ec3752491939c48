//! Reads ranges of objects on demand, for `rhio get` and the S3 gateway, from the local bucket or from peers.
//!
//! Content is fetched in segments (byte ranges). One task per segment writes it into the shared [`buffer`], whether or
//! not the client keeps up. So a slow client ties up no QUIC stream and no capacity of the serving peer, and clients
//! that read the same content share one transfer. They get it in pieces: chunks that are verified against the object's
//! hash. The [`cache`] keeps content after a read has ended.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use buffer::{Buffer, KEEP_FOR, Poll, ReaderId, SegmentId};
use bytes::Bytes;
pub use cache::CacheStats;
use cache::{Cache, CacheKey, Split};
use download::SharedDownload;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::BlobHash;
pub use source::RequestedObject;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::context::Context;

mod buffer;
mod cache;
mod download;
mod failure;
mod source;

/// How often a waiting reader polls, so that it counts as active and finds free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a reader may wait while the buffer has no memory for its next bytes (`Poll::Full`).
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// A longer read does not fill the cache, because one scan would evict everything else.
const MAX_CACHED_READ: u64 = 16 << 20;
/// How many bytes a cache hit copies at a time.
const HIT_PIECE: u64 = 128 << 10;

type Pieces = BoxStream<'static, Result<Bytes, CommandError>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Caching {
    Off,
    ReadOnly,
    Fill,
}

#[derive(Clone, Default)]
pub struct Reads {
    buffer: Arc<Mutex<Buffer>>,
    cache: Arc<Mutex<Cache>>,
}

impl Reads {
    /// Starts a read, and waits for its first bytes. The range must be within the object.
    pub fn open<'a>(
        &'a self,
        cx: &'a Arc<Context>,
        object: RequestedObject,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Pieces, CommandError>> {
        Box::pin(async move {
            self.start(SharedDownload::new(Arc::clone(cx), object, range.end - range.start), range, Caching::Off).await
        })
    }

    /// Like [`open`](Self::open), through the cache. The cache is not used while the author denies this node access.
    pub fn open_cached<'a>(
        &'a self,
        cx: &'a Arc<Context>,
        object: RequestedObject,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Pieces, CommandError>> {
        Box::pin(async move {
            let key = CacheKey::from(&object);
            let len = range.end - range.start;
            let download = SharedDownload::new(Arc::clone(cx), object, len);
            if range.is_empty() || download.is_denied() {
                return self.start(download, range, Caching::Off).await;
            }
            let caching = if len <= MAX_CACHED_READ { Caching::Fill } else { Caching::ReadOnly };
            // `record` counts the hit and missed bytes, and returns whether the whole range is cached.
            if self.cache.lock().record(key, &range) {
                let hit = Hit { reads: self.clone(), download, key, left: range, caching };
                return Ok(stream::try_unfold(Some(hit), Hit::step).try_flatten().fuse().boxed());
            }
            self.start(download, range, caching).await
        })
    }

    /// Fetches a range into the cache. A client that wants it meanwhile shares the transfer.
    pub fn prefetch<'a>(
        &'a self,
        cx: &'a Arc<Context>,
        object: RequestedObject,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<(), CommandError>> {
        Box::pin(async move {
            let download = SharedDownload::new(Arc::clone(cx), object, range.end - range.start);
            if !download.is_denied() {
                let mut pieces = self.start(download, range, Caching::Fill).await?;
                while pieces.try_next().await?.is_some() {}
            }
            Ok(())
        })
    }

    pub fn is_cached(&self, object: &RequestedObject, range: &Range<u64>) -> bool {
        self.cache.lock().gap(object.into(), range).is_empty()
    }

    pub fn cache_stats(&self) -> CacheStats {
        self.cache.lock().stats
    }

    async fn start(
        &self,
        download: SharedDownload,
        range: Range<u64>,
        caching: Caching,
    ) -> Result<Pieces, CommandError> {
        let object = &download.object;
        if object.size == 0 && object.hash != BlobHash::from_bytes(*blake3::hash(&[]).as_bytes()) {
            let message = format!("the catalog lists '{}' with an invalid hash", object.key);
            return Err(CommandError::new(ErrorKind::BadUpstream, message));
        }
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        // An eager reader fetches ahead before its first bytes have arrived, which saves a round trip.
        let is_eager = caching != Caching::Off;
        let (id, download) = self.buffer.lock().join(download, range, is_eager).ok_or_else(overloaded)?;
        let reader = Reader { reads: self.clone(), id, download, caching };
        let first = reader.next().await?;
        let rest = stream::try_unfold(reader, |reader| async { Ok(reader.next().await?.map(|piece| (piece, reader))) });
        Ok(stream::iter(first.map(Ok)).chain(rest).fuse().boxed())
    }

    async fn fetch(self, download: Arc<SharedDownload>, id: SegmentId, range: Range<u64>, caching: Caching) {
        let key = CacheKey::from(&download.object);
        let Split { mut head, gap, tail } = match caching {
            Caching::Off => Split { head: Vec::new(), gap: range, tail: Vec::new() },
            Caching::ReadOnly | Caching::Fill => self.cache.lock().split(key, &range),
        };
        let mut offset = gap.start;
        let deliver = |piece: Bytes| {
            if caching == Caching::Fill {
                self.cache.lock().insert(key, offset, &piece);
            }
            offset += piece.len() as u64;
            // The cached start of the range (`head`) is held back until the first fetched piece arrives. So if no
            // source can serve the rest, the read fails before the client's response has started.
            self.push(&id, head.drain(..).chain([piece]));
        };
        let outcome = download.fetch(gap, deliver).await;
        match outcome {
            Ok(()) => self.push(&id, head.into_iter().chain(tail)),
            Err(error) => self.buffer.lock().fail(&id, &error),
        }
    }

    fn push(&self, id: &SegmentId, pieces: impl Iterator<Item = Bytes>) {
        let mut buffer = self.buffer.lock();
        pieces.for_each(|piece| buffer.push(id, piece));
    }
}

/// A read whose range was cached when it started. It pins no cache entries, so a slow client holds no memory.
struct Hit {
    reads: Reads,
    download: SharedDownload,
    key: CacheKey,
    left: Range<u64>,
    caching: Caching,
}

impl Hit {
    /// Yields the next piece, joined from the cache's 16 KiB `groups`, or, if it was evicted, a read of all the rest.
    async fn step(hit: Option<Self>) -> Result<Option<(Pieces, Option<Self>)>, CommandError> {
        let Some(mut hit) = hit.filter(|hit| !hit.left.is_empty()) else { return Ok(None) };
        let next = hit.left.start..hit.left.end.min(hit.left.start.saturating_add(HIT_PIECE));
        let groups = hit.reads.cache.lock().read(hit.key, &next);
        if groups.is_empty() {
            return Ok(Some((hit.reads.start(hit.download, hit.left, hit.caching).await?, None)));
        }
        let piece: Vec<u8> = groups.concat();
        hit.left.start += piece.len() as u64;
        Ok(Some((stream::iter([Ok(Bytes::from(piece))]).boxed(), Some(hit))))
    }
}

/// One client's read. It holds no content, only a position.
struct Reader {
    reads: Reads,
    id: ReaderId,
    download: Arc<SharedDownload>,
    caching: Caching,
}

impl Reader {
    async fn next(&self) -> Result<Option<Bytes>, CommandError> {
        let mut queued_since = Instant::now();
        loop {
            let changed = self.download.changed.notified();
            let poll = self.reads.buffer.lock().poll(&self.id, |id, range| self.spawn(id, range));
            match poll {
                Poll::Piece(piece) => return Ok(Some(piece)),
                Poll::End => return Ok(None),
                Poll::Failed(error) => return Err(error),
                Poll::Pending => queued_since = Instant::now(),
                Poll::Full if queued_since.elapsed() >= QUEUE_TIMEOUT => return Err(overloaded()),
                Poll::Full => {}
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, changed).await;
        }
    }

    fn spawn(&self, id: SegmentId, range: Range<u64>) -> AbortOnDropHandle<()> {
        let fetch = self.reads.clone().fetch(Arc::clone(&self.download), id, range, self.caching);
        AbortOnDropHandle::new(tokio::spawn(fetch))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let buffer = Arc::clone(&self.reads.buffer);
        let expiry = async move {
            tokio::time::sleep(KEEP_FOR).await;
            buffer.lock().expire();
        };
        let spawn_expiry = || Some(AbortOnDropHandle::new(Handle::try_current().ok()?.spawn(expiry)));
        self.reads.buffer.lock().leave(&self.id, spawn_expiry);
    }
}

fn overloaded() -> CommandError {
    CommandError::unavailable("too many reads are in flight on this node; retry later")
}
