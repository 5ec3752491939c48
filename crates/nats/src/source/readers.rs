//! Finds out whether a stream is the one that a node publishes. A restored backup can have its name and creation time, but
//! not that node's open pull requests.

use async_nats::jetstream::context::ConsumerInfoErrorKind;
use async_nats::jetstream::stream::Stream;
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;

use super::{SourceError, SourceStream, consumer, is_queue};

/// Whether `node` is reading the stream for its publication of `filter`. An unnamed consumer is not found.
pub(crate) async fn is_read_by(stream: &Stream, node: PublicKey, filter: &Filter) -> Result<bool, async_nats::Error> {
    let name = consumer::name(node, filter);
    let name = if is_queue(&stream.cached_info().config) { name } else { format!("reader-{name}") };
    match stream.consumer_info(name).await {
        Ok(info) => Ok(info.num_waiting > 0),
        Err(error) if error.kind() == ConsumerInfoErrorKind::NotFound => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl SourceStream {
    /// Whether `node` is reading this stream for its publication of `filter`.
    ///
    /// # Errors
    /// When NATS does not respond.
    pub async fn is_read_by(&self, node: PublicKey, filter: &Filter) -> Result<bool, SourceError> {
        is_read_by(&self.stream, node, filter).await.map_err(|error| self.failed(error))
    }
}
