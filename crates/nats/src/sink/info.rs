//! What a [`Sink`], the connection that writes replicated messages, reports about its destination stream: the
//! configuration when it was opened, and the current state on request. A [`LocalSeq`] is a sequence in that stream.

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::subject::Filter;

use super::destination::{PublishPermissions, captured_subjects};
use super::{Sink, SinkError};
use crate::connection::raw::Denied;
use crate::jetstream::account::AccountFacts;
use crate::jetstream::creation::storage_setting;
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::types::{RetentionPolicy, StreamConfig, unix_nanos};
use crate::leader;
use crate::state::storage_id;

/// The stream's state at one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PolledState {
    /// The first sequence that is still stored.
    pub first: LocalSeq,
    /// The last sequence that was assigned.
    pub last: LocalSeq,
    pub messages: u64,
    /// The message count, if the stream has `max_msgs_per_subject`. Its first sequence may then never advance.
    pub compacted_messages: Option<u64>,
    /// Whether the configuration and the `Created` time are the same as when the sink was opened.
    pub is_unchanged: bool,
}

/// What decides whether the stream accepts a message. A full stream stays full until `settings` or `removed` change.
#[derive(Clone, Debug)]
pub struct WriteConditions {
    pub settings: WriteSettings,
    /// The last sequence that was assigned.
    pub last: LocalSeq,
    /// How many of the sequences up to there have no message.
    pub removed: u64,
}

/// The stream's configuration, and what rhio can read of the server's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteSettings {
    config: StreamConfig,
    created: u64,
    permissions: PublishPermissions,
    max_message_size: usize,
    /// Changes at a restart, which may have changed other settings.
    server_id: String,
}

/// As of opening. These send no request.
impl Sink {
    pub fn info(&self) -> StreamFacts {
        self.destination.info_at_open().into()
    }

    pub fn capabilities(&self) -> StreamCapabilities {
        self.destination.capabilities
    }

    /// When the stream was created, in nanoseconds since the Unix epoch.
    pub fn created(&self) -> u64 {
        self.destination.stream.created()
    }

    pub fn last_seq_at_open(&self) -> LocalSeq {
        LocalSeq(self.destination.info_at_open().state.last_sequence)
    }

    /// The sequence and timestamp of the oldest message.
    pub fn oldest(&self) -> Option<(LocalSeq, u64)> {
        let state = &self.destination.info_at_open().state;
        (state.messages > 0).then_some((LocalSeq(state.first_sequence), unix_nanos(state.first_timestamp)))
    }

    pub fn configured_first_seq(&self) -> LocalSeq {
        LocalSeq(self.destination.config().first_sequence.unwrap_or(1).max(1))
    }

    pub fn conditions_at_open(&self) -> WriteConditions {
        let info = self.destination.info_at_open();
        let settings = WriteSettings {
            config: info.config.clone(),
            created: self.created(),
            permissions: self.destination.permissions.clone(),
            max_message_size: self.max_message_size(),
            server_id: self.destination.client.server_id(),
        };
        let removed = info.state.last_sequence.saturating_sub(info.state.messages);
        WriteConditions { settings, last: self.last_seq_at_open(), removed }
    }

    /// Whether the permissions that rhio has read explain a violation.
    pub fn predicts(&self, denied: &Denied) -> bool {
        self.destination.permissions.violation(&denied.subject).as_ref() == Some(denied)
    }

    /// Identifies what stores the acknowledged writes: a single server, whose id changes at every restart, or the stream's
    /// replicas. When it changes, acknowledged writes may be lost.
    pub fn storage_id(&self) -> String {
        let client = &self.destination.client;
        let server = || {
            if client.is_remote_domain() { client.server_id() } else { self.exchange.writer.info().server_id.clone() }
        };
        storage_id(self.destination.config().num_replicas, server)
    }

    /// Whether the stream has `allow_batched`.
    pub fn is_batching_configured(&self) -> bool {
        self.destination.config().allow_batch_publish
    }

    /// Whether the stream lets a message remove earlier ones (`allow_rollup_hdrs`).
    pub fn allows_rollups(&self) -> bool {
        let config = self.destination.config();
        config.allow_rollup && !config.deny_purge
    }

