//! rhio's own stream: the signed operations that this node holds, and its cursors. There is no other durable state.
//!
//! What stands where is in [`subject`].
//!
//! Every append names the sequence number of the last message on its subject (compare-and-set). Of two processes that
//! append to one log, one is refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_nats::HeaderMap;
use async_nats::jetstream::message::StreamMessage;
use async_nats::jetstream::stream::{Config as StreamConfig, InfoWithSubjects, RawMessageErrorKind, Stream};
use async_nats::jetstream::{self, ErrorCode};
use bytes::Bytes;
use futures_util::StreamExt;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::log::operation::{Operation, OperationError};
use rhio_core::log::record::Position;
use rhio_core::messages::headers;
use rhio_core::receipts::replay::CommitSummary;
use thiserror::Error;
use tracing::warn;

use super::client::Client;
use super::leader::gate::Sdk;
use super::leader::{self, Detail};
use super::raw::exchange::AskError;
use super::reader::ReadError;

pub use identity::Checkpoint;
pub use intake::Intake;
pub(crate) use lease::LeaseWrite;
use messages::Messages;
pub use rhio_core::messages::subscriber::overlap::Scope;
use subject::{StatePattern, StateSubject};

mod appending;
mod compare_and_set;
mod creation_time;
pub mod format1;
mod holdings;
mod identity;
mod intake;
mod lease;
mod messages;
mod notes;
mod opening;
mod other_key;
mod receipts;
mod record;
mod reserve;
pub mod subject;

pub use notes::Note;
pub use record::{RecordGuard, SharedRecord};

/// The header of a commit that has its [`CommitSummary`] as JSON. Earlier versions ignore it.
const SUMMARY_HEADER: &str = "X-Rhio-Stored";

/// What went wrong with the state stream.
#[derive(Debug, Error)]
pub enum StateError {
    /// NATS did not answer as it should; the outcome is unknown.
    #[error("state stream {stream}: {source}")]
    Nats {
        /// The stream's name.
        stream: String,
        /// The library's error.
        source: async_nats::Error,
    },
    /// The server does not let us ask.
    #[error("state stream {stream}: {error}")]
    Ask {
        /// The stream's name.
        stream: String,
        /// The server's words.
        error: AskError,
    },
    /// Another process has appended to the log since this one read it.
    #[error(
        "write conflict in state stream {stream}: another process appended to the log; run only one rhio per private \
         key"
    )]
    Refused {
        /// The stream's name.
        stream: String,
    },
    /// A message in the stream that rhio did not write, or that was damaged.
    #[error("state stream {stream}, message {seq} is corrupt: {reason}")]
    Damaged {
        /// The stream's name.
        stream: String,
        /// Its sequence number.
        seq: u64,
        /// What is wrong.
        reason: String,
    },
    /// Something that another version of rhio wrote, which this one does not read.
    #[error("state stream {stream}, message {seq}: unsupported format, written by another version of rhio ({format})")]
    Format {
        /// The stream's name.
        stream: String,
        /// Its sequence number.
        seq: u64,
        /// Which formats it is about.
        format: DecodeError,
    },
    /// Reading a range of it failed.
    #[error("state stream: {0}")]
    Read(#[from] ReadError),
}

/// A commit and where it is.
#[derive(Clone, Debug)]
pub struct Stored {
    /// Sequence number in the state stream.
    pub seq: u64,
    /// When the state stream stored it, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// What it says.
    pub commit: Commit,
}

impl Stored {
    /// The operations, which were verified before they were stored.
    ///
    /// # Errors
    /// When the bytes were damaged since.
    pub fn operations(&self, state: &StateStore) -> Result<Vec<Operation>, StateError> {
        self.operations_with(state, Operation::read_stored)
    }

    /// The operations, as `read` decodes them.
    ///
    /// # Errors
    /// When `read` fails.
    pub fn operations_with(
        &self,
        state: &StateStore,
        read: impl FnMut(Bytes) -> Result<Operation, OperationError>,
    ) -> Result<Vec<Operation>, StateError> {
        let operations: Result<_, _> = self.commit.operations.iter().cloned().map(read).collect();
        operations.map_err(|error| state.unreadable(self.seq, error))
    }
}

/// The subject of a log's commits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogSubject(String);

