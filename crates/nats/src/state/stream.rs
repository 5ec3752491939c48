//! The JetStream requests for the state stream, where a node keeps its logs and checkpoints: opens it, creates it when
//! it is missing, reads and writes. Several nodes can share one, each with the subjects under its public key. This file
//! knows nothing of the subjects' meaning or the payloads' formats.
//!
//! Reads wait for a sole [leader](crate::leader), because a deposed one would report stored messages as missing.
//!
//! The node detects a restart of NATS, which may lose writes, by a change of the server's id. A server in another
//! JetStream domain can restart without a reconnect, so opening and checking the stream call `refresh_domain_server`.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use rhio_core::codec::DecodeError;
use rhio_core::headers;
use rhio_core::id::PublicKey;
use rhio_core::settings::nats;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::error::StateError;
use super::subject::{StatePattern, StateSubject};
use crate::client::Client;
use crate::fault::{Limit, ServerFault};
use crate::jetstream::creation::storage_type;
use crate::jetstream::types::{DiscardPolicy, ErrorCode, StreamConfig};
use crate::jetstream::wire::StoredMessage;
use crate::jetstream::{self, Detail, Error, JetStream, Stream};
use crate::leader;
use crate::leader::gate::require_leader;
use crate::read::listings::{scan_subjects, subjects_fit};
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::{ReadError, ScannedMessage};

/// A replicated stream's response while another write to the subject is not committed yet.
const WRITE_IN_FLIGHT: ServerFault = ServerFault::Rejected(ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.0);
/// How long that write is awaited before it counts as a conflict.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// No message has this subject, so purging it changes nothing.
const UNUSED_SUBJECT: &str = "$RHIO.unused";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stream that another process is creating may be reported as missing, and how often that is checked.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
const CREATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where and when a message was stored before a migration moved it. A header keeps both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirstStored {
    pub seq: u64,
    /// In nanoseconds since the Unix epoch.
    pub time: u64,
}

impl FirstStored {
    pub(super) const HEADER: &str = "X-Rhio-First-Stored";

    pub(super) fn encode(self) -> String {
        format!("{} {}", self.seq, self.time)
    }

    fn decode(header: &[u8]) -> Option<Self> {
        let (seq, time) = str::from_utf8(header).ok()?.split_once(' ')?;
        Some(Self { seq: seq.parse().ok()?, time: time.parse().ok()? })
    }
}

/// A stored message. Ordered by sequence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateMessage {
    pub seq: u64,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Set if a migration has moved it.
    pub moved_from: Option<FirstStored>,
    pub payload: Bytes,
}

impl StateMessage {
    /// Copies the payload, which would otherwise keep the connection's read buffer alive.
    pub(crate) fn copy_of(message: &ScannedMessage) -> Self {
        let moved_from = headers::get(&message.headers, FirstStored::HEADER).and_then(FirstStored::decode);
        Self { seq: message.seq, time: message.time, moved_from, payload: Bytes::copy_from_slice(&message.payload) }
    }
}

