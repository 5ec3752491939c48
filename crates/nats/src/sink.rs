//! The streams that are written to.
//!
//! A sink has a connection of its own that never reconnects. The library would send what waits in its queue over the
//! next connection while what was on the wire is lost, and a message would overtake another. So a lost connection ends
//! the sink; the next one looks at what the stream really holds before it writes.

use std::borrow::Cow;
use std::time::Duration;

use async_nats::jetstream::stream::{DiscardPolicy, Info, RetentionPolicy, Stream};
use rhio_core::id::{LocalSeq, OpHash, PublicKey};
use rhio_core::log::record::MAX_HEADERS_LEN;
use rhio_core::messages::headers::{Condition, Stamp};
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_core::messages::subscriber::write_strategy::StreamCapabilities;
use rhio_core::subject::Filter;
use thiserror::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::connect::ConnectError;
use super::fault::{Complaint, Limit, ServerFault};
use super::leader;
use super::raw::connect::Needs;
use super::raw::connection::{Denied, Lost, WriteError};
use super::raw::encode::Publish;
use super::raw::exchange::{AskError, Exchange};
use super::raw::js::{Api, GetRequest, batch};
use super::reader::ReadError;
use super::reader::single::glance;
use super::state::{is_missing, keeper};
use super::subjects::changes;
use super::survey::StreamFacts;

mod acks;
mod admission;
mod burst;
mod end;
mod fencing;
mod history;
mod last;
mod lines;
mod loops;
mod mqtt;
mod presence;
mod probe;
mod proof;
mod purge;
mod remover;
mod replies;
mod rights;
mod tally;

pub use crate::leader::gate::LeaderWait;
use acks::{Acks, Destination, StreamId};
use burst::{BATCH_MARK, Burst};
pub use end::Filling;
pub use last::can_be_asked_for;
use lines::Lines;
use loops::Guard;
pub use loops::Overlap;
pub use presence::Renamed;
use proof::Proof;
pub use remover::Remover;
use rights::Rights;
pub use tally::{Tally, Verdict};

/// Bytes of the header with a condition, at most.
const MAX_CONDITION: usize = 60;
/// How long all servers of the list together may take to answer.
const OPEN: Duration = Duration::from_secs(20);

/// What went wrong with a local stream.
#[derive(Debug, Error)]
pub enum SinkError {
    /// No connection.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// There is no such stream.
    #[error("destination stream '{0}' does not exist; create it (rhio retries automatically)")]
    Missing(String),
    /// The stream does not take a subject.
    #[error(
        "destination stream '{stream}' does not capture '{subject}' (its subjects: {subjects}); add the subject to \
         the stream"
    )]
    NotCaptured {
        /// The stream.
        stream: String,
        /// The record's subject, or the subscription's.
        subject: String,
        /// What it captures.
        subjects: String,
    },
    /// The stream changes the subscription's subjects.
    #[error(
        "destination stream '{stream}' rewrites '{filter}' to '{destination}' (subject_transform), so rhio cannot \
         identify replicated messages after a restart; remove the transform or use another stream"
    )]
    Changes {
        /// The stream.
        stream: String,
        /// The subscription's subjects.
        filter: Filter,
        /// What it makes of them.
        destination: String,
    },
    /// The account changes subjects before the stream sees them.
    #[error(
        "the account's subject mappings rewrite '{subject}' to {other}, so rhio cannot identify replicated messages \
         in destination stream '{stream}' after a restart; remove the mapping"
    )]
    Mapped {
        /// The stream.
        stream: String,
        /// The subject of a record.
        subject: String,
        /// What became of it: another subject, or one of another stream.
        other: String,
    },
    /// The stream is the one that the records come from.
    #[error("destination stream '{0}' is the author's source stream itself, so it would be no second copy")]
    IsSource(String),
    /// A second stream captures the records that must not get them.
    #[error(transparent)]
    Overlap(Box<Overlap>),
    /// The server refused a message.
    #[error("cannot write to destination stream '{stream}': {reason}")]
    Refused {
        /// The stream.
        stream: String,
        /// What that is.
        fault: ServerFault,
        /// The server's words.
        reason: String,
    },
    /// The message is too large for the local server.
    #[error("message of {len} bytes exceeds the destination NATS server's limit of {max} bytes; raise max_payload")]
    TooLarge {
        /// With the headers that rhio adds.
        len: usize,
        /// The server's limit.
        max: usize,
    },
    /// The subject is too long for the local server.
    #[error(
        "subject too long: the destination NATS server rejects its control line of {0} bytes; raise max_control_line"
    )]
    TooLong(usize),
    /// The user may not do this.
    #[error("NATS permission denied: {}; grant this permission to rhio's NATS user", .0.text)]
    Denied(Denied),
    /// The record can't be said to the server.
    #[error("cannot publish to the destination NATS server: {0}")]
    Unsayable(WriteError),
    /// The connection is gone.
    #[error("lost the connection to the destination NATS server: {0}")]
    Lost(#[from] Lost),
    /// Another connection writes the same log.
    #[error(
        "another rhio connection with this private key is writing the same messages to destination stream '{0}'; \
         waiting for NATS to close it; run only one rhio per private key"
    )]
    Occupied(String),
    /// The same with high availability, where it is a previous leader's.
    #[error(
        "waiting for NATS to close an earlier connection, probably a previous leader's, that could still write to destination stream '{0}'"
    )]
    NotEvicted(String),
    /// NATS did not answer as it should.
    #[error("request to destination stream '{stream}' failed: {source}")]
    Nats {
        /// The stream.
        stream: String,
        /// The library's error.
        source: async_nats::Error,
    },
    /// Reading a range of it failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// What a stream is like now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Look {
    /// The first sequence number that it holds.
    pub first: LocalSeq,
    /// The last sequence number that it has given.
    pub last: LocalSeq,
    /// How many messages it holds.
    pub messages: u64,
    /// How many messages it holds, where newer ones of a subject replace older ones: the first may stay for ever then.
    pub newest: Option<u64>,
    /// Its settings and its `Created` time are as they were when it was opened.
    pub alike: bool,
}

