//! Serves `rhio put`, which streams a client's content into a published bucket and adds it to the catalog, the signed
//! log that subscribers follow.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use rhio_api::CommandError;
use rhio_blobs::bucket::{Condition, ObjectMetadata};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_core::settings::router::Import;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::source::Source;
use super::target::{self, attributes};
use super::upload::write_error;
use rhio_objects::context::Context;
use rhio_objects::store::transfers::Direction;

/// rhio's own probe objects start with this. Listings hide them, so the catalog would drop an upload with such a name.
const RESERVED_PREFIX: &str = ".rhio-probe";
/// How long an upload waits for others to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(120);

/// The destination of an upload, and what the client has declared about its content.
#[derive(Clone, Debug)]
pub struct PutRequest {
    /// A published bucket. `None`: `import.bucket`, else the first.
    pub bucket: Option<String>,
    pub key: String,
    /// In bytes. Content of another size is not stored.
    pub size: Option<u64>,
    /// `None`: guessed from the key.
    pub content_type: Option<String>,
    /// Content with another hash is not stored.
    pub hash: Option<BlobHash>,
}

#[derive(Clone, Debug)]
pub struct Stored {
    pub bucket: String,
    pub key: String,
    pub hash: BlobHash,
    pub size: u64,
}

/// Stores an object. It runs as a task, so that a multipart upload is aborted also when the caller is cancelled.
pub fn put<'a>(
    cx: &'a Arc<Context>,
    config: &'a Import,
    request: PutRequest,
    body: BoxStream<'static, io::Result<Bytes>>,
) -> BoxFuture<'a, Result<Stored, CommandError>> {
    Box::pin(async move {
        let target = target::find(cx, config, request.bucket.as_deref())?;
        let key = ObjectKey::new(request.key).map_err(|error| CommandError::invalid(error.to_string()))?;
        if key.as_str().split('/').any(|name| name.starts_with(RESERVED_PREFIX)) {
            return Err(CommandError::invalid(format!("names that start with '{RESERVED_PREFIX}' are reserved")));
        }
        let busy = || CommandError::unavailable("too many uploads are in progress; retry later");
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, cx.store.upload_permit(request.size)).await;
        let permit = permit.ok().flatten().ok_or_else(busy)?;
        // Some servers would store the key `a//b` as `a/b`, or list only one of the objects `d` and `d/e`. A key that
        // ends in `/` is checked only if the object has content, so an unknown size counts as large.
        target.bucket.check_key(&key, request.size.unwrap_or(u64::MAX)).await.map_err(write_error)?;
        target.bucket.check_nested(&key).await.map_err(write_error)?;

        let cancel = cx.store.stop.child_token();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let wrong_size = CommandError::invalid("the content does not have the announced size; nothing was stored");
        let source = Source { body: cancellable(body, cancel), size: request.size, hash: request.hash, wrong_size };
        // An upload has no mtime to keep as an attribute, and no peer to show in its progress, so both are `None`.
        let metadata =
            ObjectMetadata { attributes: attributes(&key, request.content_type, None), ..ObjectMetadata::default() };
        let cx = Arc::clone(cx);
        let size = request.size.unwrap_or(0);
        let task = cx.store.tasks.clone().spawn(async move {
            let bucket = target.bucket.name().to_owned();
            let progress = cx.store.transfers.begin(Direction::Import, &bucket, &key, size, None);
            let put = target::store(&cx, &target, &key, source, &metadata, &Condition::None, &progress).await?;
            drop(permit);
            debug!(bucket, %key, size = put.size, hash = %put.hash, "stored an upload");
            Ok(Stored { bucket, key: key.to_string(), hash: put.hash, size: put.size })
        });
        task.await.unwrap_or_else(|_| Err(interrupted()))
    })
}

fn interrupted() -> CommandError {
    CommandError::unavailable("the upload was interrupted; retry it")
}

/// Fails once it is cancelled, so that a truncated body is never taken for a whole one.
fn cancellable(
    body: BoxStream<'static, io::Result<Bytes>>,
    cancel: CancellationToken,
) -> BoxStream<'static, Result<Bytes, CommandError>> {
    let broken = |error| CommandError::invalid(format!("failed to read the upload: {error}; nothing was stored"));
    stream::try_unfold((body.map_err(broken), cancel), async |(mut body, cancel)| {
        let piece = cancel.run_until_cancelled(body.try_next()).await.ok_or_else(interrupted)??;
        Ok(piece.map(|piece| (piece, (body, cancel))))
    })
    .boxed()
}