impl LogSubject {
    /// The subject's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Access to the state stream.
#[derive(Clone, Debug)]
pub struct StateStore {
    client: Client,
    context: jetstream::Context,
    stream: Stream,
    name: String,
    node: PublicKey,
    wanted: StreamConfig,
    /// It was said that another version of rhio has written here.
    foreign: Arc<AtomicBool>,
    format1: Arc<format1::StoredIds>,
    /// The id of the server that was tried last, and what it has shown.
    intake: Arc<tokio::sync::Mutex<Option<(String, Intake)>>>,
    /// Whether the storage reserve is known to be complete.
    has_reserve: Arc<tokio::sync::Mutex<bool>>,
}

impl StateStore {
    /// The state stream's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Who vouches for what the stream has acknowledged: `server`, the one that answers now, or its replicas together.
    pub fn keeper(&self, server: String) -> String {
        keeper(&self.stream, || server)
    }

    /// The subject of an own log.
    pub fn own(&self, log: LogId) -> LogSubject {
        let log = self.stored_id(log);
        LogSubject(StateSubject::Operations { author: self.node, log, subscription: None }.of(self.node))
    }

    /// The subject of another author's log, as `subscription` applies it.
    pub fn applied(&self, author: PublicKey, log: LogId, subscription: &str) -> LogSubject {
        let (log, subscription) = (self.stored_id(log), Some(subscription.to_owned()));
        LogSubject(StateSubject::Operations { author, log, subscription }.of(self.node))
    }

    fn failed(&self, source: impl Into<async_nats::Error>) -> StateError {
        StateError::Nats { stream: self.name.clone(), source: self.client.explained(source) }
    }

    fn damaged(&self, seq: u64, reason: String) -> StateError {
        StateError::Damaged { stream: self.name.clone(), seq, reason }
    }

    /// Reads an operation that stands at this place.
    fn operation(&self, seq: u64, raw: Bytes) -> Result<Operation, StateError> {
        Operation::read_stored(raw).map_err(|error| self.unreadable(seq, error))
    }

    fn unreadable(&self, seq: u64, error: OperationError) -> StateError {
        match error {
            OperationError::Decode(error) => self.undecoded(seq, error),
            error => self.damaged(seq, error.to_string()),
        }
    }

    fn undecoded(&self, seq: u64, error: DecodeError) -> StateError {
        match error {
            format @ DecodeError::Version { .. } => StateError::Format { stream: self.name.clone(), seq, format },
            error => self.damaged(seq, error.to_string()),
        }
    }

    /// The last commit of a log.
    ///
    /// # Errors
    /// When NATS does not answer, or the message is damaged.
    pub async fn last(&self, subject: &LogSubject) -> Result<Option<Stored>, StateError> {
        let message = self.last_message(&subject.0).await?;
        message.map(|(place, payload)| self.stored(place, payload)).transpose()
    }

    fn stored(&self, (seq, time): (u64, u64), payload: Bytes) -> Result<Stored, StateError> {
        let commit = Commit::decode(payload).map_err(|error| self.undecoded(seq, error))?;
        Ok(Stored { seq, time, commit })
    }

    /// Waits until only the stream's current leader responds.
    async fn await_leader(&self) -> Result<(), StateError> {
        let wait = self.client.await_leader(Sdk::new(&self.client.sdk), &self.name).await;
        let wait = wait.map_err(|error| StateError::Ask { stream: self.name.clone(), error })?;
        wait.into_result().map_err(|error| self.failed(error))
    }

    /// Reads from the stream's current leader, never from a replica that may lag.
    async fn last_message(&self, subject: &str) -> Result<Option<((u64, u64), Bytes)>, StateError> {
        self.await_leader().await?;
        self.last_message_of_any_leader(subject).await
    }

    async fn last_message_of_any_leader(&self, subject: &str) -> Result<Option<((u64, u64), Bytes)>, StateError> {
        match self.stream.get_last_raw_message_by_subject(subject).await {
            Ok(message) => Ok(Some((place(&message), message.payload))),
            Err(error) if matches!(error.kind(), RawMessageErrorKind::NoMessageFound) => Ok(None),
            Err(error) => Err(self.failed(error)),
        }
    }

