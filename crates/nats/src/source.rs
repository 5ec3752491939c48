//! The source stream of a publication: opens it, follows it as it grows, and re-reads messages for subscribers that are
//! behind.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use rhio_core::headers::HeaderFlags;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::jetstream::gaps::GapCounter;
use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position, RecordError, SourceRecord};
use rhio_core::subject::Filter;
use thiserror::Error;

use crate::client::{Ack, Client};
use crate::fault::ServerFault;
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::subjects::{gaps_mean_loss, has_normal_gaps, is_limited, may_hold, transform_destination};
use crate::jetstream::types::{RetentionPolicy, StreamConfig, StreamInfo, unix_nanos};
use crate::jetstream::wire::GetRequest;
use crate::jetstream::{self, Stream};
use crate::leader;
use crate::read::scan::{Scan, peek};
use crate::read::single::{get, get_all, get_lossy};
use crate::read::{Content, ReadError, ScannedMessage, Start, StreamReader, first_stored_after};

mod consumer;
pub mod inspect;
mod lossy_subject;
mod progress;
mod queue;
pub(crate) mod readers;
mod shared;

pub use consumer::QueueConsumer;
use progress::Progress;
use queue::QueueReader;
pub use shared::SharedReaders;

/// The most reads of single messages in flight.
pub(crate) const CONCURRENT_READS: usize = 64;

#[derive(Debug, Error)]
pub enum SourceError {
    #[error("stream '{0}' does not exist; create it (rhio retries automatically)")]
    Missing(String),
    #[error(
        "source stream '{stream}' does not capture '{filter}' (its subjects: {subjects}); add the subject to the stream"
    )]
    NotCaptured { stream: String, filter: Filter, subjects: String },
    #[error(
        "source stream '{stream}' rewrites '{filter}' to '{destination}' (subject_transform); use the rewritten \
         subject in the publication"
    )]
    Transformed { stream: String, filter: Filter, destination: String },
    #[error("failed to create a consumer for '{filter}' on source stream '{stream}': {reason}")]
    Consumer { stream: String, filter: Filter, fault: ServerFault, reason: String },
    #[error("request to stream '{stream}' failed: {source}")]
    Nats { stream: String, source: jetstream::Error },
    /// The consumer was interrupted, and the follower must be replaced.
    #[error("consumer on the source stream was interrupted: {0}")]
    Interrupted(String),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl SourceError {
    pub(crate) fn opening(stream: &str, source: jetstream::Error) -> Self {
        let stream = stream.to_owned();
        if source.is_missing() { Self::Missing(stream) } else { Self::Nats { stream, source } }
    }
}

#[derive(Clone, Debug)]
pub struct SourceStream {
    client: Client,
    stream: Stream,
    name: String,
    /// The publication's subjects.
    filter: Filter,
    created: u64,
    /// The first `Created` time under which this node has seen it.
    id: u64,
    queue: bool,
}

/// A message from a [`Follower`].
#[derive(Debug)]
pub struct Delivered {
    pub position: Position,
    /// Its record. `Ok(None)` if it is not published: rhio has replicated it here, or it defines a message schedule.
    pub record: Result<Option<CanonicalRecord>, RecordError>,
    /// The message, if it carries rhio's headers.
    pub stamped: Option<Box<ScannedMessage>>,
    /// Whether it has an application's signature, which is not verified here.
    pub is_signed: bool,
    /// The messages that the stream lost just before it, where gaps in its sequences show that.
    pub lost_before: u64,
    /// The messages that remain after it.
    pub pending: u64,
    /// Its ack subject, if a queue's consumer delivered it.
    pub ack: Option<Ack>,
}

impl SourceStream {
    /// Opens a stream, and checks that it captures or holds a subject under `filter`.
    pub async fn open(client: &Client, name: &str, filter: &Filter) -> Result<Self, SourceError> {
        let mut stream = client.jetstream.get_stream(name).await.map_err(|error| SourceError::opening(name, error))?;
        let confirmed = Box::pin(leader::confirm(&mut stream)).await;
        confirmed.map_err(|source| SourceError::Nats { stream: name.to_owned(), source })?;
        let info = stream.cached_info();
        // Stored messages count even if their subject is no longer captured.
        let first_match = GetRequest { seq: 1, filter: Some(filter.as_str()) };
        if !may_hold(&info.config, filter) && get_lossy(client, name, first_match).await?.is_none() {
            let stream = name.to_owned();
            let filter = filter.clone();
            return Err(match transform_destination(&info.config, &filter) {
                Some(destination) => SourceError::Transformed { stream, filter, destination: destination.to_owned() },
                None => SourceError::NotCaptured { stream, filter, subjects: info.config.subjects.join(", ") },
            });
        }
        let created = unix_nanos(info.created);
        let queue = is_queue(&info.config);
        let client = client.clone();
        let name = name.to_owned();
        let filter = filter.clone();
        Ok(Self { client, stream, name, filter, created, id: created, queue })
    }

