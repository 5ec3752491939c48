//! Streams an imported file or a client's upload into an object, with one PUT or a multipart upload, and verifies what
//! the bucket has stored. A failed upload leaves the key unchanged, and a corrupt one is deleted. A multipart
//! upload is recorded in NATS (`CheckpointedUpload`) only so that it can be aborted after a crash; it never resumes.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::{
    BodyError, Bucket, BucketError, Condition, Content, Etag, Object, ObjectMetadata, Part, Upload, WriteKind, Written,
};
use rhio_blobs::hashing::Hashed;
use rhio_blobs::outboard::OutboardDraft;
use rhio_core::object::ObjectKey;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::source::{Source, SourceReader};
use rhio_objects::bucket;
use rhio_objects::context::Context;
use rhio_objects::store::transfers::TransferMeter;
use rhio_objects::transfer::checkpoint::CheckpointedUpload;
use rhio_objects::transfer::multipart::PartUploads;
use rhio_objects::writer::inspect::has_content;

const CONCURRENT_PARTS: usize = 3;
/// How many chunks may wait for a part's request.
const QUEUE_LEN: usize = 4;
/// Content of unknown size gets the part size of an object of this size. Some servers require parts of equal size.
const NOMINAL_SIZE: u64 = 8 << 30;

/// Writes the object with these metadata and tags. Returns it as the bucket has it, and its content's hash,
/// size and hash tree (`OutboardDraft`).
pub async fn store(
    cx: &Context,
    bucket: &Arc<dyn Bucket>,
    key: &ObjectKey,
    source: Source,
    metadata: &ObjectMetadata,
    condition: &Condition,
    progress: &TransferMeter,
) -> Result<(Object, Hashed<OutboardDraft>), CommandError> {
    let size = source.size;
    let capabilities = bucket::capabilities(&**bucket);
    let part_size = capabilities.buffered_part_size(size.unwrap_or(NOMINAL_SIZE));
    let mut reader = SourceReader::new(source, cx.store.outboards.draft());
    let mut first = None;
    if size.is_none_or(|size| size <= part_size) {
        let content = reader.read(part_size).await?;
        if !reader.has_more().await? {
            let hashed = reader.finish()?;
            let written =
                bucket.put(key, Content::from_bytes(content), metadata, condition).await.map_err(write_error)?;
            let object = verify(&**bucket, key, &written, &hashed).await?;
            progress.add(hashed.size);
            return Ok((object, hashed));
        }
        first = Some(content);
    }
    bucket.check_condition(key, WriteKind::CompleteUpload, condition).await.map_err(write_error)?;
    let mut upload = CheckpointedUpload::import(cx, &**bucket, key, size.unwrap_or(NOMINAL_SIZE), metadata)
        .await
        .map_err(|error| CommandError::unavailable(error.to_string()))?;
    let outcome = async {
        let mut uploads = PartUploads::new(CONCURRENT_PARTS, Vec::new());
        let mut parts = PartSpawner { bucket, upload: &upload.id, progress, count: 0, offset: 0 };
        while reader.has_more().await? {
            if parts.count == capabilities.max_parts {
                let message = format!("content of unknown size is limited to {} bytes; send its size", parts.offset);
                return Err(CommandError::new(ErrorKind::TooLarge, message));
            }
            uploads.ready().await?;
            match (size, first.take()) {
                // The part is uploaded while it is read, so that memory does not grow with the part size.
                (Some(size), _) => {
                    let len = part_size.min(size - parts.offset);
                    let (sender, mut receiver) = mpsc::channel(QUEUE_LEN);
                    let body = Box::pin(stream::poll_fn(move |cx| receiver.poll_recv(cx)));
                    uploads.start(parts.spawn(Content { len, body }));
                    if !feed_part(&mut reader, len, &sender).await? {
                        // The request has ended early; its result has the reason.
                        uploads.flush().await?;
                        return Err(CommandError::unavailable("the bucket did not read the whole part"));
                    }
                }
                (None, Some(first)) => uploads.start(parts.spawn(Content::from_bytes(first))),
                (None, None) => uploads.start(parts.spawn(Content::from_bytes(reader.read(part_size).await?))),
            }
        }
        let hashed = reader.finish()?;
        let stored = uploads.finish().await?;
        let mut written = bucket.complete(&upload.id, &stored.what, condition).await.map_err(write_error)?;
        written.checked &= stored.checked;
        Ok((verify(&**bucket, key, &written, &hashed).await?, hashed))
    }
    .await;
    if let Err(error) = upload.end(outcome.is_ok()).await {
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
    let kind = match error {
        BucketError::Unsuitable(_) | BucketError::Unconditional { .. } => ErrorKind::InvalidRequest,
        _ => ErrorKind::Unavailable,
    };
    CommandError::new(kind, format!("failed to write the object: {error}"))
}

/// Returns the key's object if it has the uploaded content. It is read back unless it is the written version, and the
/// server has confirmed that version's checksum.
async fn verify(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    written: &Written<Etag>,
    hashed: &Hashed<OutboardDraft>,
) -> Result<Object, CommandError> {
    let failed = |error: &dyn Display| CommandError::unavailable(format!("failed to verify the object: {error}"));
    let object = bucket.head(key).await.map_err(|error| failed(&error))?;
    let exists = object.is_some();
    if let Some(object) = object
        && (written.checked && object.etag == written.what && object.size == hashed.size
            || has_content(bucket, key, &object, &hashed.hash, hashed.size).await.map_err(|error| failed(&error))?)
    {
        return Ok(object);
    }
    if written.checked {
        return Err(CommandError::conflict("another client overwrote or deleted the object during the import"));
    }
    if exists {
        // Another client may also have replaced it during the read.
        let current = bucket.head(key).await.map_err(|error| failed(&error))?;
        if current.is_none_or(|current| current.etag != written.what) {
            return Err(failed(&"another client has changed it, or the S3 server has not stored it"));
        }
        // Corrupt content must not be published.
        bucket.delete_version(key, &written.what).await.map_err(|error| failed(&error))?;
    }
    Err(CommandError::unavailable("the stored object does not match the uploaded data; check the S3 server's storage"))
}

/// Numbers the parts of an upload, and sends each from a task, which makes progress while the next part is read.
struct PartSpawner<'a> {
    bucket: &'a Arc<dyn Bucket>,
    upload: &'a Upload,
    progress: &'a TransferMeter,
    /// The number and the total length of the parts that have started.
    count: u32,
    offset: u64,
}

impl<'a> PartSpawner<'a> {
    fn spawn(&mut self, content: Content) -> impl Future<Output = Result<Written<Part>, CommandError>> + use<'a> {
        let Self { progress, offset, .. } = *self;
        self.count += 1;
        self.offset += content.len;
        let number = self.count;
        let bucket = Arc::clone(self.bucket);
        let upload = self.upload.clone();
        let task = tokio::spawn(async move { bucket.put_part(&upload, number, offset, content).await });
        let task = AbortOnDropHandle::new(task);
        async move {
            let result = task.await.unwrap_or_else(|error| Err(BucketError::Body(error.to_string())));
            result.inspect(|part| progress.add(part.what.size)).map_err(write_error)
        }
    }
}

/// Sends the next `len` bytes into a part's body. Returns `false` if its request has ended before that.
async fn feed_part(
    reader: &mut SourceReader,
    mut len: u64,
    body: &mpsc::Sender<Result<Bytes, BodyError>>,
) -> Result<bool, CommandError> {
    while len > 0
        && let Some(piece) = reader.next(len).await?
    {
        len -= piece.len() as u64;
        if body.send(Ok(piece)).await.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}
