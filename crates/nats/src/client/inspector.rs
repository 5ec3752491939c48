//! What a NATS account and its streams are like, for whoever looks at them before anything is started.

use std::time::Duration;

use async_nats::jetstream::context::{AccountErrorKind, GetStreamErrorKind};
use async_nats::jetstream::{Context, ErrorCode};
use rhio_core::settings::nats::State;
use thiserror::Error;

use super::Client;
use crate::connection::raw::exchange::AskError;
use crate::fault::ServerFault;
use crate::jetstream::account::AccountFacts;
use crate::jetstream::facts;
use crate::refusal::refusal;
use crate::state::is_missing;

pub use crate::jetstream::facts::Retention; // alias
pub use crate::jetstream::facts::StreamFacts; // alias

/// Why the account is not known.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AccountError {
    /// JetStream is off for this server or account.
    #[error("JetStream is not enabled")]
    Disabled,
    /// JetStream refuses to tell.
    #[error("{0}")]
    Refused(String),
    /// Nothing came that says anything.
    #[error("no response from JetStream")]
    Silent,
}

/// Why a stream is not known.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StreamError {
    /// There is no such stream.
    #[error("stream not found")]
    Missing,
    /// JetStream answers, with an error.
    #[error("{1}")]
    Refused(ServerFault, String),
    /// JetStream does not answer.
    #[error("{0}")]
    Silent(String),
}

/// Asks JetStream, with a deadline for each answer.
#[derive(Clone, Debug)]
pub struct Survey {
    client: Client,
    context: Context,
    within: Duration,
}

impl Survey {
    /// Asks over this connection, and waits so long for each answer.
    pub fn new(client: &Client, within: Duration) -> Self {
        let mut context = client.jetstream();
        context.set_timeout(within);
        Self { client: client.clone(), context, within }
    }

    /// The account, as it is for streams with the replicas and storage of the state stream.
    ///
    /// # Errors
    /// When JetStream is off, refuses or is silent.
    pub async fn account(&self, state: &State) -> Result<AccountFacts, AccountError> {
        let asked = tokio::time::timeout(self.within, self.context.query_account()).await;
        let account = asked.map_err(|_| AccountError::Silent)?.map_err(|error| match error.kind() {
            AccountErrorKind::JetStreamUnavailable => AccountError::Disabled,
            AccountErrorKind::JetStream(error)
                if error.error_code() == ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT =>
            {
                AccountError::Disabled
            }
            AccountErrorKind::JetStream(error) => AccountError::Refused(error.to_string()),
            _ => AccountError::Silent,
        })?;
        Ok(AccountFacts::of(&account, state.replicas.max(1).into(), state.storage))
    }

    /// Whether the streams' cluster advertises exactly two servers. A client has no other way to count them.
    pub(crate) fn has_two_servers(&self) -> bool {
        !self.client.is_far() && self.client.sdk.server_info().connect_urls.len() == 2
    }

    /// What the server says instead of answering such requests of JetStream's API as `STREAM.CREATE.S`; `None` when it lets
    /// this user ask. Nothing comes of looking.
    pub async fn refusal(&self, request: String) -> Option<AskError> {
        refusal(&self.client, &[request]).await
    }

    /// A stream.
    ///
    /// # Errors
    /// When it is missing, or JetStream refuses or is silent.
    pub async fn stream(&self, name: &str) -> Result<facts::StreamFacts, StreamError> {
        match tokio::time::timeout(self.within, self.context.get_stream(name)).await {
            Ok(Ok(stream)) => Ok(stream.cached_info().into()),
            Ok(Err(error)) if is_missing(&error) => Err(StreamError::Missing),
            Ok(Err(error)) => {
                let words = error.to_string();
                match (error.kind(), ServerFault::of(&error.into())) {
                    (GetStreamErrorKind::JetStream(_), fault) => Err(StreamError::Refused(fault, words)),
                    _ => Err(StreamError::Silent(words)),
                }
            }
            Err(_) => Err(StreamError::Silent("JetStream request timed out".to_owned())),
        }
    }

    /// Checks that a stream exists. A successful poll or check that is younger than `max_age` saves the request.
    ///
    /// # Errors
    /// As [`Self::stream`].
    pub async fn check_stream(&self, name: &str, max_age: Duration) -> Result<(), StreamError> {
        if self.client.polls.was_found(name, max_age) {
            return Ok(());
        }
        let found = self.stream(name).await;
        self.client.polls.record(name, found.is_ok());
        found.map(drop)
    }

    /// The stream that captures a subject. `None` also when nothing comes in time: many users may not ask.
    pub async fn captured_by(&self, subject: String, within: Duration) -> Option<String> {
        tokio::time::timeout(within, self.context.stream_by_subject(subject)).await.ok()?.ok()
    }
}
