//! The streams that are published: following them as they grow, and reading again what an operation covers.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position, RecordError, SourceRecord};
use rhio_core::messages::headers::HeaderFlags;
use rhio_core::messages::publisher::ingest::gaps::GapCounter;
use rhio_core::messages::publisher::ingest::recovery::Bounds;
use rhio_core::subject::Filter;
use thiserror::Error;

use crate::client::{Ack, Client};
use crate::fault::ServerFault;
use crate::jetstream::facts::StreamFacts;
use crate::jetstream::subjects::{changes, forgets_by_design, is_limited, may_hold, tells_losses};
use crate::jetstream::types::{RetentionPolicy, StreamConfig, StreamInfo, unix_nanos};
use crate::jetstream::wire::GetRequest;
use crate::jetstream::{self, Stream};
use crate::legacy::leader;
use crate::read::puller::{Puller, SILENCE};
use crate::read::scan::{Scan, peek};
use crate::read::single::{get, get_all, glance};
use crate::read::{ReadError, Scanned, Start, StreamReader, first_stored_after};

pub(crate) mod consumer; // legacy
pub mod deliveries;
mod extent;
mod lineage;
mod lossy_subject;
mod progress;
mod queue;
pub(crate) mod readers;
mod shared;

use progress::Progress;
use queue::{Fetch, QueueReader};
pub use shared::SharedReaders;

/// Reads of single messages that are under way at once.
pub(crate) const CONCURRENT_READS: usize = 64;

/// What went wrong with a source stream.
#[derive(Debug, Error)]
pub enum SourceError {
    /// There is no such stream.
    #[error("stream '{0}' does not exist; create it (rhio retries automatically)")]
    Missing(String),
    /// The stream has no subject under the publication's filter.
    #[error(
        "source stream '{stream}' does not capture '{filter}' (its subjects: {subjects}); add the subject to the stream"
    )]
    NotCaptured {
        /// The stream.
        stream: String,
        /// The publication's filter.
        filter: Filter,
        /// What it captures.
        subjects: String,
    },
    /// The stream stores what it captures under the publication's filter under other subjects.
    #[error(
        "source stream '{stream}' rewrites '{filter}' to '{destination}' (subject_transform); use the rewritten \
         subject in the publication"
    )]
    Changes {
        /// The stream.
        stream: String,
        /// The publication's filter.
        filter: Filter,
        /// What the subjects become, as the stream is configured.
        destination: String,
    },
    /// The stream refuses a consumer.
    #[error("failed to create a consumer for '{filter}' on source stream '{stream}': {reason}")]
    Consumer {
        /// The stream.
        stream: String,
        /// The publication's filter.
        filter: Filter,
        /// What that is.
        fault: ServerFault,
        /// The server's words.
        reason: String,
    },
    /// Reading failed.
    #[error("request to stream '{stream}' failed: {source}")]
    Nats {
        /// The stream.
        stream: String,
        /// The library's error.
        source: jetstream::Error,
    },
    /// Following the stream was interrupted.
    #[error("consumer on the source stream was interrupted: {0}")]
    Interrupted(String),
    /// Reading a range of it failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl SourceError {
    /// The error of opening a stream.
    pub(crate) fn opening(stream: &str, source: jetstream::Error) -> Self {
        let stream = stream.to_owned();
        if source.is_missing() { Self::Missing(stream) } else { Self::Nats { stream, source } }
    }
}

/// A stream that is published.
#[derive(Clone, Debug)]
pub struct SourceStream {
    client: Client,
    stream: Stream,
    name: String,
    /// What is published of it.
    filter: Filter,
    created: u64,
    /// The first `Created` time under which this node has seen it.
    id: u64,
    /// Messages leave the stream when they are acknowledged.
    queue: bool,
}

/// A message that was delivered.
#[derive(Debug)]
pub struct Delivered {
    /// Where the stream holds it.
    pub position: Position,
    /// What it says; `Ok(None)` for one that came through rhio, and for a schedule.
    pub record: Result<Option<CanonicalRecord>, RecordError>,
    /// The message, if it carries rhio's headers.
    pub stamped: Option<Box<Scanned>>,
    /// Whether it has an app's signature, which may be wrong.
    pub is_signed: bool,
    /// Messages before it that the stream no longer holds, where its sequence numbers tell that.
    pub gone: u64,
    /// How many wait behind it.
    pub pending: u64,
    /// Where to acknowledge it, on a stream that drops what is acknowledged.
    pub ack: Option<Ack>,
}

