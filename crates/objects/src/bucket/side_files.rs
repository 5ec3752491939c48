//! Reads side files: the JSON objects in which the original rhio, this project's predecessor, stored each object's hash
//! and author. They identify the replicas in a migrated bucket, and are never written or deleted.
//!
//! One listing finds out whether there are any, so other buckets cost no request per object.

use std::sync::Arc;

use parking_lot::Mutex;
use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_core::object::{ObjectKey, SIDE_FILE_FOLDER, is_side_file};
use rhio_objects_proto::writer::bucket::SideFile;
use tokio::sync::OnceCell;
use tracing::debug;

use super::is_denied_by_policy;
use crate::store::ObjectStore;

/// The side files of one bucket's objects. The default has none.
#[derive(Default)]
pub struct SideFiles {
    /// The bucket, with listings limited to the folder of side files.
    bucket: Option<Arc<dyn Bucket>>,
    /// Whether there are any, according to the publisher's listings.
    listed: Mutex<Option<bool>>,
    /// The same according to a listing of their folder, which runs at most once.
    probed: OnceCell<bool>,
}

impl SideFiles {
    /// For the objects whose keys start with `prefix`. Sends no request.
    pub fn new(store: &ObjectStore, bucket: &str, prefix: &str) -> Self {
        Self { bucket: store.buckets().find_in(bucket, &format!("{SIDE_FILE_FOLDER}{prefix}")).ok(), ..Self::default() }
    }

    /// Records what a listing of the whole bucket has found.
    pub fn set_listed(&self, exist: bool) {
        *self.listed.lock() = Some(exist);
    }

    /// An object's side file. `None` if it is missing, invalid, oversized or permanently unreadable.
    pub async fn read(&self, key: &ObjectKey) -> Result<Option<SideFile>, BucketError> {
        let (Some(bucket), Some(key)) = (self.bucket.as_deref(), SideFile::key_for(key)) else { return Ok(None) };
        if !self.exist(bucket).await? {
            return Ok(None);
        }
        let content = match bucket.open(&key).await {
            Ok(Some((_, content))) if content.len <= SideFile::MAX_LEN => content.collect().await?,
            Err(error) if !is_permanent(&error) => return Err(error),
            Ok(_) | Err(_) => return Ok(None),
        };
        let invalid = |_| debug!(bucket = bucket.name(), %key, "ignoring an invalid side file");
        Ok(serde_json::from_slice(&content).map_err(invalid).ok())
    }

    async fn exist(&self, bucket: &dyn Bucket) -> Result<bool, BucketError> {
        if let Some(exist) = *self.listed.lock() {
            return Ok(exist);
        }
        let list_folder = || async {
            match bucket.list(None).await {
                Ok(page) => Ok(page.next.is_some() || page.objects.iter().any(|one| is_side_file(one.key.as_str()))),
                // A bucket policy that is limited to a prefix denies this listing.
                Err(error) if is_permanent(&error) => Ok(false),
                Err(error) => Err(error),
            }
        };
        self.probed.get_or_try_init(list_folder).await.copied()
    }
}

fn is_permanent(error: &BucketError) -> bool {
    is_denied_by_policy(error) || matches!(error, BucketError::Archived(_) | BucketError::Unsuitable(_))
}
