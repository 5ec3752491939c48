//! Reads an object's content for a user.

use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use rhio_api::{CommandError, ErrorKind};

use super::{CatalogObject, Router};
use crate::objects::reader::Wanted;

impl Router {
    /// Streams a range of an object from the local bucket or from peers, verified against its hash. Returns once the first
    /// bytes are verified, which includes the time that a provider needs to rehash the object. Dropping the stream
    /// cancels the read.
    ///
    /// # Errors
    /// When the range exceeds the object, or no provider delivers it.
    pub async fn read(
        &self,
        object: &CatalogObject,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, CommandError>>, CommandError> {
        let (key, size) = (object.key.clone(), object.size);
        let Some(hash) = object.hash else {
            let reason = format!("the author cannot read '{key}'; run 'rhio status' on the author");
            return Err(CommandError::unavailable(reason));
        };
        if range.start > range.end || range.end > size {
            return Err(CommandError::new(
                ErrorKind::InvalidRange,
                format!("the range is outside '{key}', which has {size} bytes"),
            ));
        }
        let (author, bucket, is_local) = (object.author, object.bucket.clone(), object.is_local);
        self.reads.open(&self.layers.objects, Wanted { author, bucket, key, hash, size, is_local }, range).await
    }
}