    /// The stream as it was when it was opened.
    pub fn info(&self) -> StreamFacts {
        self.stream.cached_info().into()
    }

    /// The `Created` time that NATS reports, in nanoseconds since the Unix epoch. Restores and edits can change it.
    pub fn created(&self) -> u64 {
        self.created
    }

    /// The sequence at which it is configured to start.
    pub fn configured_first_seq(&self) -> SourceSeq {
        SourceSeq(self.stream.cached_info().config.first_sequence.unwrap_or(1).max(1))
    }

    pub fn is_queue(&self) -> bool {
        self.queue
    }

    /// Whether a message that one consumer acknowledges is gone for all others.
    pub fn is_work_queue(&self) -> bool {
        matches!(self.stream.cached_info().config.retention, RetentionPolicy::WorkQueue)
    }

    fn failed(&self, source: jetstream::Error) -> SourceError {
        SourceError::Nats { stream: self.name.clone(), source }
    }

    /// Polls its current range, identity and retention.
    pub async fn bounds(&self) -> Result<SourceBounds, SourceError> {
        self.client.refresh_domain_server().await;
        let info = self.client.polls.poll(&self.stream).await.map_err(|e| self.failed(e))?;
        let created = unix_nanos(info.created);
        Ok(SourceBounds {
            created,
            first: SourceSeq(info.state.first_sequence),
            last: SourceSeq(info.state.last_sequence),
            holes: holes(&info),
            messages: info.state.messages,
            is_queue: self.queue,
            is_retention_changed: is_queue(&info.config) != self.queue,
            gaps_are_losses: gaps_mean_loss(&info.config, &self.filter),
            may_lose: !has_normal_gaps(&info.config) || is_limited(&info.config),
            needs_interest: matches!(info.config.retention, RetentionPolicy::Interest),
        })
    }

    /// Its last sequence, as a majority of its replicas confirms after this call.
    pub async fn confirmed_last(&self) -> Result<SourceSeq, SourceError> {
        Box::pin(leader::confirmed_last(&self.stream)).await.map(SourceSeq).map_err(|error| self.failed(error))
    }

    /// The first sequence in the client's last poll of this stream. Sends no request.
    pub fn polled_first(&self) -> Option<SourceSeq> {
        self.client.polls.first(&self.name).map(SourceSeq)
    }

    /// The configured subjects in the client's last successful poll of this stream. Sends no request.
    pub fn polled_subjects(&self) -> Option<Vec<String>> {
        self.client.polls.subjects(&self.name)
    }

    /// The record with this sequence, unless it is missing or rhio has replicated it.
    pub async fn message(&self, seq: SourceSeq) -> Result<Option<SourceRecord>, SourceError> {
        let single = get(&self.client, &self.name, GetRequest { seq: seq.0, filter: None }).await?;
        Ok(single.and_then(|single| recorded(&single.into())))
    }

    /// The first message stored after this time, on any subject. `None` also for a queue, and at the consumer limit.
    pub async fn first_after(&self, time: u64) -> Result<Option<SourceSeq>, SourceError> {
        if self.queue {
            return Ok(None);
        }
        Ok(first_stored_after(&self.client, &self.stream, time).await?.map(SourceSeq))
    }

    /// The timestamp of the message with this sequence, if it exists.
    pub async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, SourceError> {
        Ok(peek(&self.client, &self.stream, seq.0).await?.map(|message| message.time))
    }

    /// Follows the stream from sequence `from`. `node` names the consumer. `former` are the filters of earlier
    /// publications of this stream that have ended. On a queue, their consumers are deleted if this one replaces them.
    pub async fn follow(&self, node: PublicKey, from: SourceSeq, former: &[Filter]) -> Result<Follower, SourceError> {
        let filter = &self.filter;
        let gaps_are_losses = gaps_mean_loss(&self.stream.cached_info().config, filter);
        let gaps = GapCounter::new(gaps_are_losses, self.queue, from.0, self.configured_first_seq().0, self.created);
        let progress = Progress::new(from.0);
        if self.queue {
            let consumer = QueueConsumer::ensure(self, node, former).await?;
            let reader = QueueReader::open(consumer, from.0).await?;
            let pending = reader.pending;
            return Ok(Follower { node, pending, reader: Reader::Queue(Box::new(reader)), gaps, progress });
        }
        let names = consumer::reader_names(node, Some(filter));
        let reader = StreamReader::follow(&self.client, &self.stream, filter.as_str(), Start::At(from.0), &names);
        let reader = Box::pin(reader).await?;
        Ok(Follower { node, pending: reader.pending(), reader: Reader::Ordered(Box::new(reader)), gaps, progress })
    }

