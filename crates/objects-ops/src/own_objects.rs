//! Moves objects of a bucket with `mirror` aside, and fetches this node's own objects from the other site's copies.

use anyhow::{Context as _, Result, anyhow};
use futures_util::{StreamExt, TryStreamExt};
use rhio_api::CommandError;
use rhio_blobs::bucket::{Condition, Object, ObjectMetadata};
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_replication::runtime::clock::now_millis;

use crate::import::source::Source;
use crate::import::{blob_download, upload};
use rhio_objects::bucket::probe::is_probe;
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::store::KEPT_PREFIX;
use rhio_objects::store::transfers::Direction;

pub struct OwnObjects<'a> {
    cx: &'a Context,
    publication: &'a BucketPublication,
    /// In milliseconds since the Unix epoch.
    pub began: u64,
    pub kept_under: String,
}

impl<'a> OwnObjects<'a> {
    pub fn new(cx: &'a Context, publication: &'a BucketPublication) -> Self {
        let began = now_millis();
        Self { cx, publication, began, kept_under: format!("{KEPT_PREFIX}{}/", began / 1000) }
    }

    pub fn is_published(&self, key: &ObjectKey) -> bool {
        let BucketPublication { bucket, filter, .. } = self.publication;
        filter.admits(key.as_str()) && !is_probe(key) && !self.cx.store.is_backup(bucket.name(), key.as_str())
    }

    /// Copies this version below [`KEPT_PREFIX`].
    pub async fn keep(&self, key: &ObjectKey, object: &Object) -> Result<()> {
        let _permit = self.cx.store.upload_permit(Some(object.size)).await.context("rhio is shutting down")?;
        let content = self.publication.bucket.read(key, &object.etag, 0..object.size).await?;
        let body = content.body.map_err(|error| CommandError::unavailable(error.0)).boxed();
        let wrong_size = CommandError::conflict("it is being written; stop the applications that write it");
        let source = Source { body, size: Some(object.size), hash: None, wrong_size };
        let metadata = ObjectMetadata { attributes: object.attributes.clone(), ..ObjectMetadata::default() };
        self.write(&ObjectKey::new(format!("{}{key}", self.kept_under))?, source, &metadata, &Condition::None).await
    }

    /// Downloads a version, preferably from `peer`, and stores it under `key`.
    pub async fn fetch(&self, put: &Put, peer: PublicKey, key: &ObjectKey, condition: &Condition) -> Result<()> {
        let _permit = self.cx.store.upload_permit(Some(put.size)).await.context("rhio is shutting down")?;
        let metadata = ObjectMetadata { attributes: put.attributes.clone(), ..ObjectMetadata::default() };
        let (pieces, source) = blob_download::source(put.hash, put.size);
        if put.size == 0 {
            drop(pieces);
            return self
                .write(key, Source { body: futures_util::stream::empty().boxed(), ..source }, &metadata, condition)
                .await;
        }
        let download = blob_download::start(self.cx, put.hash, peer).await.map_err(anyhow::Error::msg)?;
        let writing = self.write(key, source, &metadata, condition);
        let (fed, written) = tokio::join!(blob_download::feed(download, pieces), writing);
        fed.map_err(anyhow::Error::msg).and(written)
    }

    async fn write(
        &self,
        key: &ObjectKey,
        source: Source,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<()> {
        let bucket = &self.publication.bucket;
        let meter =
            self.cx.store.transfers.begin(Direction::Import, bucket.name(), key, source.size.unwrap_or(0), None);
        let storing = upload::store(self.cx, bucket, key, source, metadata, condition, &meter);
        Box::pin(storing).await.map_err(|error| anyhow!(error.reason))?;
        meter.done();
        Ok(())
    }
}