/// Whether the local stream still has a record where a commit says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It has, or the message was removed since.
    Held,
    /// The stream ends before, or has another message there.
    Lost,
}

impl From<AskError> for SinkError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Connect(error) => Self::Connect(error),
            AskError::Lost(lost) => Self::Lost(lost),
            AskError::Denied(denied) => Self::Denied(denied),
            AskError::Write(error) => Self::Unsayable(error),
            error @ AskError::TimedOut(_) => Self::Read(error.into()),
        }
    }
}

impl From<WriteError> for SinkError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Lost(lost) => Self::Lost(lost),
            WriteError::TooLarge { len, max } => {
                Self::TooLarge { len, max: usize::try_from(max).unwrap_or(usize::MAX) }
            }
            error @ WriteError::Encode(_) => Self::Unsayable(error),
        }
    }
}

fn capabilities(client: &Client, info: &Info) -> StreamCapabilities {
    let (config, cluster) = (&info.config, info.cluster.as_ref().and_then(|cluster| cluster.name.as_deref()));
    StreamCapabilities {
        acks: !config.no_ack,
        deletes: !config.deny_delete,
        is_queue: config.retention != RetentionPolicy::Limits,
        is_short_lived: config.max_messages_per_subject > 0 || StreamFacts::from(info).has_short_retention(),
        // Even a stream with one replica can be scaled or moved at any time.
        may_drop: cluster.is_some_and(|name| !name.is_empty()) || client.is_far(),
        may_reject: config.discard != DiscardPolicy::Old || config.max_message_size > 0,
    }
}

/// Where the replies to a record go.
#[derive(Clone, Copy)]
enum ReplyTo<'a> {
    Nowhere,
    Mark(u64),
    Batch(&'a [u8]),
}

/// A connection that writes to one stream.
pub struct Sink {
    client: Client,
    stream: Stream,
    name: String,
    created: u64,
    capabilities: StreamCapabilities,
    subjects: Vec<Filter>,
    /// Bytes of headers and payload that a message may have, where the stream has a limit of its own.
    max_message: Option<usize>,
    exchange: Exchange,
    /// When a running eviction should have closed the previous leader's connections.
    evicted_by: Option<Instant>,
    /// The subject that this connection has claimed.
    claim: Option<String>,
    rights: Rights,
    proof: Proof,
    lines: Lines,
    acks: Acks,
    burst: Burst,
    guard: Guard,
    /// The API prefix of the stream's domain, where that is not the domain of the server that the connection leads to.
    far: Option<String>,
    author: PublicKey,
    /// The block of headers of the record that is being written.
    block: Vec<u8>,
}

