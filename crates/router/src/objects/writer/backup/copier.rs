//! Copies an object to its backup key in the same bucket: on the server if it can, and through this process otherwise.

use std::ops::Range;

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Content, Etag, Labels, Object, Written};
use rhio_core::object::ObjectKey;
use tracing::debug;

use crate::objects::bucket::capabilities;
use crate::objects::transfer::checkpoint::CheckpointedUpload;
use crate::objects::transfer::error::TransferError;
use crate::objects::transfer::multipart::{PartUploads, layout};
use crate::objects::writer::destination::Destination;
use crate::objects::writer::verify;
use crate::runtime::quotas::PoolPermit;

pub struct Copier<'a> {
    pub destination: &'a Destination,
    pub bucket: &'a dyn Bucket,
    pub from: &'a ObjectKey,
    pub object: &'a Object,
    pub to: &'a ObjectKey,
    /// The copy's metadata and tags.
    pub labels: Labels,
}

impl Copier<'_> {
    /// The result is `checked` if the server has confirmed that both objects are equal.
    pub async fn run(&self, condition: &Condition) -> Result<Written<Etag>, TransferError> {
        verify::precondition(self.bucket, self.to, condition).await?;
        match self.attempt(condition).await {
            // Some versioned buckets take a deleted object for an existing one.
            Err(TransferError::Bucket(BucketError::Conflict)) if *condition == Condition::Absent => {
                verify::precondition(self.bucket, self.to, condition).await?;
                self.attempt(&Condition::None).await
            }
            result => result,
        }
    }

    async fn attempt(&self, condition: &Condition) -> Result<Written<Etag>, TransferError> {
        let bucket = self.bucket;
        let size = self.object.size;
        let capabilities = capabilities::of(bucket);
        if size <= capabilities.max_copy {
            match bucket.copy((self.from, &self.object.etag), self.to, &self.labels, condition).await {
                Ok(written) => return Ok(written),
                Err(error @ (BucketError::Conflict | BucketError::Changed)) => return Err(error.into()),
                Err(error) => {
                    let span = self.destination.subscription.status.span();
                    debug!(parent: span, key = %self.from, %error, "server-side copy failed; streaming the backup");
                }
            }
        }
        let what = if size <= capabilities.buffered_part_size(size).min(capabilities.max_put) {
            let (content, _memory) = self.read(0..size).await?;
            bucket.put(self.to, content, &self.labels, condition).await?.what
        } else {
            self.multipart(condition).await?
        };
        Ok(Written { what, checked: false })
    }

    /// An interrupted upload is not resumed. It is aborted by the retry or at the next start.
    async fn multipart(&self, condition: &Condition) -> Result<Etag, TransferError> {
        let cx = &self.destination.cx;
        let mut upload = CheckpointedUpload::import(cx, self.bucket, self.to, self.object.size, &self.labels).await?;
        let result = self.upload_parts(&upload, condition).await;
        let ended = upload.end(result.is_ok()).await;
        result.and_then(|etag| ended.map(|()| etag))
    }

    async fn upload_parts(
        &self,
        upload: &CheckpointedUpload<'_>,
        condition: &Condition,
    ) -> Result<Etag, TransferError> {
        let mut uploads = PartUploads::new(1, Vec::new());
        for (number, range) in layout(self.object.size, upload.record.part) {
            uploads.ready().await?;
            uploads.start(async move {
                let offset = range.start;
                let (content, _memory) = self.read(range).await?;
                Ok::<_, TransferError>(self.bucket.put_part(&upload.id, number, offset, content).await?)
            });
        }
        let parts = uploads.finish().await?.what;
        verify::precondition(self.bucket, self.to, condition).await?;
        Ok(self.bucket.complete(&upload.id, &parts, condition).await?.what)
    }

    /// Opens a range, with the memory that writing it takes.
    async fn read(&self, range: Range<u64>) -> Result<(Content, PoolPermit), TransferError> {
        let Destination { cx, reserved, .. } = self.destination;
        let cost = (range.end - range.start).min(self.bucket.limits().held);
        let memory = cx.store.reserve_memory(reserved, cost).await.ok_or(TransferError::Stopped)?;
        Ok((self.bucket.read(self.from, &self.object.etag, range).await?, memory))
    }
}
