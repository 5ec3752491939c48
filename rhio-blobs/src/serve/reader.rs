//! Reads what a response needs from the bucket, ahead of what is being sent.

use std::ops::Range;
use std::vec;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{BlobLocation, ServeError};
use crate::bucket::BodyError;

/// Pieces that wait at most. A bucket's pieces are what one read of a socket or a file gives: rarely over 256 KiB.
const AHEAD: usize = 8;

/// The ranges' bytes in order, as one stream.
pub(super) struct RangeReader {
    pieces: Pieces,
    piece: Bytes,
}

enum Pieces {
    /// As a task reads them, for as long as there is somebody who wants them.
    Read { pieces: mpsc::Receiver<Result<Bytes, ServeError>>, _task: AbortOnDropHandle<()> },
    /// All of them.
    Held(vec::IntoIter<Bytes>),
}

impl RangeReader {
    /// Begins to read, one request for each range.
    pub(super) fn new(source: &BlobLocation, ranges: Vec<Range<u64>>) -> Self {
        if let Some(content) = &source.content {
            // A range beyond its end finds nothing, and the reading fails.
            let held: Vec<_> = ranges.into_iter().flat_map(|range| content.range(range)).collect();
            return Self { pieces: Pieces::Held(held.into_iter()), piece: Bytes::new() };
        }
        let (sender, pieces) = mpsc::channel(AHEAD);
        let source = source.clone();
        let task = tokio::spawn(async move {
            for range in ranges {
                if let Err(error) = read(&source, range, &sender).await {
                    // Nobody to tell means that nobody reads any more.
                    let _ = sender.send(Err(error)).await;
                    return;
                }
            }
        });
        Self { pieces: Pieces::Read { pieces, _task: AbortOnDropHandle::new(task) }, piece: Bytes::new() }
    }

    /// Whether the content is in memory.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.pieces, Pieces::Held(_))
    }

    async fn next(&mut self) -> Result<Bytes, ServeError> {
        let piece = match &mut self.pieces {
            Pieces::Read { pieces, .. } => pieces.recv().await,
            Pieces::Held(pieces) => pieces.next().map(Ok),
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
        left = left
            .checked_sub(piece.len() as u64)
            .ok_or_else(|| body("the bucket returned more bytes than it declared"))?;
        if !piece.is_empty() && sender.send(Ok(piece)).await.is_err() {
            return Ok(());
        }
    }
    if left > 0 { Err(body("the object's content is truncated")) } else { Ok(()) }
}

fn body(text: &str) -> ServeError {
    ServeError::Body(BodyError(text.to_owned()))
}
