//! Streams a [`Source`] into an object, with one PUT or a multipart upload. After a failure the key is unchanged.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::{BodyError, Bucket, BucketError, Condition, Content, Etag, Labels, Part, Upload, Written};
use rhio_blobs::hashing::Hashed;
use rhio_blobs::outboard::OutboardDraft;
use rhio_core::object::ObjectKey;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::warn;

use super::source::{Source, SourceReader};
use crate::objects::bucket::capabilities;
use crate::objects::context::Context;
use crate::objects::store::transfers::TransferMeter;
use crate::objects::transfer::checkpoint::CheckpointedUpload;
use crate::objects::writer::inspect::has_content;

/// Parts in flight.
const CONCURRENT_PARTS: usize = 3;
/// Pieces that wait for a part's request.
const QUEUE_LEN: usize = 4;
/// Content of unknown size gets the part size of an object of this size. Some servers require parts of equal size.
const NOMINAL_SIZE: u64 = 8 << 30;

/// Writes the object, and returns its hash.
pub async fn store(
    cx: &Context,
    bucket: &Arc<dyn Bucket>,
    key: &ObjectKey,
    source: Source,
    (labels, condition): (&Labels, &Condition),
    progress: &TransferMeter,
) -> Result<Hashed<OutboardDraft>, CommandError> {
    let (size, capabilities) = (source.size, capabilities::of(&**bucket));
    let part_size = capabilities.buffered_part_size(size.unwrap_or(NOMINAL_SIZE));
    let mut reader = SourceReader::new(source, cx.store.outboards.draft());
    let mut first = None;
    if size.is_none_or(|size| size <= part_size) {
        let content = reader.read(part_size).await?;
        if !reader.has_more().await? {
            let hashed = reader.finish()?;
            let written =
                bucket.put(key, Content::from_bytes(content), labels, condition).await.map_err(write_error)?;
            verify(&**bucket, key, &written, &hashed).await?;
            progress.add(hashed.size);
            return Ok(hashed);
        }
        first = Some(content);
    }
    let mut upload = CheckpointedUpload::import(cx, &**bucket, key, size.unwrap_or(NOMINAL_SIZE), labels)
        .await
        .map_err(|error| CommandError::unavailable(error.to_string()))?;
    let outcome = async {
        let mut parts = Parts::new(bucket, upload.id(), progress);
        while reader.has_more().await? {
            if parts.count == capabilities.max_parts {
                let message = format!("content of unknown size is limited to {} bytes; send its size", parts.offset);
                return Err(CommandError::new(ErrorKind::TooLarge, message));
            }
            parts.wait_until(CONCURRENT_PARTS - 1).await?;
            match (size, first.take()) {
                (Some(size), _) => parts.stream(&mut reader, part_size.min(size - parts.offset)).await?,
                (None, Some(first)) => parts.start(Content::from_bytes(first)),
                (None, None) => parts.start(Content::from_bytes(reader.read(part_size).await?)),
            }
        }
        let hashed = reader.finish()?;
        parts.wait_until(0).await?;
        parts.stored.sort_by_key(|part| part.number);
        let mut written = bucket.complete(upload.id(), &parts.stored, condition).await.map_err(write_error)?;
        written.checked &= parts.checked;
        verify(&**bucket, key, &written, &hashed).await?;
        Ok(hashed)
    }
    .await;
    let ended = if outcome.is_ok() { upload.forget(cx).await } else { upload.abort(cx, &**bucket).await };
    if let Err(error) = ended {
        warn!(
            code = "import_cleanup_failed",
            bucket = bucket.name(),
            %key,
            %error,
            "failed to clean up a multipart upload after an import; retrying at the next start"
        );
    }
    outcome
}

pub fn write_error(error: BucketError) -> CommandError {
    let kind =
        if matches!(error, BucketError::Unsuitable(_)) { ErrorKind::InvalidRequest } else { ErrorKind::Unavailable };
    CommandError::new(kind, format!("failed to write the object: {error}"))
}

/// Reads the object back unless the server has confirmed its checksum.
async fn verify(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    written: &Written<Etag>,
    hashed: &Hashed<OutboardDraft>,
) -> Result<(), CommandError> {
    if written.checked {
        return Ok(());
    }
    let failed = |error: String| CommandError::unavailable(format!("failed to verify the object: {error}"));
    let object = bucket.head(key).await.map_err(|error| failed(error.to_string()))?;
    let content = (&hashed.hash, hashed.size);
    let is_intact = match &object {
        Some(object) => has_content(bucket, key, object, content).await.map_err(|error| failed(error.to_string()))?,
        None => false,
    };
    if is_intact {
        return Ok(());
    }
    // Corrupt content must not be published.
    bucket.delete(key).await.map_err(|error| failed(error.to_string()))?;
    Err(CommandError::unavailable("the stored object does not match the uploaded data; check the S3 server's storage"))
}

/// The parts of a multipart upload.
struct Parts<'a> {
    bucket: &'a Arc<dyn Bucket>,
    upload: &'a Upload,
    progress: &'a TransferMeter,
    /// The number and the total length of the parts that have started.
    count: u32,
    offset: u64,
    in_flight: JoinSet<Result<Written<Part>, BucketError>>,
    stored: Vec<Part>,
    /// Whether the server has confirmed the checksum of each.
    checked: bool,
}

impl<'a> Parts<'a> {
    fn new(bucket: &'a Arc<dyn Bucket>, upload: &'a Upload, progress: &'a TransferMeter) -> Self {
        let (in_flight, stored) = Default::default();
        Self { bucket, upload, progress, count: 0, offset: 0, in_flight, stored, checked: true }
    }

    fn start(&mut self, content: Content) {
        let (bucket, upload, number, offset) =
            (Arc::clone(self.bucket), self.upload.clone(), self.count + 1, self.offset);
        (self.count, self.offset) = (number, offset + content.len);
        self.in_flight.spawn(async move { bucket.put_part(&upload, number, offset, content).await });
    }

    /// Uploads a part while it is read, so that memory does not grow with the part size.
    async fn stream(&mut self, reader: &mut SourceReader, len: u64) -> Result<(), CommandError> {
        let (sender, mut receiver) = mpsc::channel::<Result<Bytes, BodyError>>(QUEUE_LEN);
        self.start(Content { len, body: Box::pin(stream::poll_fn(move |cx| receiver.poll_recv(cx))) });
        let mut left = len;
        while left > 0
            && let Some(piece) = reader.next(left).await?
        {
            left -= piece.len() as u64;
            if sender.send(Ok(piece)).await.is_err() {
                // The request has ended early; its result has the reason.
                self.wait_until(0).await?;
                return Err(CommandError::unavailable("the bucket did not read the whole part"));
            }
        }
        Ok(())
    }

    /// Waits until at most this many parts are in flight.
    async fn wait_until(&mut self, in_flight: usize) -> Result<(), CommandError> {
        while self.in_flight.len() > in_flight
            && let Some(result) = self.in_flight.join_next().await
        {
            let part = result.unwrap_or_else(|error| Err(BucketError::Body(error.to_string()))).map_err(write_error)?;
            self.progress.add(part.what.size);
            self.checked &= part.checked;
            self.stored.push(part.what);
        }
        Ok(())
    }
}
