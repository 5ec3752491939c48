//! A destination stream as it was when a sink, the connection that writes to it, opened it: its identity, configuration
//! and the user's publish permissions. Nothing here changes afterwards, so every part of a sink can borrow it.

use std::borrow::Cow;
use std::time::Duration;

use rhio_core::headers::{Condition, Stamp, TtlPolicy};
use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::subject::Filter;

use super::acks::StreamId;
use super::burst::fault;
use super::error::SinkError;
use crate::client::Client;
use crate::connection::protocol::info::ServerInfo;
use crate::connection::raw::Denied;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::fault::ServerFault;
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::subjects::transform_destination;
use crate::jetstream::types::{DiscardPolicy, RetentionPolicy, StreamConfig, StreamInfo};
use crate::jetstream::wire::{GetRequest, ResponseError, StoredMessage};
use crate::jetstream::{self, ErrorKind, Stream};
use crate::leader;
use crate::read::ReadError;
use crate::read::single::get_lossy;
pub(super) use permissions::PublishPermissions;

mod permissions;

/// Upper bound on the bytes that a [`Condition`] (an expected sequence, or a message id) adds to a header block.
pub(super) const MAX_CONDITION_LEN: usize = 60;
/// Timeout of the request for the stream's domain.
const DOMAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Destination {
    pub client: Client,
    pub stream: Stream,
    pub id: StreamId,
    pub author: PublicKey,
    pub capabilities: StreamCapabilities,
    pub subjects: Vec<Filter>,
    /// The stream's `max_msg_size`, which counts headers and payload.
    pub max_message_size: Option<usize>,
    pub permissions: PublishPermissions,
    /// The API prefix of the stream's domain, if the connected server is in another domain.
    remote_prefix: Option<String>,
}

impl Destination {
    /// Gets the stream's info from its leader, and checks that records under `filter` can be written to it.
    pub async fn open(
        client: &Client,
        exchange: &mut Exchange,
        name: &str,
        filter: &Filter,
        author: PublicKey,
    ) -> Result<Self, SinkError> {
        // If the stream is in another domain, this updates the server id by which a restart there is detected.
        client.refresh_domain_server().await;
        let mut stream =
            client.jetstream.get_stream(name).await.map_err(|error| SinkError::from_lookup(name, error))?;
        let confirmed = Box::pin(leader::confirm(&mut stream)).await;
        confirmed.map_err(|source| SinkError::Nats { stream: name.to_owned(), source })?;
        let info = stream.cached_info();
        let subjects: Vec<Filter> = captured_subjects(&info.config).collect();
        check_writable(name, &info.config, &subjects, filter)?;

        let remote_prefix = client.is_remote_domain().then(|| client.jetstream.api().subject(""));
        // A prefixed subject is outside the filter.
        let everything = remote_prefix.as_ref().and_then(|_| Filter::parse(">").ok());
        let permissions = PublishPermissions::request(client, everything.as_ref().unwrap_or(filter)).await;
        let id = StreamId { name: name.to_owned(), domain: ack_domain(client, exchange, name).await? };
        Ok(Self {
            client: client.clone(),
            id,
            author,
            capabilities: capabilities(client, info),
            subjects,
            max_message_size: usize::try_from(info.config.max_message_size).ok().filter(|max| *max > 0),
            permissions,
            remote_prefix,
            stream,
        })
    }

    pub fn name(&self) -> &str {
        &self.id.name
    }

    pub fn info_at_open(&self) -> &StreamInfo {
        self.stream.cached_info()
    }

    pub fn config(&self) -> &StreamConfig {
        &self.info_at_open().config
    }

    /// The name of the stream's leader, if that is another server of the `connected` one's cluster. `None` too for a stream
    /// that forgets writes, where each lost connection may repeat a message.
    pub fn better_server(&self, connected: &ServerInfo) -> Option<&str> {
        let cluster = self.info_at_open().cluster.as_ref().filter(|_| !self.capabilities.forgets_writes())?;
        cluster.leader.as_deref().filter(|leader| cluster.name == connected.cluster && *leader != connected.server_name)
    }

    pub fn is_work_queue(&self) -> bool {
        self.config().retention == RetentionPolicy::WorkQueue
    }

    pub fn captures(&self, subject: &[u8]) -> bool {
        self.subjects.iter().any(|filter| filter.matches(subject))
    }