    /// A reader for the messages that operations list.
    pub fn history(&self, filter: &Filter) -> History {
        History { source: self.clone(), filter: filter.clone(), scan: None, ahead: None }
    }
}

/// An ordered consumer of its own, one that it shares with the stream's other publications, or a queue's consumer.
enum Reader {
    Ordered(Box<StreamReader>),
    Shared(Box<shared::Membership>),
    Queue(Box<QueueReader>),
}

/// Delivers a source stream's messages in order, and waits for new ones.
pub struct Follower {
    node: PublicKey,
    reader: Reader,
    gaps: GapCounter,
    progress: Progress,
    /// The backlog, as of the start or the last [`Follower::next_update`].
    pub pending: u64,
}

impl Follower {
    /// Counts no missing message up to `last` as lost.
    pub fn ignore_gaps_through(&mut self, last: SourceSeq) {
        self.gaps.ignore_through(last.0);
    }

    pub fn consumer(&self) -> Option<&QueueConsumer> {
        match &self.reader {
            Reader::Ordered(_) | Reader::Shared(_) => None,
            Reader::Queue(reader) => Some(&reader.consumer),
        }
    }

    /// Whether [`Delivered::lost_before`] counts every message that the stream has lost since following started,
    /// including before the first delivery.
    pub fn counts_losses(&self) -> bool {
        self.gaps.is_complete()
    }

    /// How many messages were lost before the stream's `first`, which no delivery may ever reveal. Call it periodically
    /// while idle. It is 0 for a queue, whose messages others may have consumed.
    pub fn lost_before(&mut self, first: SourceSeq) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        match self.reader {
            Reader::Ordered(_) | Reader::Shared(_) => {
                self.gaps.gone_at_head(first.0, u64::try_from(now).unwrap_or(u64::MAX))
            }
            Reader::Queue(_) => 0,
        }
    }

    /// Whether a queue's consumer has made deliveries that never arrived here, and so should redeliver. Call it
    /// periodically with the consumer's count of `deliveries`, and with `is_idle` if the caller has been waiting.
    pub fn poll_missed(&mut self, deliveries: u64, is_idle: bool) -> bool {
        match &mut self.reader {
            Reader::Ordered(_) | Reader::Shared(_) => false,
            Reader::Queue(reader) => reader.sequencer.poll_missed(deliveries, is_idle),
        }
    }

    /// Fails if the consumer has missed a message up to `last`, the leader's last sequence. A consumer runs on any
    /// replica, and a replica that is cut off from the others delivers nothing and reports no backlog. Call it
    /// periodically while waiting for [`Self::next_update`].
    pub async fn check_progress(&mut self, source: &SourceStream, last: SourceSeq) -> Result<(), SourceError> {
        if !leader::is_clustered(source.stream.cached_info()) || source.queue || self.pending > 0 {
            return Ok(());
        }
        let Some(overdue) = self.progress.take_overdue(last.0, Instant::now()) else { return Ok(()) };
        let request = GetRequest { seq: *overdue.start(), filter: Some(source.filter.as_str()) };
        match get_lossy(&source.client, &source.name, request).await? {
            Some(missed) if overdue.contains(&missed.seq) => Err(SourceError::Interrupted(format!(
                "its server has not received message {} from the stream's leader",
                missed.seq
            ))),
            _ => Ok(()),
        }
    }

    /// Like [`Self::next_update`], but waits for a message.
    pub async fn next(&mut self) -> Result<Delivered, SourceError> {
        loop {
            if let Some(message) = self.next_update().await? {
                return Ok(message);
            }
        }
    }

    /// Waits for the next message, and updates [`Self::pending`]. Returns `None` when only that count has changed.
    /// After an error, the follower must be replaced. Cancel-safe.
    pub async fn next_update(&mut self) -> Result<Option<Delivered>, SourceError> {
        let mut message = match &mut self.reader {
            Reader::Ordered(reader) => {
                let Some(scanned) = reader.next_contiguous().await? else {
                    return Err(SourceError::Interrupted(reader.interruption().to_owned()));
                };
                delivered(&scanned, reader.pending(), None)
            }
            Reader::Shared(member) => {
                let Some(message) = member.next_update().await? else {
                    self.pending = member.pending;
                    return Ok(None);
                };
                message
            }
            Reader::Queue(reader) => {
                let (scanned, ack) = Box::pin(reader.next()).await?;
                delivered(&scanned, reader.pending, ack)
            }
        };
        message.lost_before = self.gaps.gone_before(message.position);
        self.pending = message.pending;
        self.progress.delivered(message.position.seq.0);
        Ok(Some(message))
    }
}