impl SourceStream {
    /// Opens a stream and checks that it has anything under `filter`.
    ///
    /// # Errors
    /// When it has not, or NATS does not answer.
    pub async fn open(client: &Client, name: &str, filter: &Filter) -> Result<Self, SourceError> {
        let mut stream = client.jetstream.get_stream(name).await.map_err(|error| SourceError::opening(name, error))?;
        let confirmed = Box::pin(leader::confirm(&mut stream)).await;
        confirmed.map_err(|source| SourceError::Nats { stream: name.to_owned(), source })?;
        let info = stream.cached_info();
        // What it captured once, and holds still, counts as well.
        let held = GetRequest { seq: 1, filter: Some(filter.as_str()) };
        if !may_hold(&info.config, filter) && glance(client, name, held).await?.is_none() {
            let (stream, filter) = (name.to_owned(), filter.clone());
            return Err(match changes(&info.config, &filter) {
                Some(destination) => SourceError::Changes { stream, filter, destination: destination.to_owned() },
                None => SourceError::NotCaptured { stream, filter, subjects: info.config.subjects.join(", ") },
            });
        }
        let created = unix_nanos(info.created);
        let queue = is_queue(&info.config);
        let (client, name, filter) = (client.clone(), name.to_owned(), filter.clone());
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

    /// The number of its first message of all: a stream may have been made to begin with a higher one than 1.
    pub fn first_ever(&self) -> SourceSeq {
        SourceSeq(self.stream.cached_info().config.first_sequence.unwrap_or(1).max(1))
    }

    /// Whether messages leave it when they are acknowledged.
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

    /// What it holds, and whether it is what it was, now.
    ///
    /// # Errors
    /// When it is gone, or NATS does not answer.
    pub async fn bounds(&self) -> Result<Bounds, SourceError> {
        self.client.look_home().await;
        let info = self.client.polls.poll(&self.stream).await.map_err(|e| self.failed(e))?;
        let created = unix_nanos(info.created);
        Ok(Bounds {
            created,
            first: SourceSeq(info.state.first_sequence),
            last: SourceSeq(info.state.last_sequence),
            holes: holes(&info),
            messages: info.state.messages,
            is_queue: self.queue,
            is_retention_changed: is_queue(&info.config) != self.queue,
            gaps_are_losses: tells_losses(&info.config, &self.filter),
            may_lose: !forgets_by_design(&info.config) || is_limited(&info.config),
            needs_interest: matches!(info.config.retention, RetentionPolicy::Interest),
        })
    }

    /// Its last sequence, as a majority of its replicas confirms after this call.
    ///
    /// # Errors
    /// When it is gone or has no leader, or NATS does not respond.
    pub async fn confirmed_last(&self) -> Result<SourceSeq, SourceError> {
        Box::pin(leader::confirmed_last(&self.stream)).await.map(SourceSeq).map_err(|error| self.failed(error))
    }

    /// The first sequence that the last poll of this stream found, whoever made it. Sends no request.
    pub fn polled_first(&self) -> Option<SourceSeq> {
        self.client.polls.first(&self.name).map(SourceSeq)
    }

    /// The message with this sequence number, if it is there and did not come through rhio.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn message(&self, seq: SourceSeq) -> Result<Option<SourceRecord>, SourceError> {
        let single = get(&self.client, &self.name, GetRequest { seq: seq.0, filter: None }).await?;
        Ok(single.and_then(|single| recorded(&single.into())))
    }

