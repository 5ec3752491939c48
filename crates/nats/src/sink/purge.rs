//! The reads that decide what to purge from the destination stream.

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::subject::Filter;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Sink, SinkError};
use crate::client::Client;
use crate::raw::exchange::Lent;
use crate::raw::js::{AnswerError, Api, GetRequest, is_nobody};
use crate::reader::single::{checkout, glance, last_over};
use crate::reader::{ReadError, Scanned};

/// Timeout of a purge, and of one page of subjects.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Sink {
    /// Whether the stream lets a message remove earlier ones (`allow_rollup_hdrs`).
    pub fn allows_rollups(&self) -> bool {
        let config = &self.stream.cached_info().config;
        config.allow_rollup && !config.deny_purge
    }

    /// Whether the stream refuses a message whose subject is at its limit.
    pub fn refuses_per_subject(&self) -> bool {
        self.stream.cached_info().config.discard_new_per_subject
    }

    /// Whether the stream keeps more than the last message of a subject.
    pub fn keeps_history(&self) -> bool {
        self.stream.cached_info().config.max_messages_per_subject != 1
    }

    /// Whether the stream has a size limit.
    pub fn limits_bytes(&self) -> bool {
        self.stream.cached_info().config.max_bytes > 0
    }

    /// Whether the stream captures any subject under a filter.
    pub fn captures_any(&self, filter: &Filter) -> bool {
        self.subjects.iter().any(|captured| captured.overlaps(filter))
    }
}

#[derive(Deserialize)]
pub(super) struct Response {
    error: Option<ApiError>,
}

#[derive(Deserialize)]
struct ApiError {
    code: u16,
    #[serde(default)]
    err_code: u32,
    #[serde(default)]
    description: String,
}

#[derive(Deserialize)]
struct SubjectPage {
    #[serde(default)]
    total: usize,
    state: SubjectCounts,
}

#[derive(Deserialize)]
struct SubjectCounts {
    #[serde(default)]
    subjects: BTreeMap<String, u64>,
}

/// These need no [`Sink`], so they can run beside the writer.
impl Client {
    /// The subjects under a filter that have messages. Stops after the page that reaches `limit`.
    ///
    /// # Errors
    /// When NATS refuses or does not answer.
    pub async fn stored_subjects(&self, stream: &str, filter: &Filter, limit: usize) -> Result<Vec<String>, SinkError> {
        let mut subjects = Vec::new();
        loop {
            let request = json!({"subjects_filter": filter.as_str(), "offset": subjects.len()});
            let page: SubjectPage =
                self.stream_request(checkout(self, stream).await?, "INFO", stream, &request).await?;
            let is_empty = page.state.subjects.is_empty();
            subjects.extend(page.state.subjects.into_keys());
            if is_empty || subjects.len() >= page.total.min(limit) {
                return Ok(subjects);
            }
        }
    }

    /// How many messages a subject has.
    ///
    /// # Errors
    /// When NATS refuses or does not answer.
    pub async fn stored_count(&self, stream: &str, subject: &str) -> Result<u64, SinkError> {
        let request = json!({"subjects_filter": subject});
        let page: SubjectPage = self.stream_request(checkout(self, stream).await?, "INFO", stream, &request).await?;
        Ok(page.state.subjects.get(subject).copied().unwrap_or_default())
    }

    /// The last message of a subject.
    ///
    /// # Errors
    /// When NATS refuses or does not answer.
    pub async fn last_stored(&self, stream: &str, subject: &str) -> Result<Option<Scanned>, SinkError> {
        let api = Api::new(self.pool.settings());
        let mut lent = checkout(self, stream).await?;
        Ok(last_over(lent.exchange()?, &api, stream, subject).await?.map(Scanned::from))
    }

    /// The first message under a filter from sequence number `from` on.
    ///
    /// # Errors
    /// When NATS refuses or does not answer.
    pub async fn next_stored(&self, stream: &str, filter: &Filter, from: u64) -> Result<Option<Scanned>, SinkError> {
        Ok(glance(self, stream, GetRequest { seq: from, filter: Some(filter.as_str()) }).await?.map(Scanned::from))
    }

    /// Goes over a pooled connection, which reports a missing permission at once.
    pub(super) async fn stream_request<T: DeserializeOwned>(
        &self,
        mut lent: Lent,
        verb: &str,
        stream: &str,
        request: &Value,
    ) -> Result<T, SinkError> {
        let subject = Api::new(self.pool.settings()).subject(&format!("STREAM.{verb}.{stream}"));
        let answer = lent.exchange()?.ask(&subject, request.to_string().into(), TIMEOUT).await?;
        let error = match serde_json::from_slice::<Response>(answer.payload()) {
            _ if is_nobody(&answer) => AnswerError::Nobody,
            Ok(Response { error: Some(ApiError { code, err_code, description }) }) => {
                AnswerError::Server { code, err_code, description }
            }
            _ => match serde_json::from_slice(answer.payload()) {
                Ok(response) => return Ok(response),
                Err(_) => AnswerError::Unreadable,
            },
        };
        Err(ReadError::from(error).into())
    }
}
