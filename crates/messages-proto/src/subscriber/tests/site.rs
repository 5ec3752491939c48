//! A subscriber's destination, state stream and provider, in memory.
//!
//! The source stream has message `n` at [`at(n)`](at), on `a.x` if `n` is odd and on `a.y` otherwise.

use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::vec::IntoIter;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::codec::Decoder;
use rhio_core::headers;
use rhio_core::headers::{Stamp, TtlPolicy};
use rhio_core::id::{LocalSeq, OpHash, OpSeq, PublicKey, SourceSeq};
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::body::Body;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::manifest::{Manifest, ManifestEntry};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::log::total::Total;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::settings::start::Start;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_core::wire::{Batch, LogState, Slot};

use crate::subscriber::applier::{Cursor, FoundRecords};
use crate::subscriber::dedup::io::{
    Checkpoint, Checkpoints, Destination, Driver, OwnLog, Payloads, Provider, Rival, Skipped, State, StreamSettings,
    StreamState,
};
use crate::subscriber::dedup::listing::{Next, announced};
use crate::subscriber::dedup::{CopiesEnd, DedupError, DedupGuard, Recheck, Scopes, Target, compare, other_logs};
use crate::subscriber::readers::{MessageReader, OperationReader, ReadOperation, StoredMessage};
use crate::subscriber::resume::ResumePoint;

/// When the destination stored its replicated messages.
pub const STORED_AT: u64 = 5000;

pub fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the site never waits"),
    }
}

pub fn filter(text: &str) -> Filter {
    Filter::parse(text).unwrap()
}

pub fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: 100 + seq * 10 }
}

fn key(author: u8) -> SigningKey {
    SigningKey::from_bytes(&[author; 32])
}

pub fn descriptor(author: u8, epoch: u64, created: u64) -> LogDescriptor {
    let source = Source { stream: "S".to_owned(), created, filter: filter("a.>") };
    LogDescriptor::messages(key(author).verifying_key().into(), epoch, source)
}

/// Message `seq` as a backup of the source has it.
pub fn source_message(seq: u64) -> StoredMessage {
    let subject = if seq % 2 == 1 { "a.x" } else { "a.y" }.into();
    let payload = seq.to_string().into();
    StoredMessage { local: LocalSeq(seq), time: at(seq).time, subject, headers: Bytes::new(), payload }
}

#[derive(Clone)]
pub struct Log {
    pub state: LogState,
    pub operations: Vec<ReadOperation>,
}

impl Log {
    /// An open log of the stream with id 1, with an operation for each of these messages and nothing left to sign.
    pub fn new(author: u8, seqs: impl IntoIterator<Item = u64>) -> Self {
        Self::of_stream(author, 1, seqs)
    }

    pub fn of_stream(author: u8, created: u64, seqs: impl IntoIterator<Item = u64>) -> Self {
        let mut state = LogState {
            descriptor: descriptor(author, 1, created),
            closed: false,
            head: None,
            through: Position::default(),
            total: Total::default(),
            pending: Some(0),
            consumed: false,
            settled: None,
        };
        let mut operations = Vec::new();
        for seq in seqs {
            let message = source_message(seq);
            let record = CanonicalRecord::encode(&message.subject, b"", &message.payload).unwrap();
            let entry = ManifestEntry { position: at(seq), digest: record.digest() };
            let content = Manifest::new(record.as_bytes().len() as u64, vec![entry]).unwrap().into();
            let body = Body { before: state.total, content };
            let operation = Operation::sign(&key(author), state.descriptor.id(), state.head, 0, body);
            state = LogState { head: Some(operation.head()), through: at(seq), total: operation.after(), ..state };
            let (record, parts) = CanonicalRecord::read(&mut Decoder::new(record.as_bytes().clone())).unwrap();
            operations.push(ReadOperation { operation, slots: vec![Slot::Present(record, parts)] });
        }
        Self { state, operations }
    }

    /// The batch with message `seq`.
    pub fn batch(&self, seq: u64) -> Batch {
        let read = self.operations.iter().find(|read| read.operation.through() == at(seq)).unwrap();
        Batch { operation: read.operation.raw().clone(), slots: read.slots.clone(), omission: None }
    }

    pub fn after(&self, head: Option<Head>) -> Reader<ReadOperation> {
        let unread = |read: &&ReadOperation| Some(read.operation.seq()) > head.map(|head| head.seq);
        Reader::new(self.operations.iter().filter(unread).cloned())
    }
}

pub struct Reader<T>(IntoIter<T>);

impl<T> Reader<T> {
    fn new(items: impl Iterator<Item = T>) -> Self {
        Self(Vec::from_iter(items).into_iter())
    }
}

impl MessageReader for Reader<StoredMessage> {
    type Error = DedupError;

    async fn next(&mut self) -> Result<Option<StoredMessage>, DedupError> {
        Ok(self.0.next())
    }
}

impl OperationReader for Reader<ReadOperation> {
    type Error = DedupError;