    async fn next_message(&self, subject: &str, from: u64) -> Result<Option<((u64, u64), Bytes)>, StateError> {
        self.await_leader().await?;
        let request = self.stream.raw_message_builder().sequence(from).next_by_subject(subject);
        match request.send().await {
            Ok(message) => Ok(Some((place(&message), message.payload))),
            Err(error) if matches!(error.kind(), RawMessageErrorKind::NoMessageFound) => Ok(None),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// The subjects that match a filter, with their message counts, from the stream's leader.
    async fn subject_counts(&self, filter: &str) -> Result<InfoWithSubjects, StateError> {
        Box::pin(leader::details(&self.stream, Detail::Subjects(filter))).await.map_err(|error| self.failed(error))
    }

    /// Appends a commit behind the message with sequence number `expected` (0 when there is none). Returns its own.
    ///
    /// # Errors
    /// [`StateError::Refused`] when another message is the last; any other error leaves open whether it was stored.
    pub async fn append(&self, subject: &LogSubject, commit: &Commit, expected: u64) -> Result<u64, StateError> {
        self.append_with(subject, commit, None, expected).await
    }

    async fn append_with(
        &self,
        subject: &LogSubject,
        commit: &Commit,
        summary: Option<&CommitSummary>,
        expected: u64,
    ) -> Result<u64, StateError> {
        let mut headers = HeaderMap::new();
        if let Some(summary) = summary {
            headers.insert(SUMMARY_HEADER, serde_json::to_string(summary).map_err(|error| self.failed(error))?);
        }
        let on_sent = || failpoint::hit("commit-sent");
        self.await_leader().await?;
        self.compare_and_set(&subject.0, expected, headers, commit.encode(), on_sent).await
    }

    async fn put(&self, subject: String, payload: Bytes) -> Result<(), StateError> {
        let ack = self.context.publish(subject, payload).await.map_err(|e| self.failed(e))?;
        ack.await.map_err(|e| self.failed(e))?;
        Ok(())
    }

    /// Stores what a log is about, unless that is there already.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn put_descriptor(&self, descriptor: &LogDescriptor) -> Result<(), StateError> {
        let subject = describes(descriptor).of(self.node);
        let encoded = descriptor.encode();
        match self.last_message(&subject).await? {
            Some((_, payload)) if payload == encoded => Ok(()),
            _ => {
                self.drop_own_format1(descriptor).await?;
                self.put(subject, encoded).await
            }
        }
    }

    /// Every log of this author that the node knows of and can serve, oldest epoch first. Those in an unknown format are
    /// skipped, which is logged.
    ///
    /// # Errors
    /// When NATS does not answer, or a descriptor is damaged.
    pub async fn descriptors(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        let mut logs = self.descriptors_with_format1(author).await?;
        logs.retain(|log| !self.is_format1(log.id()));
        Ok(logs)
    }

    /// The same, with the [`format1`] message logs.
    ///
    /// # Errors
    /// When NATS does not answer, or a descriptor is damaged.
    pub async fn descriptors_with_format1(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        let filter = StatePattern::Descriptors(author).of(self.node);
        let mut messages = self.messages(&filter, 1).await?;
        let mut logs = Vec::new();
        while let Some(message) = messages.next(self).await? {
            let read = match message.payload.first() {
                Some(&format1::VERSION) => self.read_format1(Kind::Messages, message.payload.clone()),
                _ => LogDescriptor::read(&mut Decoder::new(message.payload.clone())),
            };
            match read.map_err(|error| self.undecoded(message.seq, error)) {
                Ok(log) if !logs.contains(&log) => logs.push(log),
                Ok(_) => {}
                Err(error @ StateError::Format { .. }) => {
                    if !self.foreign.swap(true, Ordering::Relaxed) {
                        warn!(
                            code = "state_format_unsupported",
                            stream = self.name,
                            %error,
                            "skipped a log stored in an unsupported format; replication restarts in a new log \
                             without duplicates"
                        );
                    }
                }
                Err(error) => return Err(error),
            }
        }
        logs.sort_by_key(|log| log.epoch);
        Ok(logs)
    }

    /// The logs of an author's bucket that the node knows of, oldest epoch first, with those in [`format1`].
    ///
    /// # Errors
    /// When NATS does not answer, or a descriptor is damaged.
    pub async fn bucket_logs(&self, author: PublicKey, bucket: &str) -> Result<Vec<LogDescriptor>, StateError> {
        let mut logs = self.format1_catalogs(author).await?;
        logs.sort_by_key(|log| log.epoch);
        logs.extend(self.descriptors(author).await?);
        logs.retain(|log| log.bucket_name() == Some(bucket));
        Ok(logs)
    }

    /// The server that acknowledged the end of an own log, and the position behind which the log was begun or
    /// continued, as was noted.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn noted_server(&self, log: LogId) -> Result<Option<(String, Position)>, StateError> {
        let found = self.last_message(&StateSubject::Server(log).of(self.node)).await?;
        Ok(found.map(|(_, payload)| {
            let text = String::from_utf8_lossy(&payload).into_owned();
            let mut parts = text.split(' ');
            let server = parts.next().unwrap_or_default().to_owned();
            let mut number = || parts.next().and_then(|part| part.parse().ok()).unwrap_or_default();
            (server, Position { seq: SourceSeq(number()), time: number() })
        }))
    }

