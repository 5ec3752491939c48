//! Reads which sequences a source stream holds.

use rhio_core::receipts::coverage::Extent;
use rhio_core::subject::Filter;

use super::{SourceError, SourceStream};
use crate::jetstream::Detail;
use crate::jetstream::subjects::replaces;
use crate::jetstream::types::{RetentionPolicy, StreamInfo, unix_nanos};
use crate::jetstream::wire::GetRequest;
use crate::leader;
use crate::read::Scanned;
use crate::read::single::get_lossy;

fn extent(info: &StreamInfo) -> Extent {
    Extent {
        created: unix_nanos(info.created),
        first: info.state.first_sequence,
        last: info.state.last_sequence,
        last_time: unix_nanos(info.state.last_timestamp),
        messages: info.state.messages,
        is_work_queue: matches!(info.config.retention, RetentionPolicy::WorkQueue),
        replaces: replaces(&info.config),
    }
}

impl SourceStream {
    /// Its extent when it was opened.
    pub fn extent(&self) -> Extent {
        extent(self.stream.cached_info())
    }

    /// Its current extent, and the sequences within it that hold no message. The response grows with their number.
    pub async fn holes(&self) -> Result<(Extent, Vec<u64>), SourceError> {
        let info = Box::pin(leader::details(&self.stream, Detail::Deleted)).await.map_err(|e| self.failed(e))?.info;
        Ok((extent(&info), info.state.deleted.unwrap_or_default()))
    }

    /// The oldest message under a filter.
    pub async fn first_under(&self, filter: &Filter) -> Result<Option<Scanned>, SourceError> {
        let request = GetRequest { seq: 1, filter: Some(filter.as_str()) };
        Ok(get_lossy(&self.client, &self.name, request).await?.map(Scanned::from))
    }
}