    async fn next(&mut self, _: Option<Duration>) -> Result<Option<ReadOperation>, DedupError> {
        Ok(self.0.next())
    }
}

pub struct Site {
    /// The log that is compared.
    pub log: Log,
    pub cursor: Cursor,
    pub start: Start,
    pub recheck: Recheck,
    pub messages: Vec<StoredMessage>,
    pub last: LocalSeq,
    /// Other authors' logs, each committed up to its end at this sequence of the destination.
    pub checkpoints: Vec<(Log, LocalSeq)>,
    pub rivals: Vec<Rival>,
    pub replica: Option<PublicKey>,
    pub subscribed_at: u64,
    pub uncompared_until: Cell<Option<u64>>,
    pub copies_end: Cell<Option<CopiesEnd>>,
    pub presumed: Cell<Option<Skipped>>,
    pub is_marked: Cell<bool>,
    pub scans: Cell<usize>,
}

pub struct Compared {
    /// The source sequences of the watermarks, without repetitions.
    pub watermarks: Vec<u64>,
    /// The source sequences of the stored messages that the applier would delete if they follow a missing one.
    pub uncommitted: Vec<u64>,
    pub guard: Option<DedupGuard>,
}

impl Site {
    /// A subscription to `a.>` that is older than the destination's messages, and has no checkpoint.
    pub fn new(log: Log) -> Self {
        Self {
            log,
            cursor: Cursor::default(),
            start: Start::All,
            recheck: Recheck::default(),
            messages: Vec::new(),
            last: LocalSeq(0),
            checkpoints: Vec::new(),
            rivals: Vec::new(),
            replica: None,
            subscribed_at: 0,
            uncompared_until: Cell::default(),
            copies_end: Cell::default(),
            presumed: Cell::default(),
            is_marked: Cell::default(),
            scans: Cell::default(),
        }
    }

    /// Restores these messages from a backup of the source.
    pub fn restore(&mut self, seqs: impl IntoIterator<Item = u64>) {
        self.messages.extend(seqs.into_iter().map(source_message));
        self.last = self.messages.last().unwrap().local;
    }

    pub fn append(&mut self, message: StoredMessage) {
        self.last = self.last.next();
        self.messages.push(StoredMessage { local: self.last, time: STORED_AT, ..message });
    }

    /// Appends messages as a subscriber of `log` writes them.
    pub fn replicate(&mut self, log: &LogDescriptor, seqs: impl IntoIterator<Item = u64>) {
        let stamp = Stamp::new(log.author, &log.incarnation(), OpHash::from_bytes([0; 32]));
        for seq in seqs {
            let mut headers = Vec::new();
            stamp.put(&mut headers, b"", 0, at(seq), TtlPolicy::None, None);
            self.append(StoredMessage { headers: headers.into(), ..source_message(seq) });
        }
    }

    /// Appends messages as the original rhio delivers them under the author's key.
    pub fn copy(&mut self, author: PublicKey, seqs: impl IntoIterator<Item = u64>) {
        let signed = [(headers::PUBLIC_KEY, &*author.to_string()), ("X-Rhio-Signature", &"0".repeat(128))];
        for seq in seqs {
            self.append(StoredMessage { headers: headers::block(signed).into(), ..source_message(seq) });
        }
    }

    pub fn range(&self, first: LocalSeq, last: LocalSeq) -> Reader<StoredMessage> {
        self.scans.set(self.scans.get() + 1);
        Reader::new(self.messages.iter().filter(|message| (first..=last).contains(&message.local)).cloned())
    }

    pub fn compare(&self) -> Result<Compared, DedupError> {
        let log = &self.log.state.descriptor;
        let scope = SubscriptionScope { filter: filter("a.>"), primaries: Vec::new() };
        let skipped = match self.start {
            Start::Sequence(first @ 2..) => Some(at(first - 1)),
            _ => None,
        };
        let target = Target {
            io: self,
            log,
            author: log.author,
            scope: &scope,
            scopes: &Scopes::select(log.author, &scope, Vec::new(), ToString::to_string),
            subjects: &SubjectMap::default(),
            start: self.start,
            skipped,
            restored_at: 0,
        };
        let found = FoundRecords::default();
        let mut point = ResumePoint { cursor: self.cursor, state_seq: 0, found, watermarks: Vec::new(), bygone: 0 };
        let predecessors = now(other_logs::predecessors(&target))?;
        let guard = now(compare(&target, &predecessors, &mut point, self.recheck, None))?;
        let mut watermarks: Vec<_> = point.watermarks.iter().map(|watermark| watermark.through.seq.0).collect();
        watermarks.dedup();
        let uncommitted = point.found.since(Position::default()).map(|(position, _)| position.seq.0).collect();
        Ok(Compared { watermarks, uncommitted, guard: guard.map(|guard| guard.with_watermarks(&point.watermarks)) })
    }

    pub fn watermarks(&self) -> Result<Vec<u64>, DedupError> {
        self.compare().map(|compared| compared.watermarks)
    }
}

impl Driver for Site {
    type Error = DedupError;
}