impl Sink {
    /// Connects, and opens the stream that must capture `filter`.
    ///
    /// # Errors
    /// When there is no connection, no such stream, or it captures nothing under the filter.
    pub async fn open(client: &Client, name: &str, filter: &Filter, author: PublicKey) -> Result<Self, SinkError> {
        let settings = client.pool.settings();
        let purpose = format!("writes {name}");
        let opening = Exchange::open_with(settings, &purpose, Needs { room: client.pool.room(), small_buffers: true });
        let mut exchange = match tokio::time::timeout(OPEN, opening).await {
            Ok(exchange) => exchange?,
            Err(_) => return Err(AskError::TimedOut(OPEN).into()),
        };
        client.look_home().await;
        let mut stream = client.jetstream().get_stream(name).await.map_err(|error| {
            if is_missing(&error) {
                SinkError::Missing(name.to_owned())
            } else {
                SinkError::Nats { stream: name.to_owned(), source: client.explained(error) }
            }
        })?;
        let confirmed = Box::pin(leader::confirm(&mut stream)).await;
        confirmed.map_err(|error| SinkError::Nats { stream: name.to_owned(), source: client.explained(error) })?;
        let info = stream.cached_info();
        let subjects: Vec<Filter> = info.config.subjects.iter().filter_map(|s| Filter::parse(s).ok()).collect();
        if !subjects.iter().any(|s| s.overlaps(filter)) {
            return Err(SinkError::NotCaptured {
                stream: name.to_owned(),
                subject: filter.to_string(),
                subjects: info.config.subjects.join(", "),
            });
        }
        if let Some(destination) = changes(&info.config, filter) {
            let (stream, filter, destination) = (name.to_owned(), filter.clone(), destination.to_owned());
            return Err(SinkError::Changes { stream, filter, destination });
        }
        let reasons = [
            (info.config.sealed, "the stream is sealed"),
            (info.config.mirror.is_some(), "the stream is a mirror"),
            (info.config.allow_message_counter, "the stream is a counter (allow_msg_counter)"),
        ];
        if let Some((_, reason)) = reasons.into_iter().find(|(applies, _)| *applies) {
            let (stream, reason) = (name.to_owned(), reason.to_owned());
            return Err(SinkError::Refused { stream, fault: ServerFault::ReadOnly, reason });
        }
        let created = u64::try_from(info.created.unix_timestamp_nanos()).unwrap_or_default();
        let max_message = usize::try_from(info.config.max_message_size).ok().filter(|max| *max > 0);
        let far = client.is_far().then(|| Api::new(settings).subject(""));
        // With the prefix a subject may be outside the filter.
        let everything = far.as_ref().and_then(|_| Filter::parse(">").ok());
        let rights = Rights::ask(client, everything.as_ref().unwrap_or(filter)).await;
        let id = StreamId { name: name.to_owned(), domain: replies::domain_of(&mut exchange, client, name).await? };
        let capabilities = capabilities(client, info);
        let destination = Destination { may_drop: capabilities.may_drop, is_replicated: probe::is_replicated(info) };
        // A stream that never answers does not say what it has made of a record.
        let proof = if info.config.no_ack { Proof::Done } else { Proof::None };
        let allows_batches = info.config.allow_batch_publish && capabilities.acks;
        if allows_batches {
            exchange.expect_answer(&batch::replies(exchange.inbox()), BATCH_MARK).await?;
        }
        let (client, name) = (client.clone(), name.to_owned());
        Ok(Self {
            client,
            stream,
            name,
            created,
            capabilities,
            subjects,
            max_message,
            exchange,
            evicted_by: None,
            claim: None,
            rights,
            proof,
            lines: Lines::default(),
            acks: Acks::new(id, destination),
            burst: Burst::new(allows_batches),
            guard: Guard::default(),
            far,
            author,
            block: Vec::new(),
        })
    }

