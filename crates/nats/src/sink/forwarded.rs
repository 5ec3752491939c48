//! Reads replicated messages back from a destination stream, so that this node can forward them to other subscribers.
//!
//! It removes the headers that rhio has added and reverses the subject mapping, which restores the signed bytes. Records are
//! read sequentially. Those that are out of order are found through an index, which a scan of the stream builds.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position, SourceRecord};
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::client::Client;
use crate::jetstream::Stream;
use crate::jetstream::wire::GetRequest;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::single::get_all;
use crate::read::{Content, ScannedMessage};
use crate::source::{CONCURRENT_READS, SourceError};
use index::PositionIndex;

mod index;

/// Time limit of one indexing scan. Records that it has not reached count as missing. The subscriber times out after 20 s.
const INDEX_TIMEOUT: Duration = Duration::from_secs(10);
/// A binary search stops when it is this close, in messages.
const SEEK_DISTANCE: u64 = 1024;

/// The records of one log in a destination stream.
#[derive(Clone, Debug)]
pub struct ForwardedRecords {
    client: Client,
    stream: Stream,
    filter: Filter,
    /// The incarnation of the source stream.
    incarnation: String,
    /// The log's filter, in the author's subjects.
    covered: Filter,
    /// How the subscription has mapped the subjects.
    subjects: SubjectMap,
    /// The first and last sequence that are read.
    range: (u64, u64),
    /// Shared by all readers of the log, so that the stream is scanned once.
    index: Arc<Mutex<PositionIndex>>,
}

/// Reads the log's records, one operation after the other.
pub struct ForwardedReader {
    log: ForwardedRecords,
    messages: RangeReader,
    /// A record that was read, but belongs to a later operation.
    ahead: Option<SourceRecord>,
    /// Whether an indexing scan has reached the stream's end since this reader was created.
    is_indexed: bool,
}

impl ForwardedRecords {
    /// Opens the destination stream of a subscription with this `filter`. `incarnation` is that of the source stream,
    /// and `covered` is the log's filter.
    pub async fn open(
        client: &Client,
        name: &str,
        filter: &Filter,
        incarnation: String,
        covered: Filter,
    ) -> Result<Self, SourceError> {
        let stream = client.jetstream.get_stream(name).await.map_err(|error| SourceError::opening(name, error))?;
        Ok(Self {
            client: client.clone(),
            stream,
            filter: filter.clone(),
            incarnation,
            covered,
            subjects: SubjectMap::default(),
            range: (1, u64::MAX),
            index: Arc::default(),
        })
    }

    /// Reverses this mapping. The stream's filter is then in local subjects, and the log's in the author's.
    #[must_use]
    pub fn mapped(self, subjects: SubjectMap) -> Self {
        Self { subjects, ..self }
    }

