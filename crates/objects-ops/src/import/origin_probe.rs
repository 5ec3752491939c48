//! Detects whether a published bucket stores an object's origin, the metadata that marks it as another node's. Without
//! that, this node would publish a fetched blob as its own.
//!
//! The blob itself cannot show it: another client may just have written the same content, which has the same ETag. So a
//! probe, a test write under another key, comes first.

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_api::CommandError;
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Content, ObjectMetadata};
use rhio_core::object::ObjectKey;
use tracing::debug;

use rhio_objects::bucket::{capabilities, probe};
use rhio_objects::context::Context;
use rhio_objects::transfer::checkpoint::CheckpointedUpload;

type ProbeError = Box<dyn Error + Send + Sync>;

/// The probes that have passed: the bucket's name, and whether it was a multipart upload.
#[derive(Default)]
pub struct PassedProbes(Mutex<BTreeSet<(String, bool)>>);

impl PassedProbes {
    /// Fails unless the bucket keeps the origin in `metadata` for a blob of this size.
    pub async fn require(
        &self,
        cx: &Context,
        bucket: &dyn Bucket,
        blob: &ObjectKey,
        size: u64,
        metadata: &ObjectMetadata,
    ) -> Result<(), CommandError> {
        let kind = (bucket.name().to_owned(), is_multipart(bucket, size));
        let has_passed = self.0.lock().contains(&kind);
        if !has_passed && !keeps_origin(cx, bucket, blob, size, metadata).await? {
            return Err(refusal(bucket));
        }
        self.0.lock().insert(kind);
        Ok(())
    }
}

/// The error for a bucket that drops the origin.
pub fn refusal(bucket: &dyn Bucket) -> CommandError {
    CommandError::conflict(format!(
        "published bucket '{}' does not preserve the metadata that marks an object as replicated; set 'import.bucket' \
         to a bucket that is not published",
        bucket.name()
    ))
}

/// A server may drop the metadata of multipart uploads only.
fn is_multipart(bucket: &dyn Bucket, size: u64) -> bool {
    size > capabilities(bucket).buffered_part_size(size)
}

/// Runs a probe for a blob of this size.
pub async fn keeps_origin(
    cx: &Context,
    bucket: &dyn Bucket,
    blob: &ObjectKey,
    size: u64,
    metadata: &ObjectMetadata,
) -> Result<bool, CommandError> {
    let failed = |error: ProbeError| {
        CommandError::unavailable(format!("failed to probe whether the bucket preserves metadata: {error}"))
    };
    let key = ObjectKey::new(probe::origin_name(blob)).map_err(|error| failed(error.into()))?;
    let result = Box::pin(run(cx, bucket, &key, metadata, is_multipart(bucket, size))).await;
    if let Err(error) = bucket.delete(&key).await {
        debug!(bucket = bucket.name(), %key, %error, "failed to delete probe object");
    }
    result.map_err(failed)
}

async fn run(
    cx: &Context,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    metadata: &ObjectMetadata,
    is_multipart: bool,
) -> Result<bool, ProbeError> {
    let content = Content::from_bytes(Bytes::from_static(b"1"));
    if is_multipart {
        let mut upload = CheckpointedUpload::import(cx, bucket, key, content.len, metadata).await?;
        let outcome: Result<_, BucketError> = async {
            let part = bucket.put_part(&upload.id, 1, 0, content).await?;
            bucket.complete(&upload.id, &[part.what], &Condition::None).await
        }
        .await;
        upload.end(outcome.is_ok()).await?;
        outcome?;
    } else {
        bucket.put(key, content, metadata, &Condition::None).await?;
    }
    Ok(bucket.head(key).await?.ok_or("the probe object was not stored")?.own_origin().is_some())
}
