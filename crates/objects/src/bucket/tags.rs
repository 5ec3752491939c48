//! Reads the tags of objects, with one request for each.

use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_core::object::{Attributes, ObjectKey, TAGS_ATTRIBUTE};

use crate::store::ObjectStore;

/// How many objects of a batch are read at once.
pub const MAX_CONCURRENT: usize = 32;

/// An object's tags as the catalog encodes them, empty without any. `None` if the object was seen to be absent.
pub async fn read(store: &ObjectStore, bucket: &dyn Bucket, key: &ObjectKey) -> Result<Option<String>, BucketError> {
    let attributes = if store.buckets().are_folders() {
        bucket.head(key).await?.map(|object| object.attributes)
    } else {
        // Not every S3 server shows in a HEAD that there are tags.
        match bucket.tags(key).await {
            Err(BucketError::Changed) => None,
            tags => Some(Attributes::default().tagged(tags?)),
        }
    };
    Ok(attributes.as_ref().map(encoded))
}

pub fn encoded(attributes: &Attributes) -> String {
    attributes.get(TAGS_ATTRIBUTE).unwrap_or_default().to_owned()
}