    /// Looks at the stream. The sink can be used meanwhile.
    pub fn look(&self) -> impl Future<Output = Result<Look, SinkError>> + Send + 'static {
        let (stream, client) = (self.stream.clone(), self.client.clone());
        async move {
            let now = client.polls.info(&stream).await.map_err(|error| {
                let (stream, source) = (stream.cached_info().config.name.clone(), client.explained(error));
                match ServerFault::of(&source) {
                    ServerFault::Missing => SinkError::Missing(stream),
                    _ => SinkError::Nats { stream, source },
                }
            })?;
            let alike = stream.cached_info().config == now.config && stream.cached_info().created == now.created;
            let newest = (now.config.max_messages_per_subject > 0).then_some(now.state.messages);
            let (first, last) = (LocalSeq(now.state.first_sequence), LocalSeq(now.state.last_sequence));
            Ok(Look { first, last, messages: now.state.messages, newest, alike })
        }
    }

    /// Whether the stream still has every message that it ever had.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn is_whole(&self) -> Result<bool, SinkError> {
        let state = Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))?.state;
        Ok(state.messages == state.last_sequence)
    }

    /// When the stream was created, in nanoseconds since the Unix epoch.
    pub fn created(&self) -> u64 {
        self.created
    }

    /// The last number that the stream had given when it was opened.
    pub fn end_when_opened(&self) -> LocalSeq {
        LocalSeq(self.stream.cached_info().state.last_sequence)
    }

    /// The stream as it was when it was opened.
    pub fn info(&self) -> StreamFacts {
        self.stream.cached_info().into()
    }

    /// Who vouches for what the stream has acknowledged: the server that keeps it, which is another one after every restart,
    /// or the stream's replicas together.
    pub fn keeper(&self) -> String {
        let near = || self.exchange.writer.info().server_id.clone();
        keeper(&self.stream, || if self.client.is_far() { self.client.server_id() } else { near() })
    }

    /// Cancelled when the connection is gone.
    pub fn lost(&self) -> &CancellationToken {
        self.exchange.writer.lost()
    }

    fn failed(&self, source: impl Into<async_nats::Error>) -> SinkError {
        SinkError::Nats { stream: self.name.clone(), source: self.client.explained(source) }
    }

    /// What the headers of an operation's records have in common.
    pub fn stamp(&self, life: &str, operation: OpHash) -> Stamp {
        Stamp::new(self.author, life, operation)
    }

    /// Whether NATS takes a record's headers together with those that rhio adds.
    pub fn has_room_for_headers(&self, stamp: &Stamp, record: &Outgoing, is_conditional: bool) -> bool {
        let (headers, condition) = (&record.parts.headers, if is_conditional { MAX_CONDITION } else { 0 });
        if headers.len() <= MAX_HEADERS_LEN / 4 {
            return true;
        }
        let mut block = Vec::new();
        stamp.put(&mut block, headers, record.index, record.position, self.lifetimes());
        block.len() + condition <= MAX_HEADERS_LEN
    }

    /// The most bytes that a message may have with its headers, as the stream and its server say.
    pub fn largest(&self) -> usize {
        let server = usize::try_from(self.exchange.writer.info().max_payload).ok().filter(|max| *max > 0);
        server.into_iter().chain(self.max_message).min().unwrap_or(usize::MAX)
    }

    /// How many bytes a record has together with the headers that rhio adds, if that is more than `largest`.
    pub fn excess(&self, stamp: &Stamp, record: &Outgoing, is_conditional: bool, largest: usize) -> Option<usize> {
        let (headers, payload) = (&record.parts.headers, record.parts.payload.len());
        // With what rhio adds, and puts before names, no block is three times as large.
        if 3 * headers.len() + 320 + payload <= largest {
            return None;
        }
        let mut block = Vec::new();
        stamp.put(&mut block, headers, record.index, record.position, self.lifetimes());
        let condition = if is_conditional { MAX_CONDITION } else { 0 };
        Some(block.len() + condition + payload).filter(|len| *len > largest)
    }

    /// Sends a record. With a `mark`, which has to be unique among those under way, its answer comes from
    /// [`Sink::told`]; without one there is no answer.
    ///
    /// # Errors
    /// When the stream would not take it, or the connection is gone. It was not sent then, and the server has read what was
    /// sent before: it is there when the next attempt looks.
    pub async fn publish(&mut self, stamp: &Stamp, record: &Outgoing, mark: Option<u64>) -> Result<(), SinkError> {
        self.publish_behind(stamp, record, mark, None).await
    }

    /// The same for a record that is refused ([`ServerFault::is_outdated`]) unless the last message under its subject has the
    /// number `last`; 0 for none.
    ///
    /// # Errors
    /// See [`Sink::publish`].
    pub async fn publish_behind(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        mark: Option<u64>,
        last: Option<LocalSeq>,
    ) -> Result<(), SinkError> {
        let reply = mark.map_or(ReplyTo::Nowhere, ReplyTo::Mark);
        self.send(stamp, record, reply, last.map(Condition::LastOfSubject)).await
    }

    async fn send(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        reply: ReplyTo<'_>,
        condition: Option<Condition<'_>>,
    ) -> Result<(), SinkError> {
        let sent = self.try_send(stamp, record, reply, condition).await;
        if matches!(&sent, Err(error) if !matches!(error, SinkError::Lost(_))) {
            // Should that fail, the next attempt sends it again.
            let _ = self.exchange.writer.round_trip().await;
        }
        sent
    }

    /// Checks that the stream captures a subject, and that the user may publish to it.
    fn check_subject(&self, subject: &[u8]) -> Result<(), SinkError> {
        if !self.subjects.iter().any(|filter| filter.matches(subject)) {
            let subjects = self.subjects.iter().map(Filter::as_str).collect::<Vec<_>>().join(", ");
            let (stream, subject) = (self.name.clone(), String::from_utf8_lossy(subject).into_owned());
            return Err(SinkError::NotCaptured { stream, subject, subjects });
        }
        self.rights.forbid(&self.wire(subject)).map_or(Ok(()), |denied| Err(SinkError::Denied(denied)))
    }

    async fn try_send(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        reply: ReplyTo<'_>,
        condition: Option<Condition<'_>>,
    ) -> Result<(), SinkError> {
        let subject = &record.parts.subject;
        self.check_subject(subject)?;
        let wire = self.wire(subject);
        if self.guard.is_pending() {
            Box::pin(self.check_acks()).await?;
        }
        let lifetimes = self.lifetimes();
        self.block.clear();
        stamp.put_if(&mut self.block, &record.parts.headers, record.index, record.position, lifetimes, condition);
        let len = self.block.len() + record.parts.payload.len();
        if let Some(max) = self.max_message.filter(|max| len > *max) {
            // The server would say so too, and take what is sent behind it.
            let reason =
                format!("message of {len} bytes, including headers, exceeds the stream's max_msg_size ({max})");
            let fault = ServerFault::Full(Limit::MessageSize);
            return Err(SinkError::Refused { stream: self.name.clone(), fault, reason });
        }
        if let Some(len) = self.long_line(stamp, record) {
            return Err(SinkError::TooLong(len));
        }
        let (mark, reply) = match reply {
            ReplyTo::Nowhere => (None, None),
            ReplyTo::Mark(mark) => (Some(mark), Some(Cow::Owned(self.reply(subject, mark).await?.into_bytes()))),
            ReplyTo::Batch(reply) => (None, Some(Cow::Borrowed(reply))),
        };
        let reply = reply.as_deref();
        let message = Publish { subject: &wire, reply, headers: &[&self.block], payload: &record.parts.payload };
        mark.into_iter().for_each(|mark| self.proof.send(mark, subject));
        let sent = self.exchange.writer.publish(&message).await;
        if let Err(WriteError::TooLarge { len, .. }) = &sent {
            // The next connection leads to another server, if one takes it.
            self.client.pool.refused(*len);
        }
        sent?;
        if let Some(mark) = mark {
            self.guard.send(record);
            if self.capabilities.acks {
                self.acks.expect(mark);
            }
        }
        Ok(())
    }

    /// The subject to publish a record to. NATS keeps `$KV.>` and `$OBJ.>` off leaf node connections; behind a domain's API
    /// prefix they cross them, and that domain strips the prefix.
    fn wire<'a>(&self, subject: &'a [u8]) -> Cow<'a, [u8]> {
        match &self.far {
            Some(prefix) if subject.starts_with(b"$KV.") || subject.starts_with(b"$OBJ.") => {
                [prefix.as_bytes(), subject].concat().into()
            }
            _ => subject.into(),
        }
    }

    /// The last sequence number that the stream gave.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn last(&self) -> Result<LocalSeq, SinkError> {
        let info = Box::pin(leader::info(&self.stream)).await.map_err(|e| self.failed(e))?;
        Ok(LocalSeq(info.state.last_sequence))
    }

    /// The first sequence number that is still there.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn first(&self) -> Result<LocalSeq, SinkError> {
        let info = Box::pin(leader::info(&self.stream)).await.map_err(|e| self.failed(e))?;
        Ok(LocalSeq(info.state.first_sequence))
    }

    /// Removes a message that is out of place.
    ///
    /// # Errors
    /// When NATS does not answer, or the stream denies deletes.
    pub async fn delete(&self, local: LocalSeq) -> Result<(), SinkError> {
        self.client.polls.count_delete(&self.name);
        match self.remover().delete(local).await {
            Ok(()) => Ok(()),
            // It is gone already.
            Err(_) if self.is_gone(local).await => Ok(()),
            // `Denied` would mean a denied write, which the next session answers by leaving messages out of order.
            Err(SinkError::Denied(denied)) => Err(self.failed(Complaint::Denied(denied.text))),
            Err(error) => Err(error),
        }
    }

    async fn is_gone(&self, local: LocalSeq) -> bool {
        let read = glance(&self.client, &self.name, GetRequest { seq: local.0, filter: None }).await;
        matches!(read, Ok(None))
    }

    /// What the stream guarantees, by its configuration when it was opened.
    pub fn capabilities(&self) -> StreamCapabilities {
        self.capabilities
    }

    /// Whether the stream is a work queue.
    fn is_queue(&self) -> bool {
        matches!(self.stream.cached_info().config.retention, RetentionPolicy::WorkQueue)
    }
}
