//! An open JetStream stream, and the API requests about it on the reconnecting connection: info, purges, single
//! messages and consumers. They take the first response, even that of a deposed leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::error::{Operation, check_subject};
use super::stream_info::StreamSummary;
use super::types::{ConsumerConfig, ConsumerInfo, ErrorCode, StreamInfo, unix_nanos};
use super::wire::{GetRequest, LastRequest, PurgeRequest, StoredMessage};
use super::{Error, JetStream, parse};

/// A stream, with its info as of when it was opened or last refreshed. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    pub jetstream: JetStream,
    pub(super) info: Arc<StreamInfo>,
}

/// A part of a stream's state that the server sends only on request.
#[derive(Clone, Copy)]
pub(crate) enum Detail<'a> {
    /// The subjects that match this filter, with their message counts.
    Subjects(&'a str),
    Deleted,
}

/// A stream's info with a [`Detail`].
pub(crate) struct StreamDetails {
    pub info: StreamInfo,
    stream: Stream,
    filter: String,
    /// One page of subjects.
    subjects: BTreeMap<String, u64>,
    /// The subjects on all pages.
    total: usize,
}

impl Stream {
    pub fn name(&self) -> &str {
        &self.info.config.name
    }

    /// The `Created` time, in nanoseconds since the Unix epoch.
    pub fn created(&self) -> u64 {
        unix_nanos(self.info.created)
    }

    pub fn cached_info(&self) -> &StreamInfo {
        &self.info
    }

    pub async fn get_info(&self) -> Result<StreamInfo, Error> {
        self.jetstream.request(Operation::StreamInfo, &self.subject("STREAM.INFO"), &json!({})).await
    }

    pub async fn refresh(&mut self) -> Result<(), Error> {
        self.info = Arc::new(self.get_info().await?);
        Ok(())
    }

    pub async fn details(&self, detail: Detail<'_>) -> Result<StreamDetails, Error> {
        self.details_from(detail, 0).await
    }

    async fn details_from(&self, detail: Detail<'_>, offset: usize) -> Result<StreamDetails, Error> {
        let (filter, deleted) = match detail {
            Detail::Subjects(filter) => (filter, false),
            Detail::Deleted => ("", true),
        };
        let body = json!({ "offset": offset, "deleted_details": deleted, "subjects_filter": filter });
        let payload = self.jetstream.send(Operation::StreamInfo, &self.subject("STREAM.INFO"), &body).await?;
        let info = parse(Operation::StreamInfo, &payload)?;
        let page =
            if deleted { StreamSummary::default() } else { StreamSummary::parse(&payload).map_err(Error::other)? };
        let filter = filter.to_owned();
        Ok(StreamDetails { info, stream: self.clone(), filter, subjects: page.state.subjects, total: page.total })
    }

    /// Removes the messages under a filter: all, or those before sequence `keep_from`.
    pub async fn purge(&self, filter: &str, keep_from: Option<u64>) -> Result<(), Error> {
        let body = PurgeRequest { seq: keep_from, filter: Some(filter) };
        self.jetstream.request::<IgnoredAny>(Operation::Modify, &self.subject("STREAM.PURGE"), &body).await.map(drop)
    }

    /// The last message under a filter.
    pub async fn last_message(&self, filter: &str) -> Result<Option<StoredMessage>, Error> {
        check_subject(filter)?;
        self.get_message(&LastRequest { filter }).await
    }

    /// The first message under a filter, at or after a sequence.
    pub async fn next_message(&self, filter: &str, from: u64) -> Result<Option<StoredMessage>, Error> {
        check_subject(filter)?;
        self.get_message(&GetRequest { seq: from, filter: Some(filter) }).await
    }

    async fn get_message(&self, body: &(impl Serialize + Sync)) -> Result<Option<StoredMessage>, Error> {
        let payload = self.jetstream.send(Operation::GetMessage, &self.subject("STREAM.MSG.GET"), body).await?;
        StoredMessage::parse(&payload).map_err(|error| Operation::GetMessage.unusable(error))
    }

    /// Creates a pull consumer, or updates the one with its name.
    pub async fn create_consumer(&self, config: ConsumerConfig) -> Result<ConsumerInfo, Error> {
        let mut subject = self.subject("CONSUMER.CREATE");
        if let Some(name) = config.name.as_ref().or(config.durable_name.as_ref()) {
            subject.extend([".", name]);
            if !config.filter_subject.is_empty() {
                subject.extend([".", &config.filter_subject]);
            }
        }
        let body = json!({ "stream_name": self.name(), "config": config, "action": "" });
        self.jetstream.request(Operation::Modify, &subject, &body).await
    }

    /// The info of a consumer that must exist.
    pub async fn consumer_info(&self, name: &str) -> Result<ConsumerInfo, Error> {
        Operation::ConsumerInfo.check_name(name)?;
        let subject = format!("CONSUMER.INFO.{}.{name}", self.name());
        self.jetstream.request(Operation::ConsumerInfo, &subject, &json!({})).await
    }

    pub async fn find_consumer(&self, name: &str) -> Result<Option<ConsumerInfo>, Error> {
        match self.consumer_info(name).await {
            Err(error) if error.has_code(ErrorCode::CONSUMER_NOT_FOUND) => Ok(None),
            info => info.map(Some),
        }
    }

    pub async fn delete_consumer(&self, name: &str) -> Result<(), Error> {
        let subject = format!("CONSUMER.DELETE.{}.{name}", self.name());
        self.jetstream.request::<IgnoredAny>(Operation::Modify, &subject, &json!({})).await.map(drop)
    }

    fn subject(&self, request: &str) -> String {
        format!("{request}.{}", self.name())
    }
}

impl StreamDetails {
    /// The subjects of [`Detail::Subjects`], with their message counts. Further pages are requested as they are needed.
    pub fn into_subjects(self) -> BoxStream<'static, Result<(String, u64), Error>> {
        let Self { stream, filter, subjects, total, .. } = self;
        let offset = Some(subjects.len()).filter(|len| (1..total).contains(len));
        let pages = stream::try_unfold(offset, move |offset| {
            let stream = stream.clone();
            let filter = filter.clone();
            async move {
                let Some(offset) = offset else { return Ok::<_, Error>(None) };
                let page = stream.details_from(Detail::Subjects(&filter), offset).await?;
                let next = Some(offset + page.subjects.len()).filter(|next| (offset + 1..page.total).contains(next));
                Ok(Some((stream::iter(page.subjects).map(Ok), next)))
            }
        });
        stream::iter(subjects).map(Ok).chain(pages.try_flatten()).boxed()
    }
}
