//! Which sequences a stream holds.

use async_nats::jetstream::stream::{Info, RetentionPolicy};
use rhio_core::receipts::coverage::Extent;
use rhio_core::subject::Filter;

use super::{SourceError, SourceStream};
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::wire::GetRequest;
use crate::leader::{self, Detail};
use crate::read::Scanned;
use crate::read::single::glance;

fn extent(info: &Info) -> Extent {
    Extent {
        created: u64::try_from(info.created.unix_timestamp_nanos()).unwrap_or_default(),
        first: info.state.first_sequence,
        last: info.state.last_sequence,
        last_time: u64::try_from(info.state.last_timestamp.unix_timestamp_nanos()).unwrap_or_default(),
        messages: info.state.messages,
        is_work_queue: matches!(info.config.retention, RetentionPolicy::WorkQueue),
        replaces: StreamFacts::from(info).replaces,
    }
}

impl SourceStream {
    /// Its extent when it was opened.
    pub fn extent(&self) -> Extent {
        extent(self.stream.cached_info())
    }

    /// Its current extent, and the sequences within it that hold no message. The response grows with their number.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn holes(&self) -> Result<(Extent, Vec<u64>), SourceError> {
        let info = Box::pin(leader::details(&self.stream, Detail::Deleted)).await.map_err(|e| self.failed(e))?.info;
        Ok((extent(&info), info.state.deleted.unwrap_or_default()))
    }

    /// The oldest message under a filter.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn first_under(&self, filter: &Filter) -> Result<Option<Scanned>, SourceError> {
        let request = GetRequest { seq: 1, filter: Some(filter.as_str()) };
        Ok(glance(&self.client, &self.name, request).await?.map(Scanned::from))
    }
}
