//! Inspects an account and its streams without changing them, for preflight and health checks.

use std::time::Duration;

use rhio_core::settings::nats::State;
use thiserror::Error;
use tokio::time::timeout;

use super::Client;
use crate::connection::raw::exchange::AskError;
use crate::fault::ServerFault;
use crate::jetstream::account::AccountFacts;
use crate::jetstream::types::ErrorCode;
use crate::jetstream::{JetStream, facts};

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AccountError {
    /// JetStream is disabled for this server or account.
    #[error("JetStream is not enabled")]
    Disabled,
    #[error("{0}")]
    Rejected(String),
    /// There was no usable response.
    #[error("no response from JetStream")]
    NoResponse,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StreamError {
    #[error("stream not found")]
    Missing,
    #[error("{1}")]
    Rejected(ServerFault, String),
    /// There was no usable response.
    #[error("{0}")]
    NoResponse(String),
}

/// Sends read-only JetStream requests, each with the same timeout.
#[derive(Clone, Debug)]
pub struct AccountInspector {
    client: Client,
    jetstream: JetStream,
    timeout: Duration,
}

impl AccountInspector {
    pub fn new(client: &Client, timeout: Duration) -> Self {
        Self { client: client.clone(), jetstream: client.jetstream.with_timeout(timeout), timeout }
    }

    /// The account's limits for streams with the replicas and storage of the state stream, where rhio keeps its state.
    pub async fn account(&self, state: &State) -> Result<AccountFacts, AccountError> {
        let response = timeout(self.timeout, self.jetstream.account()).await.map_err(|_| AccountError::NoResponse)?;
        let account = response.map_err(|error| match error.api_error() {
            Some(_) if error.has_code(ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT) => AccountError::Disabled,
            Some(rejection) => AccountError::Rejected(rejection.to_string()),
            None if error.fault() == ServerFault::Disabled => AccountError::Disabled,
            None => AccountError::NoResponse,
        })?;
        Ok(AccountFacts::of(&account, state.replicas.max(1).into(), state.storage))
    }

    /// Whether the streams' cluster advertises exactly two servers. A client has no other way to count them.
    pub(crate) fn has_two_servers(&self) -> bool {
        let server = self.client.reconnecting.server_info();
        !self.client.is_remote_domain() && server.connect_urls.as_ref().is_some_and(|urls| urls.len() == 2)
    }

    /// The denial or connection error that a request such as `STREAM.CREATE.S` would meet. Changes nothing.
    pub async fn find_denial(&self, request: String) -> Option<AskError> {
        self.jetstream.find_denial(&[request]).await
    }

    /// A stream's configuration and size.
    pub async fn stream(&self, name: &str) -> Result<facts::StreamFacts, StreamError> {
        match timeout(self.timeout, self.jetstream.get_stream(name)).await {
            Ok(Ok(stream)) => Ok(stream.cached_info().into()),
            Ok(Err(error)) if error.is_missing() => Err(StreamError::Missing),
            Ok(Err(error)) if error.api_error().is_some() => {
                Err(StreamError::Rejected(error.fault(), error.to_string()))
            }
            Ok(Err(error)) => Err(StreamError::NoResponse(error.without_denial().to_string())),
            Err(_) => Err(StreamError::NoResponse("JetStream request timed out".to_owned())),
        }
    }

    /// Checks that a stream exists. A successful poll or check that is younger than `max_age` saves the request.
    pub async fn check_stream(&self, name: &str, max_age: Duration) -> Result<(), StreamError> {
        if self.client.polls.was_found(name, max_age) {
            return Ok(());
        }
        let found = self.stream(name).await;
        self.client.polls.record(name, found.is_ok());
        found.map(drop)
    }

    /// The stream that captures a subject. Also `None` after the timeout `limit`: many users may not send this request.
    pub async fn captured_by(&self, subject: String, limit: Duration) -> Option<String> {
        timeout(limit, self.jetstream.stream_by_subject(&subject)).await.ok()?.ok()?
    }
}
