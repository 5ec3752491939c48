//! Reads back what came through rhio: records of another author's stream, as they were there.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::stream::Stream;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position, SourceRecord};
use rhio_core::messages::headers;
use rhio_core::messages::subject_map::SubjectMap;
use rhio_core::subject::Filter;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::client::Client;
use super::raw::js::GetRequest;
use super::reader::Scanned;
use super::reader::single::get_all;
use super::scan::walk::Walk;
use super::source::{CONCURRENT_READS, SourceError};
use super::state::is_missing;
use places::Places;

mod places;

/// How long it is looked through a stream for records that are not where they are expected, before they count as not there.
/// Whoever waits for them gives up after 20 s.
const SURVEY: Duration = Duration::from_secs(10);
/// A binary search stops when it is this close, in messages.
const SEEK_DISTANCE: u64 = 1024;

/// What a stream that a subscription is written into holds of one log.
#[derive(Clone, Debug)]
pub struct Replicas {
    client: Client,
    stream: Stream,
    name: String,
    filter: Filter,
    /// The life of the author's stream.
    life: String,
    /// What the log covers.
    covered: Filter,
    /// How the subscription has mapped the subjects.
    subjects: SubjectMap,
    /// The first and last sequence that are read.
    range: (u64, u64),
    /// Kept for as long as somebody reads the log, so that the stream is looked through once.
    places: Arc<Mutex<Places>>,
}

/// Reads the log's records, one operation after the other.
pub struct ReplicaReader {
    replicas: Replicas,
    walk: Walk,
    /// A record behind those that were looked for last.
    ahead: Option<SourceRecord>,
    /// Everything was looked through since reading began.
    is_surveyed: bool,
}

impl Replicas {
    /// Opens a stream that a subscription with this filter is written into. `life` is that of the author's stream, and
    /// `covered` what the log covers of it.
    ///
    /// # Errors
    /// When there is none, or NATS does not answer.
    pub async fn open(
        client: &Client,
        name: &str,
        filter: &Filter,
        (life, covered): (String, Filter),
    ) -> Result<Self, SourceError> {
        let stream = client.jetstream().get_stream(name).await.map_err(|error| {
            if is_missing(&error) {
                SourceError::Missing(name.to_owned())
            } else {
                SourceError::Nats { stream: name.to_owned(), source: client.explained(error) }
            }
        })?;
        let (client, name, filter, places) = (client.clone(), name.to_owned(), filter.clone(), Arc::default());
        Ok(Self {
            client,
            stream,
            name,
            filter,
            life,
            covered,
            subjects: SubjectMap::default(),
            range: (1, u64::MAX),
            places,
        })
    }

    /// Reverses this mapping. The stream's filter is then in local subjects, and the log's in the author's.
    #[must_use]
    pub fn mapped(self, subjects: SubjectMap) -> Self {
        Self { subjects, ..self }
    }