    /// The author's subject of a message, if the log covers it.
    fn subject<'a>(&self, message: &'a ScannedMessage) -> Option<Cow<'a, [u8]>> {
        self.subjects.to_source(&message.subject).filter(|subject| self.covered.matches(subject))
    }

    /// Limits reading to the messages from sequence `first` to `last`.
    #[must_use]
    pub fn within(self, first: LocalSeq, last: LocalSeq) -> Self {
        Self { range: (first.0, last.0), ..self }
    }

    /// A reader that starts after the destination's sequence `after`.
    pub fn read(&self, after: LocalSeq) -> ForwardedReader {
        let messages = self.reader_from(after.next().0, Content::WithPayloads);
        ForwardedReader { log: self.clone(), messages, ahead: None, is_indexed: false }
    }

    /// A reader that starts shortly before the record with this source sequence, found by binary search.
    pub async fn seek(&self, wanted: SourceSeq) -> Result<ForwardedReader, SourceError> {
        let (mut low, mut high) = self.range;
        while high.saturating_sub(low) > SEEK_DISTANCE {
            let middle = low + (high - low) / 2;
            let mut messages = self.reader(middle..=high, Content::HeadersOnly);
            let mut found = None;
            while found.is_none()
                && let Some(message) = messages.next().await?
            {
                found = self.position(&message).map(|position| (position.seq, message.seq));
            }
            match found {
                Some((seq, local)) if seq < wanted => low = local,
                _ => high = middle,
            }
        }
        Ok(self.read(LocalSeq(low.saturating_sub(1))))
    }

    fn reader_from(&self, next: u64, content: Content) -> RangeReader {
        self.reader(next.max(self.range.0)..=self.range.1, content)
    }

    fn reader(&self, seqs: RangeInclusive<u64>, content: Content) -> RangeReader {
        let range = Range::new(self.filter.as_str(), seqs, BinarySubjects::Skip);
        RangeReader::growing(&self.client, &self.stream, range.with_content(content))
    }

    /// The source position of a message, if it came from this incarnation of the source stream and the log covers it.
    fn position(&self, message: &ScannedMessage) -> Option<Position> {
        source_position(message, &self.incarnation).filter(|_| self.subject(message).is_some())
    }

    /// Indexes the messages that follow the last scan. Returns whether it reached the end within the time limit.
    async fn update_index(&self, index: &mut PositionIndex) -> Result<bool, SourceError> {
        let started = Instant::now();
        let mut messages = self.reader_from(index.scanned_through + 1, Content::HeadersOnly);
        while let Some(message) = messages.next().await? {
            index.scanned_through = message.seq;
            if let Some(position) = self.position(&message) {
                index.insert(position, message.seq);
            }
            if started.elapsed() > INDEX_TIMEOUT {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The record that a message was at its source, if it came from this incarnation of the source stream and the log covers it.
    fn restored(&self, message: &ScannedMessage) -> Option<SourceRecord> {
        restore(message, &self.subject(message)?, &self.incarnation)
    }
}

/// A replicated message's position in its source stream, if it came from this incarnation of that stream.
pub(super) fn source_position(message: &ScannedMessage, incarnation: &str) -> Option<Position> {
    let (origin, position) = headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source)?;
    (origin == incarnation.as_bytes()).then_some(position)
}

/// The record that a replicated message was at its source, under `subject`, if it came from this incarnation of the source stream.
pub fn restore(message: &ScannedMessage, subject: &[u8], incarnation: &str) -> Option<SourceRecord> {
    let (block, origin) =
        headers::restore(&message.headers).filter(|(_, origin)| origin.life == incarnation.as_bytes())?;
    let record = CanonicalRecord::encode(subject, &block, &message.payload).ok()?;
    Some(SourceRecord { position: origin.position, record })
}

impl ForwardedReader {
    /// The listed records that the stream holds, in source order. Call it for consecutive operations, and only with
    /// records that should be stored: a missing one causes a scan of the whole stream.
    pub async fn records(&mut self, entries: &[ManifestEntry]) -> Result<Vec<SourceRecord>, SourceError> {
        let mut missing: BTreeSet<Position> = entries.iter().map(|entry| entry.position).collect();
        let mut found = self.read_sequentially(&mut missing).await?;
        if !missing.is_empty() {
            // Another log of the same messages may have delivered them earlier.
            found.append(&mut self.read_indexed(&missing).await?);
        }
        found.sort_unstable_by_key(|record| record.position);
        Ok(found)
    }

    /// Reads on until every record is found, or a later one arrives.
    async fn read_sequentially(&mut self, missing: &mut BTreeSet<Position>) -> Result<Vec<SourceRecord>, SourceError> {
        let mut found = Vec::new();
        let Some(last) = missing.last().copied() else { return Ok(found) };
        while !missing.is_empty() {
            let next = match self.ahead.take() {
                Some(record) => Some(record),
                None => self.read().await?,
            };
            let Some(record) = next else { break };
            if missing.remove(&record.position) {
                found.push(record);
            } else if record.position.seq > last.seq && record.position.time >= last.time {
                // A higher sequence alone does not mean later: after a power cut, the source stream reuses sequences.
                self.ahead = Some(record);
                break;
            }
        }
        Ok(found)
    }

    /// Gets records through the index, wherever they are in the stream.
    async fn read_indexed(&mut self, missing: &BTreeSet<Position>) -> Result<Vec<SourceRecord>, SourceError> {
        let log = &self.log;
        let mut index = log.index.lock().await;
        index.discard_before(missing.first().copied().unwrap_or_default());
        if !self.is_indexed {
            self.is_indexed = log.update_index(&mut index).await?;
        }
        let known: Vec<u64> = missing.iter().filter_map(|position| index.get(position)).collect();
        let mut found = Vec::with_capacity(known.len());
        for chunk in known.chunks(CONCURRENT_READS) {
            let requests: Vec<_> = chunk.iter().map(|seq| GetRequest { seq: *seq, filter: None }).collect();
            let messages = get_all(&log.client, log.stream.name(), &requests).await?;
            // Skips a message whose subject the server cannot report, as the sequential reader does.
            let with_subject = messages.into_iter().flatten().filter(|message| message.subject.is_ok());
            found.extend(with_subject.filter_map(|message| log.restored(&message.into())));
        }
        Ok(found)
    }

    /// The next record of the log; `None` at the stream's end.
    async fn read(&mut self) -> Result<Option<SourceRecord>, SourceError> {
        while let Some(message) = self.messages.next().await? {
            if let Some(record) = self.log.restored(&message) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}