    /// Notes the server.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn note_server(&self, log: LogId, server: &str, after: Position) -> Result<(), StateError> {
        let subject = StateSubject::Server(log).of(self.node);
        let note = format!("{server} {} {}", after.seq, after.time);
        self.put(subject.clone(), Bytes::from(note)).await?;
        if let Some(((seq, _), _)) = self.last_message(&subject).await? {
            self.purge(&subject, seq).await?;
        }
        Ok(())
    }

    /// The first commit, at or behind `from` in the state stream, of a log.
    ///
    /// # Errors
    /// When NATS does not answer, or the message is damaged.
    pub async fn first(&self, subject: &LogSubject, from: u64) -> Result<Option<Stored>, StateError> {
        let found = self.next_message(&subject.0, from).await?;
        found.map(|(place, payload)| self.stored(place, payload)).transpose()
    }

    /// The commit that holds operation `wanted`, or the first one behind it when it was pruned. Costs a number of
    /// requests that grows with the logarithm of the stream's length.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn find(&self, subject: &LogSubject, wanted: OpSeq) -> Result<Option<Stored>, StateError> {
        self.find_by(subject, |last| last.seq() >= wanted).await
    }

    /// The first commit whose last operation satisfies `is_reached`, by binary search. Once true, it must hold for every later one.
    ///
    /// # Errors
    /// When NATS does not reply, or a message is damaged.
    pub async fn find_by(
        &self,
        subject: &LogSubject,
        is_reached: impl Fn(&Operation) -> bool,
    ) -> Result<Option<Stored>, StateError> {
        let is_reached = |stored: &Stored| self.last_op(stored).map(|last| is_reached(&last));
        let Some(last) = self.last(subject).await? else { return Ok(None) };
        if !is_reached(&last)? {
            return Ok(None);
        }
        let Some(first) = self.first(subject, 1).await? else { return Ok(None) };
        if is_reached(&first)? {
            return Ok(Some(first));
        }
        // Invariant: the commit at or behind `low` is not reached; `best` is.
        let (mut low, mut high, mut best) = (first.seq, last.seq, last);
        while low + 1 < high {
            let middle = low + (high - low) / 2;
            match self.first(subject, middle).await? {
                Some(stored) if !is_reached(&stored)? => low = stored.seq.min(high - 1).max(middle),
                Some(stored) => (high, best) = (middle, stored),
                None => high = middle,
            }
        }
        Ok(Some(best))
    }

    /// The hash that a log has for operation `wanted`; `None` when it was pruned, or is not there yet.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn hash_of(&self, subject: &LogSubject, wanted: OpSeq) -> Result<Option<OpHash>, StateError> {
        let Some(stored) = self.find(subject, wanted).await? else { return Ok(None) };
        let found = stored.operations(self)?.into_iter().find(|operation| operation.seq() == wanted);
        Ok(found.map(|operation| operation.hash()))
    }

    fn last_op(&self, stored: &Stored) -> Result<Operation, StateError> {
        self.operation(stored.seq, stored.commit.operations.last().cloned().unwrap_or_default())
    }

    /// Reads a log's commits in order, from a place in the state stream to its present end.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn read(&self, subject: &LogSubject, from: u64) -> Result<StateReader, StateError> {
        Ok(StateReader { messages: self.messages(&subject.0, from).await?, state: self.clone() })
    }

    /// Drops a log's commits before `keep_from`.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn prune(&self, subject: &LogSubject, keep_from: u64) -> Result<(), StateError> {
        self.purge(&subject.0, keep_from).await
    }

    /// Drops a log, or this node's copy of one, and what is noted about it. The descriptor goes with the last copy.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn forget(
        &self,
        descriptor: &LogDescriptor,
        subject: &LogSubject,
        note: Option<&Note>,
    ) -> Result<(), StateError> {
        let (author, log) = (descriptor.author, self.stored_id(descriptor.id()));
        let described = match descriptor.kind() {
            Kind::Bucket if self.is_format1(descriptor.id()) => StateSubject::Format1Catalog { author, log },
            _ => StateSubject::Descriptor { author, log },
        };
        let mut subjects = vec![subject.0.clone()];
        subjects.extend(note.map(|note| note.subject.clone()));
        let others = self.copies(author, log).await?;
        if others.iter().all(|other| other == subject) {
            let noted = [StateSubject::Server(log), StateSubject::Seen(log), described];
            subjects.extend(noted.map(|subject| subject.of(self.node)));
        }
        for subject in subjects {
            self.stream.purge().filter(subject).await.map_err(|e| self.failed(e))?;
        }
        Ok(())
    }

    /// Where this node keeps its copies of an author's log: one per subscription.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn copies(&self, author: PublicKey, log: LogId) -> Result<Vec<LogSubject>, StateError> {
        let filter = StatePattern::Copies { author, log }.of(self.node);
        let info = self.subject_counts(&filter).await?;
        let subjects = info.collect::<Vec<_>>().await;
        subjects
            .into_iter()
            .map(|found| found.map(|(subject, _)| LogSubject(subject)).map_err(|e| self.failed(e)))
            .collect()
    }

    async fn purge(&self, subject: &str, keep_from: u64) -> Result<(), StateError> {
        let purge = self.stream.purge().filter(subject.to_owned()).sequence(keep_from);
        purge.await.map_err(|e| self.failed(e))?;
        Ok(())
    }
}

