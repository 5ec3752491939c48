//! The JetStream API. Every request goes through [`JetStream`], and fails with one [`Error`].
//!
//! Management requests use the reconnecting connection. There, a request that the user may not send times out,
//! and is then reported as denied. [`JetStream::over`] sends requests over a [raw connection](crate::client) instead,
//! which reports a denial at once.
//!
//! These requests take the first response, even that of a deposed leader. The `leader` module guards against that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::connection::pool::Pool;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::connection::reconnecting::Reconnecting;

pub mod account;
mod append;
pub(crate) mod consumer;
pub(crate) mod creation;
mod error;
pub mod facts;
pub mod limits;
mod raw;
mod recreation;
pub mod settings;
mod stream;
pub(crate) mod stream_info;
pub(crate) mod subjects;
pub(crate) mod types;
pub mod wire;

pub use error::Error;
pub(crate) use error::Kind as ErrorKind;
use error::Operation;
pub(crate) use raw::{DeleteMode, RawRequests};
use recreation::KnownStreams;
pub(crate) use stream::{Detail, Stream, StreamDetails};
use types::{Account, ApiError, StreamConfig};
use wire::{Api, StreamNames};

/// How long the server may take to deny a request.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The JetStream API of one domain. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct JetStream {
    connection: Arc<Reconnecting>,
    pool: Arc<Pool>,
    api: Arc<Api>,
    known_streams: Arc<KnownStreams>,
    /// For requests on the reconnecting connection. `None` is its default of 10 s.
    timeout: Option<Duration>,
}

impl JetStream {
    /// The API of the configured domain.
    pub fn new(connection: Arc<Reconnecting>, pool: Arc<Pool>) -> Self {
        Self { api: Arc::new(Api::new(&pool.servers)), connection, pool, known_streams: Arc::default(), timeout: None }
    }

    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// The API of another domain; `None` is that of the connected server.
    pub fn in_domain(&self, domain: Option<&str>) -> Self {
        Self { api: Arc::new(Api::of(domain)), ..self.clone() }
    }

    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Sends requests over a raw connection. Other messages that arrive on it meanwhile are dropped.
    pub fn over<'a>(&'a self, exchange: &'a mut Exchange, timeout: Duration) -> RawRequests<'a> {
        RawRequests::new(&self.api, exchange, timeout)
    }

    pub async fn account(&self) -> Result<Account, Error> {
        self.request(Operation::Account, "INFO", &json!({})).await
    }

    pub async fn get_stream(&self, name: &str) -> Result<Stream, Error> {
        self.stream_request(Operation::OpenStream, "INFO", name, &()).await
    }

    /// Opens a stream, and creates it with exactly this configuration if it is missing.
    async fn get_or_create_stream(&self, config: &StreamConfig) -> Result<Stream, Error> {
        match self.stream_request(Operation::PutStream, "INFO", &config.name, &()).await {
            Err(error) if error.api_error().is_some_and(|error| error.code == 404) => self.create_stream(config).await,
            opened => opened,
        }
    }

    async fn create_stream(&self, config: &StreamConfig) -> Result<Stream, Error> {
        self.stream_request(Operation::PutStream, "CREATE", &config.name, config).await
    }

    pub async fn update_stream(&self, config: &StreamConfig) -> Result<Stream, Error> {
        self.stream_request(Operation::PutStream, "UPDATE", &config.name, config).await
    }

    /// The name of a stream that captures a subject.
    pub async fn stream_by_subject(&self, subject: &str) -> Result<Option<String>, Error> {
        error::check_subject(subject)?;
        let body = json!({ "offset": 0, "subject": subject });
        self.request(Operation::Other, "STREAM.NAMES", &body).await.map(StreamNames::last)
    }

    /// Finds out whether the user may send requests such as `STREAM.CREATE.S`, in at most 1 s each. Returns the first denial or
    /// connection error. The requests are empty, so they change nothing.
    pub async fn find_denial(&self, requests: &[String]) -> Option<AskError> {
        let mut pooled = match self.pool.checkout().await {
            Ok(pooled) => pooled,
            Err(error) => return Some(error),
        };
        for request in requests {
            match pooled.request(&self.api.subject(request), Bytes::new(), DENIAL_TIMEOUT).await {
                Ok(_) | Err(AskError::TimedOut(_)) => {}
                Err(error) => return Some(error),
            }
        }
        None
    }

    /// Attributes a missing response to the reconnecting connection's recent authentication or permission error, if it has
    /// one. Errors of its requests have been through this already.
    pub fn explain(&self, error: impl Into<Error>) -> Error {
        error.into().explained_by(&self.connection.server_errors)
    }

    /// Sends `STREAM.<verb>` about one stream, for callers that keep its configuration as JSON.
    pub async fn stream_call<T: DeserializeOwned>(&self, verb: &str, name: &str, body: &Value) -> Result<T, Error> {
        let operation = if verb == "INFO" { Operation::OpenStream } else { Operation::Modify };
        self.request_about(operation, verb, name, body).await
    }

    async fn stream_request(
        &self,
        operation: Operation,
        verb: &str,
        name: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<Stream, Error> {
        let info = self.request_about(operation, verb, name, body).await?;
        Ok(Stream { jetstream: self.clone(), info: Arc::new(info) })
    }

    async fn request_about<T: DeserializeOwned>(
        &self,
        operation: Operation,
        verb: &str,
        name: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, Error> {
        operation.check_name(name)?;
        let response = match verb {
            "CREATE" => self.create(operation, name, serde_json::to_value(body)?).await?,
            _ => self.send(operation, &format!("STREAM.{verb}.{name}"), body).await?,
        };
        let outcome = parse(operation, &response);
        self.known_streams.record(verb, name, outcome.as_ref().err());
        outcome
    }

    async fn request<T: DeserializeOwned>(
        &self,
        operation: Operation,
        request: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, Error> {
        parse(operation, &self.send(operation, request, body).await?)
    }

    /// Returns the response's payload.
    async fn send(&self, operation: Operation, request: &str, body: &(impl Serialize + Sync)) -> Result<Bytes, Error> {
        let body = serde_json::to_vec(body).map_err(|error| operation.malformed(&error))?;
        match self.connection.request(self.api.subject(request), body.into(), self.timeout).await {
            Ok(response) => Ok(response.payload),
            Err(error) => Err(self.explain(operation.unanswered(&error))),
        }
    }
}

fn parse<T: DeserializeOwned>(operation: Operation, payload: &[u8]) -> Result<T, Error> {
    #[derive(serde::Deserialize)]
    struct Rejection {
        error: ApiError,
    }
    // Two passes are faster than an untagged enum, which copies every field first.
    match serde_json::from_slice(payload) {
        Ok(Rejection { error }) => Err(operation.rejected(error)),
        Err(_) => serde_json::from_slice(payload).map_err(|error| operation.malformed(&error)),
    }
}