    /// Whether the stream rejects a message whose subject is at its limit.
    pub fn refuses_per_subject(&self) -> bool {
        self.destination.config().discard_new_per_subject
    }

    /// Whether the stream keeps more than the last message of a subject.
    pub fn keeps_history(&self) -> bool {
        self.destination.config().max_messages_per_subject != 1
    }

    pub fn limits_bytes(&self) -> bool {
        self.destination.config().max_bytes > 0
    }

    pub fn captures_any(&self, filter: &Filter) -> bool {
        self.destination.subjects.iter().any(|captured| captured.overlaps(filter))
    }
}

/// These request the stream's current info.
impl Sink {
    /// Polls the stream, sharing the request with its other pollers. The future does not borrow the sink.
    pub fn poll_state(&self) -> impl Future<Output = Result<PolledState, SinkError>> + Send + 'static {
        let stream = self.destination.stream.clone();
        let client = self.destination.client.clone();
        async move {
            let opened = stream.cached_info();
            let current =
                client.polls.poll(&stream).await.map_err(|error| SinkError::from_lookup(stream.name(), error))?;
            Ok(PolledState {
                first: LocalSeq(current.state.first_sequence),
                last: LocalSeq(current.state.last_sequence),
                messages: current.state.messages,
                compacted_messages: (current.config.max_messages_per_subject > 0).then_some(current.state.messages),
                is_unchanged: opened.config == current.config && opened.created == current.created,
            })
        }
    }

    /// The account's usage and limits for streams like this one. `None` if the request fails: it needs a permission that
    /// is optional.
    pub async fn account(&self) -> Option<AccountFacts> {
        let account = self.destination.client.jetstream.account().await.ok()?;
        let config = self.destination.config();
        Some(AccountFacts::of(&account, config.num_replicas.max(1), storage_setting(config.storage)))
    }

    pub async fn first_seq(&self) -> Result<LocalSeq, SinkError> {
        Ok(LocalSeq(self.destination.current_info().await?.state.first_sequence))
    }

    pub async fn last_seq(&self) -> Result<LocalSeq, SinkError> {
        Ok(LocalSeq(self.destination.current_info().await?.state.last_sequence))
    }

    /// The last sequence, confirmed by a majority of the stream's replicas.
    pub async fn confirmed_last_seq(&self) -> Result<LocalSeq, SinkError> {
        let last = Box::pin(leader::confirmed_last(&self.destination.stream)).await;
        last.map(LocalSeq).map_err(|error| self.destination.failed(error))
    }

    /// Whether no message was ever removed from the stream.
    pub async fn has_all_messages(&self) -> Result<bool, SinkError> {
        let state = self.destination.current_info().await?.state;
        Ok(state.messages == state.last_sequence)
    }

    /// Whether the stream's `Created` time has changed since it was opened.
    pub async fn is_replaced(&self) -> Result<bool, SinkError> {
        Ok(self.destination.current_info().await?.created != self.destination.info_at_open().created)
    }

    /// Whether it is an interest stream without a consumer.
    pub async fn lacks_interest(&self) -> Result<bool, SinkError> {
        Ok(self.destination.config().retention == RetentionPolicy::Interest
            && StreamFacts::from(&self.destination.current_info().await?).lacks_interest())
    }

    /// Checks that the stream still exists and captures a subject. Any other failure of the request is ignored, because the
    /// stream may be electing a leader.
    pub async fn check_captures(&self, subject: &[u8]) -> Result<(), SinkError> {
        let destination = &self.destination;
        let stream = match destination.client.jetstream.get_stream(destination.name()).await {
            Ok(stream) => stream,
            Err(error) if error.is_missing() => return Err(SinkError::Missing(destination.name().to_owned())),
            Err(_) => return Ok(()),
        };
        let config = &stream.cached_info().config;
        if captured_subjects(config).any(|filter| filter.matches(subject)) {
            return Ok(());
        }
        Err(destination.not_captured(subject, config.subjects.join(", ")))
    }
}