impl Destination for Site {
    type Messages = Reader<StoredMessage>;

    fn settings(&self) -> StreamSettings {
        let capabilities = StreamCapabilities {
            acks: true,
            deletes: true,
            is_queue: false,
            is_short_lived: false,
            may_drop: false,
            may_reject: false,
        };
        StreamSettings { capabilities, first_ever: LocalSeq(1), replaces: false }
    }

    async fn last_seq(&self) -> Result<LocalSeq, DedupError> {
        Ok(self.last)
    }

    async fn stream_state(&self) -> Result<StreamState, DedupError> {
        let first = self.messages.first().map_or(self.last.next(), |message| message.local);
        Ok(StreamState { first, last: self.last, messages: self.messages.len() as u64 })
    }

    fn read_headers(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages {
        Reader::new(self.range(first, last).0.filter(|message| filter("a.>").matches(&message.subject)))
    }

    fn read_headers_of_all_subjects(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages {
        self.range(first, last)
    }

    async fn message(&self, local: LocalSeq) -> Result<Option<StoredMessage>, DedupError> {
        Ok(self.messages.iter().find(|message| message.local == local).cloned())
    }

    async fn confirms(&self, _: &LogDescriptor, local: LocalSeq, _: u64) -> Result<bool, DedupError> {
        Ok(local <= self.last)
    }

    fn fits(&self, _: &Operation, _: &Outgoing) -> bool {
        true
    }
}

impl State for Site {
    type Subject = Vec<Operation>;

    fn own_logs(&self) -> Vec<OwnLog> {
        vec![OwnLog { descriptor: self.log.state.descriptor.clone(), has_checkpoint: self.cursor.head.is_some() }]
    }

    fn rivals(&self) -> Vec<Rival> {
        self.rivals.clone()
    }

    async fn subscribed_at(&self) -> Result<Option<u64>, DedupError> {
        Ok(Some(self.subscribed_at))
    }

    async fn checkpoints(
        &self,
        _: &str,
        except: &[PublicKey],
    ) -> Result<Checkpoints<Vec<Operation>, DedupError>, DedupError> {
        let wanted = self.checkpoints.iter().filter(|(log, _)| !except.contains(&log.state.descriptor.author));
        let checkpoints = wanted.map(|(log, local)| Checkpoint {
            is_own: true,
            descriptor: log.state.descriptor.clone(),
            subject: log.operations.iter().map(|read| read.operation.clone()).collect(),
            local: *local,
            committed: STORED_AT,
            last_operation: Ok(log.operations.last().map(|read| read.operation.clone())),
        });
        Ok(checkpoints.collect())
    }

    async fn has_checkpoint(&self, _: &str) -> Result<bool, DedupError> {
        Ok(!self.checkpoints.is_empty())
    }

    async fn commit_reaching(&self, commits: &Vec<Operation>, seq: SourceSeq) -> Result<Vec<Operation>, DedupError> {
        Ok(Vec::from_iter(commits.iter().find(|operation| operation.through().seq >= seq).cloned()))
    }

    async fn oldest_commit(&self, commits: &Vec<Operation>) -> Result<Option<Vec<Operation>>, DedupError> {
        Ok(commits.first().map(|first| vec![first.clone()]))
    }

    fn uncompared_until(&self) -> Option<u64> {
        self.uncompared_until.get()
    }

    async fn set_uncompared_until(&self, until: Option<u64>) -> Result<(), DedupError> {
        self.uncompared_until.set(until);
        Ok(())
    }

    fn copies_end(&self) -> Option<CopiesEnd> {
        self.copies_end.get()
    }

    async fn set_copies_end(&self, end: Option<CopiesEnd>) -> Result<(), DedupError> {
        self.copies_end.set(end);
        Ok(())
    }

    fn presumed_through(&self) -> Position {
        self.presumed.get().unwrap_or_default().through
    }

    async fn report_presumed(&self, skipped: Skipped) -> Result<(), DedupError> {
        self.presumed.set(Some(skipped));
        Ok(())
    }

    fn report_present(&self, _: Position) {}

    async fn mark_original(&self) -> Result<(), DedupError> {
        self.is_marked.set(true);
        Ok(())
    }
}

impl Provider for Site {
    type Operations = Reader<ReadOperation>;

    fn replica(&self) -> Option<PublicKey> {
        self.replica
    }

    fn with_logs<T>(&self, look: impl FnOnce(&[LogState]) -> T) -> T {
        look(std::slice::from_ref(&self.log.state))
    }

    async fn await_announced(&self, log: &LogDescriptor, next: OpSeq, _: Duration) -> Result<Option<Next>, DedupError> {
        Ok(self.with_logs(|logs| announced(logs, log, next)))
    }

    fn read_log(&self, _: &LogDescriptor, after: Option<Head>, _: Payloads) -> Self::Operations {
        self.log.after(after)
    }

    async fn first_unsigned(&self, _: &LogDescriptor) -> Option<OpSeq> {
        None
    }

    fn skips_absent_author(&self) -> bool {
        false
    }
}