fn describes(descriptor: &LogDescriptor) -> StateSubject {
    StateSubject::Descriptor { author: descriptor.author, log: descriptor.id() }
}

/// Who vouches for what a stream has acknowledged. A single server may forget the last of it when the power fails, and has
/// another id after every start. Replicas do not forget together; when one of them is started anew, the others tell it.
pub(crate) fn keeper(stream: &Stream, server: impl FnOnce() -> String) -> String {
    if stream.cached_info().config.num_replicas > 1 { "replicas".to_owned() } else { server() }
}

/// Sequence number and time.
fn place(message: &StreamMessage) -> (u64, u64) {
    (message.sequence, u64::try_from(message.time.unix_timestamp_nanos()).unwrap_or_default())
}

/// Reads commits in order.
pub struct StateReader {
    messages: Messages,
    state: StateStore,
}

impl StateReader {
    /// The next commit; `None` at the end, which may be what it was when reading began.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn next(&mut self) -> Result<Option<Stored>, StateError> {
        Ok(self.next_with_summary().await?.map(|(stored, _)| stored))
    }

    /// The same with its summary, if it has a readable one.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_with_summary(&mut self) -> Result<Option<(Stored, Option<CommitSummary>)>, StateError> {
        match self.messages.next(&self.state).await? {
            Some(message) => {
                // What came may share memory with what came along with it, and this may be kept for long.
                let payload = Bytes::copy_from_slice(&message.payload);
                let summary =
                    headers::get(&message.headers, SUMMARY_HEADER).and_then(|json| serde_json::from_slice(json).ok());
                Ok(Some((self.state.stored((message.seq, message.time), payload)?, summary)))
            }
            None => Ok(None),
        }
    }
}

/// Whether an error of the JetStream API says that the stream does not exist.
pub fn is_missing(error: &async_nats::jetstream::context::GetStreamError) -> bool {
    use async_nats::jetstream::context::GetStreamErrorKind;
    matches!(error.kind(), GetStreamErrorKind::JetStream(e) if e.error_code() == ErrorCode::STREAM_NOT_FOUND)
}
