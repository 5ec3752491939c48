//! Uploads into published buckets.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use rhio_api::CommandError;

use crate::objects::import::put::{self, PutRequest, Stored};
use crate::router::Router;

impl Router {
    /// Streams content into a published bucket, and returns once the object is in the catalog.
    pub async fn put(
        &self,
        request: PutRequest,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Stored, CommandError> {
        put::put(&self.layers.objects, &self.settings.import, request, body).await
    }
}