    /// The next messages under the filter from sequence number `from` on, read from the stream with `window` requests in flight.
    /// Empty at the end of the stream. `consumer` is the queue's.
    async fn read_queued(&self, consumer: &str, from: u64, window: u64) -> Result<Vec<Scanned>, SourceError> {
        let filter = self.filter.as_str();
        let requests: Vec<_> = (from..from + window).map(|seq| GetRequest { seq, filter: Some(filter) }).collect();
        let replies = get_all(&self.client, &self.name, &requests).await?;
        let mut found: Vec<_> = replies.into_iter().map_while(|reply| reply).collect();
        // Each request gets the first match at or after its number.
        found.dedup_by(|later, earlier| later.seq <= earlier.seq);
        if found.first().is_none_or(|first| first.subject.is_ok()) {
            return Ok(found.into_iter().take_while(|single| single.subject.is_ok()).map(Scanned::from).collect());
        }
        // Its subject is told only where it is delivered.
        if matches!(self.stream.cached_info().config.retention, RetentionPolicy::WorkQueue) {
            // No other consumer may read it. A new one gets everything that is there, in order.
            self.delete_consumer(consumer).await?;
            return Err(SourceError::Interrupted(
                "recreating it so that the work queue redelivers a message".to_owned(),
            ));
        }
        let mut reader = StreamReader::open(&self.client, &self.stream, filter, Start::At(from), false).await?;
        let next = tokio::time::timeout(SILENCE, reader.next()).await.map_err(|_| ReadError::Stalled)?;
        Ok(vec![next?])
    }

    /// The first message that was stored after this time, whatever its subject; `None` when there is none, or when the
    /// stream can't be asked.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn first_after(&self, time: u64) -> Result<Option<SourceSeq>, SourceError> {
        if self.queue {
            return Ok(None);
        }
        Ok(first_stored_after(&self.client, &self.stream, time).await?.map(SourceSeq))
    }

    /// When the message with this sequence number was stored; `None` when there is none.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, SourceError> {
        Ok(peek(&self.client, &self.stream, seq.0).await?.map(|message| message.time))
    }

    /// Follows the stream from sequence number `from`, for ever. `node` names the consumer; `former`
    /// are filters under which it was published before and is not any more.
    ///
    /// # Errors
    /// When NATS does not answer or refuses the consumer.
    pub async fn follow(&self, node: PublicKey, from: SourceSeq, former: &[Filter]) -> Result<Follower, SourceError> {
        let filter = &self.filter;
        let gaps_are_losses = tells_losses(&self.stream.cached_info().config, filter);
        let gaps = GapCounter::new(gaps_are_losses, self.queue, from.0, self.first_ever().0, self.created);
        if self.queue {
            return self.follow_queue(node, from, gaps, former).await;
        }
        let names = consumer::reader_names(node, Some(filter));
        let reader = StreamReader::follow(&self.client, &self.stream, filter.as_str(), Start::At(from.0), &names);
        let reader = Box::pin(reader).await?;
        let (pending, kind) = (reader.left(), Kind::Ordered(Box::new(reader)));
        Ok(Follower { node, pending, kind, gaps, progress: Progress::new(from.0), consumer: None })
    }

    /// A queue keeps its consumer for ever under one name: a second one for the same subjects would be refused, and
    /// with the consumer of an interest stream its messages would vanish.
    ///
    /// What was delivered and not acknowledged comes again, perhaps behind newer messages. So that the order holds, it is read
    /// from the stream before anything that the consumer delivers.
    async fn follow_queue(
        &self,
        node: PublicKey,
        from: SourceSeq,
        gaps: GapCounter,
        former: &[Filter],
    ) -> Result<Follower, SourceError> {
        let filter = &self.filter;
        let name = consumer::name(node, filter);
        self.ensure_consumer(node, filter, &name, former).await?;
        let info = self.stream.consumer_info(&name).await.map_err(|e| self.failed(e))?;
        let (pending, delivered, limit) = (info.num_pending, info.delivered, info.config.max_ack_pending);
        if info.num_ack_pending > 0 {
            self.deliver_again(filter, &name, limit).await?;
        }
        let puller = Puller::open(&self.client, &self.name, &name).await?.evictable().await?;
        let consumer = QueueConsumer { source: self.clone(), name: name.clone(), filter: filter.clone(), limit };
        let source = self.clone();
        let fetch: Fetch<SourceError> = Box::new(move |from, window| {
            let (source, name) = (source.clone(), name.clone());
            Box::pin(async move { source.read_queued(&name, from, window).await })
        });
        let reader = QueueReader::new(puller, fetch, from.0, &delivered, pending);
        Ok(Follower {
            node,
            kind: Kind::Queue(Box::new(reader)),
            gaps,
            progress: Progress::new(from.0),
            pending,
            consumer: Some(consumer),
        })
    }

    /// Begins to read again what operations cover.
    pub fn history(&self, filter: &Filter) -> History {
        History { source: self.clone(), filter: filter.clone(), scan: None, ahead: None }
    }
}

