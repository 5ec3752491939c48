//! Finds out whether a stream is the one that a node publishes. A restored backup can have its name and creation time,
//! but not that node's open pull requests.

use futures_util::future::join_all;
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;

use super::{SourceError, SourceStream, consumer, is_queue};
use crate::jetstream::{Error, Stream};

/// Whether `node` is reading the stream for its publication of `filter`. It reads a work queue or interest stream with
/// one durable consumer, and any other with a consumer for that filter or one that its publications share (`None`).
pub(crate) async fn has_reader(stream: &Stream, node: PublicKey, filter: &Filter) -> Result<bool, Error> {
    let names = if is_queue(&stream.cached_info().config) {
        vec![consumer::name(node, filter)]
    } else {
        [consumer::reader_names(node, Some(filter)), consumer::reader_names(node, None)].concat()
    };
    let results = join_all(names.into_iter().map(|name| is_pulled(stream, name))).await;
    // One open pull outweighs any error, because the lookup of an abandoned consumer fails while its server is down.
    if results.iter().any(|result| matches!(result, Ok(true))) {
        return Ok(true);
    }
    results.into_iter().find(Result::is_err).unwrap_or(Ok(false))
}

async fn is_pulled(stream: &Stream, name: String) -> Result<bool, Error> {
    Ok(stream.find_consumer(&name).await?.is_some_and(|info| info.num_waiting > 0))
}

impl SourceStream {
    pub async fn is_read_by(&self, node: PublicKey, filter: &Filter) -> Result<bool, SourceError> {
        has_reader(&self.stream, node, filter).await.map_err(|error| self.failed(error))
    }
}
