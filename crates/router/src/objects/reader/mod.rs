//! Reads ranges of objects for users.
//!
//! Content is fetched in segments, each by a task that drains its source into the shared [`buffer`]. So a slow client never
//! holds a stream, a flow-control window or a provider's permit, and readers of the same content share its segments.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::context::Context;
use buffer::{Buffer, Poll, ReaderId, SegmentId};
use download::Download;
use rhio_api::{CommandError, ErrorKind};
pub use source::Wanted;

mod buffer;
mod download;
mod failure;
mod source;
mod window;

/// How often a waiting reader polls, so that it counts as active and finds free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a reader may wait for memory.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reads in flight.
#[derive(Clone, Default)]
pub struct Reads(Arc<Mutex<Buffer>>);

impl Reads {
    /// Starts a read, and waits for its first bytes. The range must be within the object.
    pub async fn open(
        &self,
        cx: &Arc<Context>,
        wanted: Wanted,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, CommandError>>, CommandError> {
        if wanted.size == 0 && wanted.hash != BlobHash::from_bytes(*blake3::hash(&[]).as_bytes()) {
            return Err(CommandError::new(
                ErrorKind::BadUpstream,
                format!("the catalog lists '{}' with an invalid hash", wanted.key),
            ));
        }
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let download = Download::new(Arc::clone(cx), wanted, range.end - range.start);
        let (id, download) = self.0.lock().join(download, range).ok_or_else(overloaded)?;
        let reader = Reader { reads: self.clone(), id, download };
        let first = reader.next().await?;
        let rest = stream::try_unfold(reader, |reader| async { Ok(reader.next().await?.map(|piece| (piece, reader))) });
        Ok(stream::iter(first.map(Ok)).chain(rest).fuse().boxed())
    }

    /// Fetches one segment into the buffer.
    fn spawn(&self, download: &Arc<Download>, id: SegmentId, range: Range<u64>) -> AbortOnDropHandle<()> {
        let (reads, download) = (self.clone(), Arc::clone(download));
        AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = download.fetch(range, |piece| reads.0.lock().push(&id, piece)).await {
                reads.0.lock().fail(&id, &error);
            }
        }))
    }
}

/// One client's read. It holds no content, only a position.
struct Reader {
    reads: Reads,
    id: ReaderId,
    download: Arc<Download>,
}

impl Reader {
    async fn next(&self) -> Result<Option<Bytes>, CommandError> {
        let mut queued_since = Instant::now();
        loop {
            let changed = self.download.changed.notified();
            let spawn = |id, range| self.reads.spawn(&self.download, id, range);
            let poll = self.reads.0.lock().poll(&self.id, spawn);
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
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.reads.0.lock().leave(&self.id);
    }
}

fn overloaded() -> CommandError {
    CommandError::unavailable("too many reads are in flight on this node; retry later")
}