enum Kind {
    Ordered(Box<StreamReader>),
    Shared(Box<shared::Member>),
    Queue(Box<QueueReader<SourceError>>),
}

/// The consumer that a queue has for a publication.
#[derive(Clone, Debug)]
pub struct QueueConsumer {
    source: SourceStream,
    name: String,
    filter: Filter,
    /// So many messages it may have delivered and not acknowledged.
    limit: i64,
}

/// Follows a stream.
pub struct Follower {
    node: PublicKey,
    kind: Kind,
    gaps: GapCounter,
    progress: Progress,
    /// Messages that wait, as of the start or the last [`Follower::next_update`].
    pub pending: u64,
    consumer: Option<QueueConsumer>,
}

impl Follower {
    /// Counts no missing message up to `last` as lost.
    pub fn ignore_gaps_through(&mut self, last: SourceSeq) {
        self.gaps.ignore_through(last.0);
    }

    /// The consumer of a queue.
    pub fn consumer(&self) -> Option<&QueueConsumer> {
        self.consumer.as_ref()
    }

    /// Whether [`Delivered::gone`] tells of everything that the stream has lost since following began, its first message included.
    pub fn counts_losses(&self) -> bool {
        self.gaps.is_complete()
    }

    /// How many messages the stream has lost before its first one, which no message may ever come to tell. To be asked now and
    /// then, while there is nothing else to do. It says nothing of queues, whose messages others may have worked off.
    pub fn gone_before(&mut self, first: SourceSeq) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        match self.kind {
            Kind::Ordered(_) | Kind::Shared(_) => {
                self.gaps.gone_at_head(first.0, u64::try_from(now).unwrap_or(u64::MAX))
            }
            Kind::Queue(_) => 0,
        }
    }

    /// Whether deliveries of a queue's consumer went elsewhere, so that it should [redeliver](QueueConsumer::redeliver). To be called
    /// periodically with its [count](QueueConsumer::counts). `is_idle`: the caller has been waiting for messages.
    pub fn poll_missed(&mut self, deliveries: u64, is_idle: bool) -> bool {
        match &mut self.kind {
            Kind::Ordered(_) | Kind::Shared(_) => false,
            Kind::Queue(reader) => reader.sequencer.poll_missed(deliveries, is_idle),
        }
    }

    /// Checks that the consumer has not missed messages up to `last`, the leader's last sequence. It runs on any replica, and
    /// one that is cut off from the others delivers nothing and reports no backlog. To be called periodically, while the caller
    /// waits for [`Self::next_update`].
    ///
    /// # Errors
    /// When it has missed one, or NATS does not respond.
    pub async fn check_progress(&mut self, source: &SourceStream, last: SourceSeq) -> Result<(), SourceError> {
        if !leader::is_clustered(source.stream.cached_info()) || source.queue || self.pending > 0 {
            return Ok(());
        }
        let Some(overdue) = self.progress.take_overdue(last.0, Instant::now()) else { return Ok(()) };
        let request = GetRequest { seq: *overdue.start(), filter: Some(source.filter.as_str()) };
        match glance(&source.client, &source.name, request).await? {
            Some(missed) if overdue.contains(&missed.seq) => Err(SourceError::Interrupted(format!(
                "its server has not received message {} from the stream's leader",
                missed.seq
            ))),
            _ => Ok(()),
        }
    }

    /// The next message. Cancel-safe.
    ///
    /// # Errors
    /// When following can't go on; it must be begun anew.
    pub async fn next(&mut self) -> Result<Delivered, SourceError> {
        match &mut self.kind {
            Kind::Ordered(reader) => {
                let Some(scanned) = reader.next_unbroken().await? else {
                    return Err(SourceError::Interrupted(reader.interruption().to_owned()));
                };
                let gone = self.gaps.gone_before(scanned.position());
                Ok(Delivered { gone, ..delivered(&scanned, reader.left(), None) })
            }
            Kind::Shared(member) => member.next().await,
            Kind::Queue(reader) => {
                let (scanned, ack) = reader.next().await?;
                let gone = self.gaps.gone_before(scanned.position());
                Ok(Delivered { gone, ..delivered(&scanned, reader.pending, ack) })
            }
        }
    }
}

