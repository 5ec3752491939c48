//! The destination of a subscription without `local_bucket`, which only lists the author's objects and reads them on
//! demand. It is always empty, and refuses writes.

use std::ops::Range;

use async_trait::async_trait;
use rhio_blobs::bucket::{
    Bucket, BucketError, Condition, Content, Etag, Limits, ListedUpload, Object, ObjectMetadata, Page, Part, Upload,
    Written,
};
use rhio_core::object::ObjectKey;

#[derive(Debug)]
pub struct NoBucket;

fn refuse<T>() -> Result<T, BucketError> {
    Err(BucketError::Unsuitable("the subscription has no 'local_bucket'".to_owned()))
}

#[async_trait]
impl Bucket for NoBucket {
    /// The empty name is how other code recognises a subscription without a bucket.
    fn name(&self) -> &str {
        ""
    }

    /// Placeholders, since nothing is ever written.
    fn limits(&self) -> Limits {
        Limits { min_part: 1, max_parts: 1, max_put: 0, max_copy: 0, max_buffered: 0 }
    }

    async fn check(&self) -> Result<(), BucketError> {
        Ok(())
    }

    async fn list(&self, _: Option<&str>) -> Result<Page, BucketError> {
        Ok(Page::default())
    }

    async fn head(&self, _: &ObjectKey) -> Result<Option<Object>, BucketError> {
        Ok(None)
    }

    async fn read(&self, _: &ObjectKey, _: &Etag, _: Range<u64>) -> Result<Content, BucketError> {
        refuse()
    }

    async fn put(
        &self,
        _: &ObjectKey,
        _: Content,
        _: &ObjectMetadata,
        _: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        refuse()
    }

    async fn copy(
        &self,
        _: (&ObjectKey, &Etag),
        _: &ObjectKey,
        _: &ObjectMetadata,
        _: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        refuse()
    }

    async fn delete(&self, _: &ObjectKey) -> Result<(), BucketError> {
        refuse()
    }

    async fn begin(&self, _: &ObjectKey, _: &ObjectMetadata) -> Result<Upload, BucketError> {
        refuse()
    }

    async fn put_part(&self, _: &Upload, _: u32, _: u64, _: Content) -> Result<Written<Part>, BucketError> {
        refuse()
    }

    async fn parts(&self, _: &Upload) -> Result<Vec<Part>, BucketError> {
        refuse()
    }

    async fn complete(&self, _: &Upload, _: &[Part], _: &Condition) -> Result<Written<Etag>, BucketError> {
        refuse()
    }

    async fn abort(&self, _: &Upload) -> Result<(), BucketError> {
        refuse()
    }

    async fn uploads(&self, _: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        refuse()
    }
}
