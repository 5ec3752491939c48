//! Reads the byte ranges of an object that a peer has requested, from the bucket or from memory, with bounded
//! read-ahead.

use std::ops::Range;
use std::vec;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{BlobLocation, ServeError};
use crate::bucket::BodyError;

/// The maximum number of buffered pieces. A piece is one read of a socket or file, rarely over 256 KiB.
const READ_AHEAD: usize = 8;

/// The ranges' bytes in order, as one stream.
pub(super) struct RangeReader {
    pieces: Pieces,
    piece: Bytes,
}

enum Pieces {
    /// From a task that reads the bucket, and is aborted on drop.
    Read {
        pieces: mpsc::Receiver<Result<Bytes, ServeError>>,
        _task: AbortOnDropHandle<()>,
    },
    InMemory(vec::IntoIter<Bytes>),
}

impl RangeReader {
    /// Starts reading, with one request for each range.
    pub(super) fn new(source: &BlobLocation, ranges: Vec<Range<u64>>) -> Self {
        if let Some(content) = &source.content {
            // A range past the end yields nothing, so the read fails as truncated.
            let buffered: Vec<_> = ranges.into_iter().flat_map(|range| content.range(range)).collect();
            return Self { pieces: Pieces::InMemory(buffered.into_iter()), piece: Bytes::new() };
        }
        let (sender, pieces) = mpsc::channel(READ_AHEAD);
        let source = source.clone();
        let task = tokio::spawn(async move {
            for range in ranges {
                if let Err(error) = read(&source, range, &sender).await {
                    // This fails only if the reader was dropped.
                    let _ = sender.send(Err(error)).await;
                    return;
                }
            }
        });
        Self { pieces: Pieces::Read { pieces, _task: AbortOnDropHandle::new(task) }, piece: Bytes::new() }
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.pieces, Pieces::InMemory(_))
    }

    async fn next(&mut self) -> Result<Bytes, ServeError> {
        let piece = match &mut self.pieces {
            Pieces::Read { pieces, .. } => pieces.recv().await,
            Pieces::InMemory(pieces) => pieces.next().map(Ok),
        };
        piece.ok_or_else(|| body("the object's content is truncated"))?
    }

    /// Appends exactly the next `len` bytes.
    pub(super) async fn read(&mut self, mut len: usize, out: &mut BytesMut) -> Result<(), ServeError> {
        while len > 0 {
            if self.piece.is_empty() {
                self.piece = self.next().await?;
            }
            let taken = self.piece.split_to(len.min(self.piece.len()));
            out.extend_from_slice(&taken);
            len -= taken.len();
        }
        Ok(())
    }
}

async fn read(
    source: &BlobLocation,
    range: Range<u64>,
    sender: &mpsc::Sender<Result<Bytes, ServeError>>,
) -> Result<(), ServeError> {
    let len = range.end - range.start;
    let mut content = source.bucket.read(&source.key, &source.etag, range).await?;
    if content.len != len {
        return Err(body("the bucket returned a different length than requested"));
    }
    let mut left = len;
    while let Some(piece) = content.body.next().await {
        let piece = piece.map_err(ServeError::Body)?;
        let too_long = || body("the bucket returned more bytes than it declared");
        left = left.checked_sub(piece.len() as u64).ok_or_else(too_long)?;
        if !piece.is_empty() && sender.send(Ok(piece)).await.is_err() {
            return Ok(());
        }
    }
    if left > 0 { Err(body("the object's content is truncated")) } else { Ok(()) }
}

fn body(text: &str) -> ServeError {
    ServeError::Body(BodyError(text.to_owned()))
}