    /// The subject to publish a record to. NATS keeps `$KV.>` and `$OBJ.>` off leaf node connections. With a domain's API
    /// prefix they cross them, and that domain strips the prefix.
    pub fn publish_subject<'a>(&self, subject: &'a [u8]) -> Cow<'a, [u8]> {
        match &self.remote_prefix {
            Some(prefix) if subject.starts_with(b"$KV.") || subject.starts_with(b"$OBJ.") => {
                [prefix.as_bytes(), subject].concat().into()
            }
            _ => subject.into(),
        }
    }

    /// The permissions violation that publishing a record with this subject would cause.
    pub fn violation(&self, subject: &[u8]) -> Option<Denied> {
        self.permissions.violation(&self.publish_subject(subject))
    }

    /// Checks that the stream captures a subject, and that the user may publish to it.
    pub fn check_subject(&self, subject: &[u8]) -> Result<(), SinkError> {
        if !self.captures(subject) {
            let subjects = self.subjects.iter().map(Filter::as_str).collect::<Vec<_>>().join(", ");
            return Err(self.not_captured(subject, subjects));
        }
        self.violation(subject).map_or(Ok(()), |denied| Err(SinkError::Denied(denied)))
    }

    /// Appends a record's headers, with those that rhio adds, to `block`.
    pub fn put_headers(&self, block: &mut Vec<u8>, stamp: &Stamp, record: &Outgoing, condition: Option<Condition<'_>>) {
        stamp.put(block, &record.parts.headers, record.index, record.position, self.ttl_policy(), condition);
    }

    /// The length of that header block. Allocates.
    pub fn headers_len(&self, stamp: &Stamp, record: &Outgoing, condition: Option<Condition<'_>>) -> usize {
        let mut block = Vec::new();
        self.put_headers(&mut block, stamp, record, condition);
        block.len()
    }

    /// Which records keep their per-message TTL. In a stream with history only values do, and tombstones do not: the
    /// deleted value would reappear when its tombstone expired.
    fn ttl_policy(&self) -> TtlPolicy {
        match (self.config().allow_message_ttl, self.config().max_messages_per_subject) {
            (false, _) => TtlPolicy::None,
            (true, 1) => TtlPolicy::OfAll,
            (true, _) => TtlPolicy::OfValues,
        }
    }

    /// Requests the stream's info from its leader.
    pub async fn current_info(&self) -> Result<StreamInfo, SinkError> {
        Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))
    }

    /// Reads a stored message. A subject that is not UTF-8 does not fail the read, but is an `Err` in the message.
    pub async fn message(&self, seq: LocalSeq) -> Result<Option<StoredMessage>, ReadError> {
        get_lossy(&self.client, self.name(), GetRequest { seq: seq.0, filter: None }).await
    }

    pub fn failed(&self, source: jetstream::Error) -> SinkError {
        SinkError::Nats { stream: self.id.name.clone(), source }
    }

    pub fn rejected(&self, rejection: ResponseError) -> SinkError {
        let reason = match rejection {
            ResponseError::NoResponders => "no responders (no stream captures the subject)".to_owned(),
            _ => rejection.to_string(),
        };
        self.refused(fault(&rejection), reason)
    }

    pub fn refused(&self, fault: ServerFault, reason: String) -> SinkError {
        SinkError::Rejected { stream: self.id.name.clone(), fault, reason }
    }

    pub fn mapped(&self, subject: &[u8], other: String) -> SinkError {
        let subject = String::from_utf8_lossy(subject).into_owned();
        SinkError::Mapped { stream: self.id.name.clone(), subject, other }
    }

    pub fn not_captured(&self, subject: &[u8], subjects: String) -> SinkError {
        let subject = String::from_utf8_lossy(subject).into_owned();
        SinkError::NotCaptured { stream: self.id.name.clone(), subject, subjects }
    }
}

pub(super) fn captured_subjects(config: &StreamConfig) -> impl Iterator<Item = Filter> {
    config.subjects.iter().filter_map(|subject| Filter::parse(subject).ok())
}

/// Checks that the stream accepts writes, and stores some subjects under `filter` without transforming them.
fn check_writable(name: &str, config: &StreamConfig, captured: &[Filter], filter: &Filter) -> Result<(), SinkError> {
    let stream = name.to_owned();
    if !captured.iter().any(|subjects| subjects.overlaps(filter)) {
        let subjects = config.subjects.join(", ");
        return Err(SinkError::NotCaptured { stream, subject: filter.to_string(), subjects });
    }
    if let Some(destination) = transform_destination(config, filter) {
        return Err(SinkError::Transformed { stream, filter: filter.clone(), destination: destination.to_owned() });
    }
    let reason = if config.sealed {
        "the stream is sealed"
    } else if config.mirror.is_some() {
        "the stream is a mirror"
    } else if config.allow_message_counter {
        "the stream is a counter (allow_msg_counter)"
    } else {
        return Ok(());
    };
    Err(SinkError::Rejected { stream, fault: ServerFault::ReadOnly, reason: reason.to_owned() })
}

fn capabilities(client: &Client, info: &StreamInfo) -> StreamCapabilities {
    let config = &info.config;
    let cluster = info.cluster.as_ref().and_then(|cluster| cluster.name.as_deref());
    StreamCapabilities {
        acks: !config.no_ack,
        deletes: !config.deny_delete,
        is_queue: config.retention != RetentionPolicy::Limits,
        is_short_lived: config.max_messages_per_subject > 0 || StreamFacts::from(info).has_short_retention(),
        // In a cluster or behind a leaf node, one message may be dropped silently while the next is stored. Even a
        // stream with one replica can be scaled or moved at any time.
        may_drop: cluster.is_some_and(|name| !name.is_empty()) || client.is_remote_domain(),
        may_reject: config.discard != DiscardPolicy::Old || config.max_message_size > 0,
    }
}

/// The JetStream domain that a stream names in its acks. With `default_js_domain`, it can differ from the server's.
async fn ack_domain(client: &Client, exchange: &mut Exchange, stream: &str) -> Result<String, AskError> {
    if let Some(domain) = &client.pool.servers.domain {
        return Ok(domain.clone());
    }
    let info = client.jetstream.over(exchange, DOMAIN_TIMEOUT).stream_info(stream).await;
    match info.map_err(jetstream::Error::into_kind) {
        Ok(info) => Ok(info.domain),
        Err(ErrorKind::Transport(error)) => Err(error),
        Err(_) => Ok(exchange.writer.info().domain.clone().unwrap_or_default()),
    }
}