    /// The author's subject of a message, if the log covers it.
    fn subject<'a>(&self, message: &'a Scanned) -> Option<Cow<'a, [u8]>> {
        self.subjects.to_source(&message.subject).filter(|subject| self.covered.matches(subject))
    }

    /// Limits reading to the messages from sequence `first` to `last`.
    #[must_use]
    pub fn within(self, first: LocalSeq, last: LocalSeq) -> Self {
        Self { range: (first.0, last.0), ..self }
    }

    /// Begins to read the records that are expected behind `after`.
    pub fn read(&self, after: LocalSeq) -> ReplicaReader {
        ReplicaReader {
            replicas: self.clone(),
            walk: self.walk(after.next().0, false),
            ahead: None,
            is_surveyed: false,
        }
    }

    /// Begins to read shortly before the record with this source sequence, found by binary search.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn seek(&self, wanted: SourceSeq) -> Result<ReplicaReader, SourceError> {
        let (mut low, mut high) = self.range;
        while high.saturating_sub(low) > SEEK_DISTANCE {
            let middle = low + (high - low) / 2;
            let mut walk = Walk::new(&self.client, &self.stream, &self.filter, (middle, high), true);
            let mut found = None;
            while found.is_none()
                && let Some(message) = walk.next().await?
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

    fn walk(&self, next: u64, headers_only: bool) -> Walk {
        Walk::new(&self.client, &self.stream, &self.filter, (next.max(self.range.0), self.range.1), headers_only)
    }

    /// The source position of a message, if it came from this life of the author's stream and the log covers it.
    fn position(&self, message: &Scanned) -> Option<Position> {
        let (life, position) = headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source)?;
        (life == self.life.as_bytes() && self.subject(message).is_some()).then_some(position)
    }

    /// Notes where everything is that came since this was last done. Returns whether that took no longer than it may.
    async fn survey(&self, places: &mut Places) -> Result<bool, SourceError> {
        let begun = Instant::now();
        let mut walk = self.walk(places.through + 1, true);
        while let Some(message) = walk.next().await? {
            places.through = message.seq;
            if let Some(position) = self.position(&message) {
                places.note(position, message.seq);
            }
            if begun.elapsed() > SURVEY {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The record that a message was at its source, if it came from this life of the author's stream and the log covers it.
    fn restored(&self, message: &Scanned) -> Option<SourceRecord> {
        restore(message, &self.subject(message)?, &self.life)
    }
}

/// The record that a replicated message was at its source, under `subject`, if it came from this incarnation of the source stream.
pub fn restore(message: &Scanned, subject: &[u8], life: &str) -> Option<SourceRecord> {
    let (block, origin) = headers::restore(&message.headers).filter(|(_, origin)| origin.life == life.as_bytes())?;
    let record = CanonicalRecord::encode(subject, &block, &message.payload).ok()?;
    Some(SourceRecord { position: origin.position, record })
}

impl ReplicaReader {
    /// Those of these records that the stream holds, in the order of their source. Call it for one operation after the other,
    /// with what should be there: for anything else the whole stream is looked through.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn records(&mut self, entries: &[ManifestEntry]) -> Result<Vec<SourceRecord>, SourceError> {
        let mut missing: BTreeSet<Position> = entries.iter().map(|entry| entry.position).collect();
        let mut found = self.look_for(&mut missing).await?;
        if !missing.is_empty() {
            // Another log about the same messages may have brought them before.
            found.append(&mut self.look_everywhere(&missing).await?);
        }
        found.sort_unstable_by_key(|record| record.position);
        Ok(found)
    }

    /// Reads on, until everything is found or something comes that belongs behind it.
    async fn look_for(&mut self, missing: &mut BTreeSet<Position>) -> Result<Vec<SourceRecord>, SourceError> {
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
                // A greater number alone does not mean later: after a power cut the author's stream gives them again.
                self.ahead = Some(record);
                break;
            }
        }
        Ok(found)
    }

    /// Finds records wherever they are.
    async fn look_everywhere(&mut self, missing: &BTreeSet<Position>) -> Result<Vec<SourceRecord>, SourceError> {
        let replicas = &self.replicas;
        let mut places = replicas.places.lock().await;
        places.begin_at(missing.first().copied().unwrap_or_default());
        if !self.is_surveyed {
            self.is_surveyed = replicas.survey(&mut places).await?;
        }
        let known: Vec<u64> = missing.iter().filter_map(|position| places.of(position)).collect();
        let mut found = Vec::with_capacity(known.len());
        for some in known.chunks(CONCURRENT_READS) {
            let questions: Vec<_> = some.iter().map(|seq| GetRequest { seq: *seq, filter: None }).collect();
            let messages = get_all(&replicas.client, &replicas.name, &questions).await?;
            // One whose subject the stream does not tell is passed over, as below.
            let told = messages.into_iter().flatten().filter(|message| message.subject.is_ok());
            found.extend(told.filter_map(|message| replicas.restored(&message.into())));
        }
        Ok(found)
    }

    /// The next record of the log; `None` at the stream's end.
    async fn read(&mut self) -> Result<Option<SourceRecord>, SourceError> {
        while let Some(message) = self.walk.next().await? {
            if let Some(record) = self.replicas.restored(&message) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}