/// Numbers that a stream lacks between its first and its last one, where nothing but a loss explains that.
fn holes(info: &StreamInfo) -> u64 {
    let state = &info.state;
    let between = state.last_sequence.saturating_add(1).saturating_sub(state.first_sequence);
    if forgets_by_design(&info.config) { 0 } else { between.saturating_sub(state.messages) }
}

/// Whether messages leave a stream when they are acknowledged.
pub(crate) fn is_queue(config: &StreamConfig) -> bool {
    !matches!(config.retention, RetentionPolicy::Limits)
}

fn delivered(message: &Scanned, pending: u64, ack: Option<Ack>) -> Delivered {
    let marks = HeaderFlags::of(&message.headers);
    let record = canonical(message, marks);
    let stamped = marks.came_through_rhio.then(|| Box::new(message.clone()));
    Delivered { position: message.position(), record, stamped, is_signed: marks.is_signed, gone: 0, pending, ack }
}

/// `None` for a message that came through rhio: it is never published again. And for a schedule, which stays.
fn canonical(message: &Scanned, marks: HeaderFlags) -> Result<Option<CanonicalRecord>, RecordError> {
    if marks.came_through_rhio || marks.is_schedule {
        return Ok(None);
    }
    CanonicalRecord::encode(&message.subject, &message.headers, &message.payload).map(Some)
}

fn recorded(message: &Scanned) -> Option<SourceRecord> {
    let record = canonical(message, HeaderFlags::of(&message.headers)).ok().flatten()?;
    Some(SourceRecord { position: message.position(), record })
}

/// Reads again what operations cover, one after the other.
pub struct History {
    source: SourceStream,
    filter: Filter,
    scan: Option<Scan>,
    ahead: Option<Scanned>,
}

impl History {
    /// The records of these entries that the stream still holds, in its order. Those before `skip` are not read.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn records(
        &mut self,
        entries: &[ManifestEntry],
        skip: impl Fn(Position) -> bool,
    ) -> Result<Vec<SourceRecord>, SourceError> {
        let wanted: Vec<ManifestEntry> = entries.iter().filter(|entry| !skip(entry.position)).copied().collect();
        // A work queue allows no second consumer, so its messages are read one by one.
        if self.source.queue {
            return self.one_by_one(&wanted).await;
        }
        let mut records = Vec::new();
        for entry in &wanted {
            match self.seek(entry.position.seq).await {
                Ok(record) => records.extend(record),
                Err(SourceError::Read(error)) if error.lacks_consumers() => return self.one_by_one(&wanted).await,
                Err(error) => return Err(error),
            }
        }
        Ok(records)
    }

    async fn one_by_one(&self, wanted: &[ManifestEntry]) -> Result<Vec<SourceRecord>, SourceError> {
        let mut records = Vec::with_capacity(wanted.len());
        for some in wanted.chunks(CONCURRENT_READS) {
            let questions: Vec<_> = some.iter().map(|at| GetRequest { seq: at.position.seq.0, filter: None }).collect();
            let found = get_all(&self.source.client, &self.source.name, &questions).await?;
            for (entry, single) in some.iter().zip(found) {
                let Some(mut single) = single else { continue };
                if let Err(shown) = &single.subject {
                    let subject = lossy_subject::by_digest(shown, &single.headers, &single.payload, entry.digest);
                    single.subject = Ok(subject.ok_or(ReadError::Untold(single.seq))?);
                }
                records.extend(recorded(&single.into()));
            }
        }
        Ok(records)
    }

    async fn seek(&mut self, seq: SourceSeq) -> Result<Option<SourceRecord>, SourceError> {
        let mut fresh = false;
        loop {
            match self.ahead.take().filter(|message| message.seq >= seq.0) {
                Some(message) if message.seq > seq.0 => {
                    self.ahead = Some(message);
                    return Ok(None);
                }
                Some(message) => {
                    return Ok(recorded(&message));
                }
                None => {}
            }
            if let Some(scan) = &mut self.scan {
                self.ahead = scan.next().await?;
            }
            if self.ahead.is_none() {
                // What was the end when reading began; the stream may have grown since.
                if fresh {
                    return Ok(None);
                }
                let (client, stream) = (&self.source.client, &self.source.stream);
                self.scan = Some(Box::pin(Scan::new(client, stream, self.filter.as_str(), seq.0, false)).await?);
                fresh = true;
            }
        }
    }
}