impl From<StoredMessage> for StateMessage {
    fn from(message: StoredMessage) -> Self {
        let moved_from = headers::get(&message.headers, FirstStored::HEADER).and_then(FirstStored::decode);
        Self { seq: message.seq, time: message.time, moved_from, payload: message.payload.into() }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StateStream {
    pub client: Client,
    stream: Stream,
    /// The configuration with which a deleted stream is recreated.
    wanted: StreamConfig,
}

impl StateStream {
    /// Creates the stream if it is missing, and adds the node's subjects if it does not capture them.
    pub async fn open(client: &Client, settings: &nats::State, node: PublicKey) -> Result<Self, StateError> {
        client.refresh_domain_server().await;
        let jetstream = &client.jetstream;
        let wanted = stream_config(settings, node);
        let stream = open_when_created(jetstream, &wanted).await?;
        let config = &stream.cached_info().config;
        let own_subject = StateSubject::Address(node).of(node);
        let mut filters = config.subjects.iter().filter_map(|subjects| Filter::parse(subjects).ok());
        if !filters.any(|filter| filter.matches(&own_subject)) {
            let mut config = config.clone();
            config.subjects.extend(wanted.subjects.iter().cloned());
            if let Err(error) = jetstream.update_stream(&config).await {
                return Err(diagnose(jetstream, &wanted.name, error.without_denial(), "UPDATE").await);
            }
        }
        Ok(Self { client: client.clone(), stream, wanted })
    }

    /// Recreates the stream if it was deleted.
    pub async fn ensure(&self) -> Result<(), StateError> {
        self.client.reconnect_if_denied();
        self.client.refresh_domain_server().await;
        let stream = match self.client.jetstream.get_stream(self.name()).await {
            Err(error) if error.is_missing() => {
                warn!(
                    code = "state_stream_recreated",
                    stream = self.name(),
                    "state stream not found; recreating it empty; its logs and checkpoints are lost; if you did not delete it, see docs/operations/disaster-recovery.md"
                );
                get_or_create(&self.client.jetstream, &self.wanted).await
            }
            stream => stream,
        };
        stream.map(drop).map_err(|error| self.failed(error))
    }

    pub fn name(&self) -> &str {
        self.stream.name()
    }

    /// The number of replicas when the stream was opened.
    pub fn replicas(&self) -> usize {
        self.stream.cached_info().config.num_replicas
    }

    /// Whether both have the same name and `Created` time.
    pub fn is_same(&self, other: &Self) -> bool {
        self.name() == other.name() && self.stream.cached_info().created == other.stream.cached_info().created
    }

    pub async fn check_available(&self) -> Result<(), StateError> {
        self.client.refresh_domain_server().await;
        self.stream.get_info().await.map(drop).map_err(|error| self.failed(error))
    }

    /// Waits until only the stream's current leader responds.
    pub async fn await_leader(&self) -> Result<(), StateError> {
        let wait = self.client.await_leader(self.client.reconnecting.requester(), self.name()).await;
        let wait = wait.map_err(|error| StateError::Request { stream: self.name().to_owned(), error })?;
        require_leader(wait).map_err(|error| self.failed(self.client.jetstream.explain(error)))
    }

    pub async fn last_message(&self, subject: &str) -> Result<Option<StateMessage>, StateError> {
        self.await_leader().await?;
        self.last_message_of_any_leader(subject).await
    }

    /// Like [`Self::last_message`] without waiting for a sole leader, so the result may be stale.
    pub async fn last_message_of_any_leader(&self, subject: &str) -> Result<Option<StateMessage>, StateError> {
        let message = self.stream.last_message(subject).await.map_err(|error| self.failed(error))?;
        Ok(message.map(StateMessage::from))
    }

    /// The first message under a filter, at or after sequence `from`.
    pub async fn next_message(&self, filter: &str, from: u64) -> Result<Option<StateMessage>, StateError> {
        self.await_leader().await?;
        let message = self.stream.next_message(filter, from).await.map_err(|error| self.failed(error))?;
        Ok(message.map(StateMessage::from))
    }

    /// Reads the messages under a filter, from sequence `from` to the stream's current end.
    pub async fn messages(&self, filter: &str, from: u64) -> Result<RangeReader, ReadError> {
        RangeReader::snapshot(&self.client, &self.stream, Range::new(filter, from..=u64::MAX, BinarySubjects::Fail))
            .await
    }

    /// Up to `limit` of the subjects under a filter that have messages.
    pub async fn subjects(&self, filter: &str, limit: usize) -> Result<Vec<String>, StateError> {
        let subjects = self.subject_counts(filter).await?.take(limit).map_ok(|(subject, _)| subject);
        subjects.try_collect().await.map_err(|error| self.failed(error))
    }

    /// Up to `limit` of the subjects under a filter that have several messages.
    pub async fn repeated_subjects(&self, filter: &str, limit: usize) -> Result<Vec<String>, StateError> {
        let repeated = self.subject_counts(filter).await?.try_filter(|(_, count)| std::future::ready(*count > 1));
        repeated.take(limit).map_ok(|(subject, _)| subject).try_collect().await.map_err(|error| self.failed(error))
    }

    pub async fn count(&self, subject: &str) -> Result<u64, StateError> {
        let first = self.subject_counts(subject).await?.try_next().await.map_err(|error| self.failed(error))?;
        Ok(first.map_or(0, |(_, count)| count))
    }

    async fn subject_counts(
        &self,
        filter: &str,
    ) -> Result<BoxStream<'static, Result<(String, u64), jetstream::Error>>, StateError> {
        if !subjects_fit(&self.client, self.stream.name(), filter).await? {
            let scanned = Box::pin(scan_subjects(&self.client, self.stream.name(), filter, usize::MAX)).await?;
            return Ok(futures_util::stream::iter(scanned).map(Ok).boxed());
        }
        let details = Box::pin(leader::details(&self.stream, Detail::Subjects(filter))).await;
        Ok(details.map_err(|error| self.failed(error))?.into_subjects())
    }

    /// Appends a message unconditionally.
    pub async fn put(&self, subject: String, payload: Bytes) -> Result<(), StateError> {
        match self.client.jetstream.append(subject, &[], payload, || {}).await {
            Ok(_) => Ok(()),
            Err(error) => Err(Box::pin(self.write_failed(error)).await),
        }
    }

    /// Appends a message unconditionally, then purges the subject's earlier ones.
    pub async fn replace(&self, subject: String, payload: Bytes) -> Result<(), StateError> {
        self.put(subject.clone(), payload).await?;
        if let Some(last) = self.last_message(&subject).await? {
            self.purge_before(&subject, last.seq).await?;
        }
        Ok(())
    }

    /// Appends a message if the subject's last one has the sequence `expected`, which is 0 for an empty subject.
    /// Returns the new sequence. Unless the server rejects the write, an error leaves its outcome unknown.
    ///
    /// Before it fails with [`StateError::Conflict`], it waits for the competing write, so that the caller's next read finds
    /// it. A deposed leader reports false conflicts, unless the caller has [awaited a sole leader](Self::await_leader).
    ///
    /// `on_sent` runs before the acknowledgement is awaited, for a fail point.
    pub async fn compare_and_set(
        &self,
        subject: &str,
        expected: u64,
        header: Option<(&str, &str)>,
        payload: Bytes,
        on_sent: impl Fn() + Sync,
    ) -> Result<u64, StateError> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let expected = expected.to_string();
        let condition = ("Nats-Expected-Last-Subject-Sequence", expected.as_str());
        let headers: &[_] = match header {
            Some(header) => &[header, condition],
            None => &[condition],
        };
        loop {
            match self.client.jetstream.append(subject.to_owned(), headers, payload.clone(), &on_sent).await {
                Err(error) if error.fault() == WRITE_IN_FLIGHT && Instant::now() < deadline => {}
                Err(error) if error.fault().is_wrong_last_sequence() => return Err(self.conflict()),
                Err(error) => return Err(Box::pin(self.write_failed(error)).await),
                Ok(seq) => return Ok(seq),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub async fn purge(&self, subject: &str) -> Result<(), StateError> {
        self.stream.purge(subject, None).await.map_err(|error| self.failed(error))
    }

    /// Removes a subject's messages before sequence `keep_from`.
    pub async fn purge_before(&self, subject: &str, keep_from: u64) -> Result<(), StateError> {
        self.stream.purge(subject, Some(keep_from)).await.map_err(|error| self.failed(error))
    }

    pub fn conflict(&self) -> StateError {
        StateError::Conflict { stream: self.name().to_owned() }
    }

    pub fn corrupt(&self, seq: u64, reason: impl Display) -> StateError {
        StateError::Corrupt { stream: self.name().to_owned(), seq, reason: reason.to_string() }
    }

    /// The error for a message that is corrupt, or in another version's format.
    pub fn undecodable(&self, seq: u64, error: DecodeError) -> StateError {
        match error {
            format @ DecodeError::Version { .. } => StateError::Format { stream: self.name().to_owned(), seq, format },
            error => self.corrupt(seq, error),
        }
    }

    pub fn unencodable(&self, error: serde_json::Error) -> StateError {
        self.failed(error.into())
    }

    /// Once its disk has failed a write, NATS responds to no append until it restarts. Only a purge returns the cause.
    async fn write_failed(&self, error: jetstream::Error) -> StateError {
        if error.fault() == ServerFault::NoResponse
            && let Ok(Err(cause)) = timeout(PROBE_TIMEOUT, self.stream.purge(UNUSED_SUBJECT, None)).await
            && cause.fault() == ServerFault::Full(Limit::Storage)
        {
            return self.failed(cause);
        }
        self.failed(error)
    }

    fn failed(&self, source: jetstream::Error) -> StateError {
        StateError::Nats { stream: self.name().to_owned(), source }
    }
}

fn stream_config(settings: &nats::State, node: PublicKey) -> StreamConfig {
    StreamConfig {
        name: settings.stream.clone(),
        description: Some("rhio: signed operations and cursors. Deleting it makes rhio start over.".to_owned()),
        subjects: vec![StatePattern::Everything.of(node)],
        num_replicas: usize::from(settings.replicas),
        storage: storage_type(settings.storage),
        allow_direct: true,
        max_bytes: settings.max_bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1),
        // A full stream must not drop its oldest messages: pruning has kept them because they are still needed.
        discard: DiscardPolicy::New,
        ..StreamConfig::default()
    }
}

/// The stream with its current configuration. While another process creates it, a cluster briefly reports it as missing.
async fn open_when_created(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let deadline = Instant::now() + CREATION_TIMEOUT;
    loop {
        let opening = async {
            let mut stream = try_open(jetstream, wanted).await?;
            stream.refresh().await.map_err(|error| failed(&wanted.name, error.without_denial()))?;
            Ok(stream)
        };
        match opening.await {
            Err(StateError::Nats { source, .. }) if source.is_missing() && Instant::now() < deadline => {
                sleep(CREATION_POLL_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn try_open(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let error = match get_or_create(jetstream, wanted).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error.without_denial(),
    };
    if error.fault() == ServerFault::NoResponse {
        return Err(diagnose(jetstream, &wanted.name, error, "CREATE").await);
    }
    // Another node that is starting may just have created it with its own subjects.
    jetstream.get_stream(&wanted.name).await.map_err(|_| failed(&wanted.name, error))
}

async fn get_or_create(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, Error> {
    let on_limit = |max_bytes| {
        info!(
            code = "state_stream_size_limited",
            stream = wanted.name,
            max_bytes,
            "created the state stream with a size limit because the account requires max_bytes"
        );
    };
    jetstream.ensure_stream(wanted, None, on_limit).await
}

/// A denied request only times out, so the client blames a timeout on the connection's latest denial, which may be that
/// of another request. Callers undo that guess with `without_denial`. After a timeout, this then tests the permissions
/// for `STREAM.INFO` and `STREAM.<verb>`, and reports the one that is missing.
async fn diagnose(jetstream: &JetStream, name: &str, error: Error, verb: &str) -> StateError {
    if error.fault() == ServerFault::NoResponse {
        let requests = ["INFO", verb].map(|verb| format!("STREAM.{verb}.{name}"));
        if let Some(error) = jetstream.find_denial(&requests).await {
            return StateError::Request { stream: name.to_owned(), error };
        }
    }
    failed(name, error)
}

fn failed(name: &str, source: Error) -> StateError {
    StateError::Nats { stream: name.to_owned(), source }
}