/// The missing sequences between a stream's first and last, where only a loss explains them.
fn holes(info: &StreamInfo) -> u64 {
    let state = &info.state;
    let between = state.last_sequence.saturating_add(1).saturating_sub(state.first_sequence);
    if has_normal_gaps(&info.config) { 0 } else { between.saturating_sub(state.messages) }
}

fn is_queue(config: &StreamConfig) -> bool {
    !matches!(config.retention, RetentionPolicy::Limits)
}

fn delivered(message: &ScannedMessage, pending: u64, ack: Option<Ack>) -> Delivered {
    let flags = HeaderFlags::of(&message.headers);
    let record = canonical(message, flags);
    let stamped = flags.came_through_rhio.then(|| Box::new(message.clone()));
    let position = message.position();
    Delivered { position, record, stamped, is_signed: flags.is_signed, lost_before: 0, pending, ack }
}

/// `None` for a message that rhio has replicated, which is never published again, and for a schedule, which stays
/// local.
fn canonical(message: &ScannedMessage, flags: HeaderFlags) -> Result<Option<CanonicalRecord>, RecordError> {
    if flags.came_through_rhio || flags.is_schedule {
        return Ok(None);
    }
    CanonicalRecord::encode(&message.subject, &message.headers, &message.payload).map(Some)
}

fn recorded(message: &ScannedMessage) -> Option<SourceRecord> {
    let record = canonical(message, HeaderFlags::of(&message.headers)).ok().flatten()?;
    Some(SourceRecord { position: message.position(), record })
}

/// Re-reads the messages of consecutive operations.
///
/// Unlike a [`RangeReader`](crate::read::range::RangeReader), it knows which sequences it needs and their digests. So
/// without a consumer it pipelines requests for only those, and can recover a subject that is not UTF-8. It also tries
/// a consumer again at each call.
pub struct History {
    source: SourceStream,
    filter: Filter,
    scan: Option<Scan>,
    ahead: Option<ScannedMessage>,
}

impl History {
    /// The records of those entries that the stream still holds, in stream order. Entries for which `skip` is true are
    /// not read.
    pub async fn records(
        &mut self,
        entries: &[ManifestEntry],
        skip: impl Fn(Position) -> bool,
    ) -> Result<Vec<SourceRecord>, SourceError> {
        let wanted: Vec<ManifestEntry> = entries.iter().filter(|entry| !skip(entry.position)).copied().collect();
        // A work queue allows no second consumer, so its messages are read one by one.
        if self.source.queue {
            return self.read_singly(&wanted).await;
        }
        let mut records = Vec::new();
        for entry in &wanted {
            match self.seek(entry.position.seq).await {
                Ok(record) => records.extend(record),
                Err(SourceError::Read(error)) if error.is_consumer_limit() => return self.read_singly(&wanted).await,
                Err(error) => return Err(error),
            }
        }
        Ok(records)
    }

    async fn read_singly(&self, wanted: &[ManifestEntry]) -> Result<Vec<SourceRecord>, SourceError> {
        let mut records = Vec::with_capacity(wanted.len());
        for chunk in wanted.chunks(CONCURRENT_READS) {
            let requests: Vec<_> = chunk.iter().map(|at| GetRequest { seq: at.position.seq.0, filter: None }).collect();
            let found = get_all(&self.source.client, &self.source.name, &requests).await?;
            for (entry, single) in chunk.iter().zip(found) {
                let Some(mut single) = single else { continue };
                if let Err(lossy) = &single.subject {
                    let subject = lossy_subject::by_digest(lossy, &single.headers, &single.payload, entry.digest);
                    single.subject = Ok(subject.ok_or(ReadError::BinarySubject(single.seq))?);
                }
                records.extend(recorded(&single.into()));
            }
        }
        Ok(records)
    }

    async fn seek(&mut self, seq: SourceSeq) -> Result<Option<SourceRecord>, SourceError> {
        let mut is_reopened = false;
        loop {
            match self.ahead.take().filter(|message| message.seq >= seq.0) {
                Some(message) if message.seq > seq.0 => {
                    self.ahead = Some(message);
                    return Ok(None);
                }
                Some(message) => return Ok(recorded(&message)),
                None => {}
            }
            if let Some(scan) = &mut self.scan {
                self.ahead = scan.next().await?;
            }
            if self.ahead.is_none() {
                // The scan has ended, but the stream may have grown. Open one more.
                if is_reopened {
                    return Ok(None);
                }
                let client = &self.source.client;
                let stream = &self.source.stream;
                self.scan = Some(
                    Box::pin(Scan::new(client, stream, self.filter.as_str(), seq.0, Content::WithPayloads)).await?,
                );
                is_reopened = true;
            }
        }
    }
}
