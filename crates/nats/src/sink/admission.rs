//! Finds out before a write whether the stream would keep a record.

use async_nats::jetstream::stream::RetentionPolicy;

use super::{Sink, SinkError};
use crate::leader;
use crate::survey::StreamFacts;

impl Sink {
    async fn current_facts(&self) -> Result<StreamFacts, SinkError> {
        let info = Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))?;
        Ok(StreamFacts::from(&info))
    }

    /// Whether it is an interest stream that has no consumer now.
    ///
    /// # Errors
    /// When NATS does not respond.
    pub async fn lacks_interest(&self) -> Result<bool, SinkError> {
        let has_interest_retention = self.stream.cached_info().config.retention == RetentionPolicy::Interest;
        Ok(has_interest_retention && self.current_facts().await?.lacks_interest())
    }
}
