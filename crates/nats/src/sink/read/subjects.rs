//! Queries a destination stream by subject, to decide what to purge. These methods need only a [`Client`], so they can
//! run while replicated messages are written. Each first waits until exactly one server responds as the stream leader.

use std::time::Duration;

use rhio_core::subject::Filter;

use crate::client::Client;
use crate::jetstream::stream_info::StreamSummary;
use crate::jetstream::wire::GetRequest;
use crate::read::ScannedMessage;
use crate::read::listings::{scan_subjects, subjects_fit};
use crate::read::single::{checkout, get_lossy, last_lossy};
use crate::sink::error::SinkError;

/// Timeout of one page of subjects.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// The subjects under a filter that have messages. Stops after the page that reaches `limit`.
    pub async fn stored_subjects(&self, stream: &str, filter: &Filter, limit: usize) -> Result<Vec<String>, SinkError> {
        if !subjects_fit(self, stream, filter.as_str()).await? {
            let scanned = Box::pin(scan_subjects(self, stream, filter.as_str(), limit)).await?;
            return Ok(scanned.into_keys().collect());
        }
        let mut subjects = Vec::new();
        loop {
            let page = subject_page(self, stream, filter.as_str(), subjects.len()).await?;
            let is_empty = page.state.subjects.is_empty();
            subjects.extend(page.state.subjects.into_keys());
            if is_empty || subjects.len() >= page.total.min(limit) {
                return Ok(subjects);
            }
        }
    }

    /// The number of messages of a subject.
    pub async fn stored_count(&self, stream: &str, subject: &str) -> Result<u64, SinkError> {
        let page = subject_page(self, stream, subject, 0).await?;
        Ok(page.state.subjects.get(subject).copied().unwrap_or_default())
    }

    pub async fn last_stored(&self, stream: &str, subject: &str) -> Result<Option<ScannedMessage>, SinkError> {
        Ok(last_lossy(self, stream, subject).await?.map(ScannedMessage::from))
    }

    /// The first message under a filter, at or after sequence `from`. A subject that is not UTF-8 is returned empty.
    pub async fn next_stored(
        &self,
        stream: &str,
        filter: &Filter,
        from: u64,
    ) -> Result<Option<ScannedMessage>, SinkError> {
        let request = GetRequest { seq: from, filter: Some(filter.as_str()) };
        Ok(get_lossy(self, stream, request).await?.map(ScannedMessage::from))
    }
}

async fn subject_page(client: &Client, stream: &str, filter: &str, offset: usize) -> Result<StreamSummary, SinkError> {
    let mut pooled = checkout(client, stream).await?;
    let mut jetstream = client.jetstream.over(&mut pooled, PAGE_TIMEOUT);
    jetstream.stream_subjects(stream, filter, offset).await.map_err(SinkError::from_raw)
}
