//! Detects changes in a published bucket that no listing shows: of tags, and of metadata on servers that keep the ETag.
//!
//! That takes a request per object, so each listing is followed by one small batch, and the cost does not grow with the
//! bucket. The scanner then checks each object that differs from its published entry, as after a notification.

use std::sync::Arc;

use rhio_blobs::bucket::Bucket;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::polling::RESCAN_BATCH;
use tokio::task::JoinSet;
use tracing::debug;

use crate::publication::BucketPublication;

/// Cycles through the objects of one bucket.
#[derive(Debug, Default)]
pub(super) struct MetadataRescan {
    /// A listing has ended since the last batch started.
    pub is_due: bool,
    /// Where in the inventory of published objects the next batch starts.
    from: usize,
    /// The batch in flight. It returns the keys that differ.
    pub batch: JoinSet<Vec<ObjectKey>>,
}

impl MetadataRescan {
    pub fn start_batch(&mut self, publication: &BucketPublication) {
        if self.batch.is_empty() && std::mem::take(&mut self.is_due) {
            let (entries, next) = publication.inventory().page(self.from, RESCAN_BATCH);
            self.from = next.unwrap_or(0);
            self.batch.spawn(differing(Arc::clone(&publication.bucket), entries));
        }
    }
}

/// The keys whose attributes differ from the catalog's. Listings detect new versions and deletes.
async fn differing(bucket: Arc<dyn Bucket>, entries: Vec<CatalogEntry>) -> Vec<ObjectKey> {
    let mut keys = Vec::new();
    for entry in entries {
        let CatalogEntry::Put(put) = entry else { continue };
        let found = bucket.describe(&put.key).await;
        match found {
            Ok(Some(object)) if object.etag.0 == put.etag && object.attributes != put.attributes => keys.push(put.key),
            Ok(_) => {}
            Err(error) => debug!(key = %put.key, %error, "failed to check object metadata for changes"),
        }
    }
    keys
}
