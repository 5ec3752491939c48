//! The first pass of `rhio verify`: looks up each of the source's messages in the destination stream, to find missing
//! and altered ones. The publishing node lists them page by page, each with its position and a fingerprint.
//!
//! An absent message is *excused* if retention or the subscription's `start` explains it, and *in flight* if it is
//! after the checkpoint. Otherwise it is missing, once the source confirms that it still has it.

use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, ensure};
use rhio_api::model::{Difference, DifferenceKind, Verification};
use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_core::readiness::settings::overrides_retention;
use rhio_messages_proto::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::backfill::BackfillBudget;
use rhio_messages_proto::subscriber::original;
use rhio_messages_proto::verify::content::{Fingerprinter, is_versioned};
use rhio_messages_proto::verify::matches::MatchedSequences;
use rhio_messages_proto::verify::wire::{FingerprintEntry, MAX_BATCH};
use rhio_nats::jetstream::facts::StreamFacts;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::SourceStream;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::progress::Progress;

use super::source::Source;
use crate::provenance::source_position;
use crate::subscriber::recovery::start;
use crate::subscriber::resync::retained;
use crate::subscriber::superseded::{is_evicted, literal_filter};

struct Pass<'a> {
    source: &'a Source<'a>,
    destination: &'a SourceStream,
    report: &'a mut Verification,
    /// Finds destination messages by source position, and loads ranges on demand. An entry's `origin` is a fingerprint.
    index: DestinationIndex,
    fingerprinter: Fingerprinter,
    retention: Retention<'a>,
    /// The subscription's `start` skips the messages up to here.
    start: Option<Position>,
    /// The source sequence of the checkpoint.
    committed: u64,
    last_in_flight: u64,
}

/// Adds the messages that it finds to `matches`. Returns the last source sequence that was in flight, or 0.
pub async fn run(
    source: &Source<'_>,
    destination: &SourceStream,
    committed: u64,
    matches: &mut MatchedSequences,
    report: &mut Verification,
    progress: &Progress,
) -> Result<u64> {
    let index = build_index(source, destination, progress).await?;
    let start = match source.replica() {
        Some(replica) => start::watermark(&source.cx.state, source.subscription, &replica.descriptor).await?,
        None => None,
    };
    let fingerprinter = Fingerprinter { salt: fastrand::u64(..), deep: report.deep };
    let retention = Retention { source, limits: destination.info(), first: 1 };
    let mut pass =
        Pass { source, destination, report, index, fingerprinter, retention, start, committed, last_in_flight: 0 };
    let mut after = source.stream.first_seq.saturating_sub(1);
    progress.phase("comparing with the source", Some(source.stream.last_seq.saturating_sub(after)));
    while after < source.stream.last_seq {
        let (through, page) = source.list(after, fingerprinter).await?;
        let absent = pass.compare(page, matches).await?;
        Box::pin(pass.explain(absent)).await?;
        progress.add(through - after);
        after = through;
    }
    Ok(pass.last_in_flight)
}

async fn build_index(source: &Source<'_>, destination: &SourceStream, progress: &Progress) -> Result<DestinationIndex> {
    progress.phase("indexing the destination", None);
    let mut index = DestinationIndex::default();
    let author = source.subscription.author.to_string();
    // Only a `deep` comparison reads payloads.
    let mut walk = destination.read_range(&source.local_filter, 1..=destination.extent().last, Content::HeadersOnly);
    while let Some(message) = walk.next().await? {
        ensure!(
            original::author(&message.headers) != Some(author.as_bytes()),
            "the destination holds messages from the original rhio, which do not name their source sequence"
        );
        index.add_to_zone_map(LocalSeq(message.seq), source_position(&message));
        progress.add(1);
    }
    Ok(index)
}

impl Pass<'_> {
    /// Returns the entries that the destination lacks.
    async fn compare(
        &mut self,
        mut page: Vec<FingerprintEntry>,
        matches: &mut MatchedSequences,
    ) -> Result<Vec<FingerprintEntry>> {
        // The index reloads whenever a lookup goes back in time.
        page.sort_by_key(|listed| listed.position.time);
        let mut absent = Vec::new();
        for listed in page {
            let Some(entry) = self.find(listed.position).await? else {
                absent.push(listed);
                continue;
            };
            if matches.insert(entry.local.0)? {
                self.report.compared += 1;
                if entry.origin != listed.fingerprint as usize {
                    Box::pin(self.record_altered(listed.seq, entry.local.0)).await?;
                }
            }
        }
        Ok(absent)
    }

    async fn find(&mut self, position: Position) -> Result<Option<IndexedMessage>> {
        loop {
            match self.index.lookup(position) {
                IndexLookup::Load(first, last) => Box::pin(self.load(first.0..=last.0)).await?,
                IndexLookup::Found(entry) => return Ok(Some(entry)),
                IndexLookup::Absent => return Ok(None),
            }
        }
    }

    async fn load(&mut self, range: RangeInclusive<u64>) -> Result<()> {
        let content = if self.fingerprinter.deep { Content::WithPayloads } else { Content::HeadersOnly };
        let mut walk = self.destination.read_range(&self.source.local_filter, range, content);
        while let Some(message) = walk.next().await? {
            let subject = self.source.subscription.subjects.to_source(&message.subject).unwrap_or_default();
            let origin = self.fingerprinter.of(&subject, &message.headers, walk.payload(&message)) as usize;
            self.index.insert(source_position(&message), IndexedMessage { local: LocalSeq(message.seq), origin });
        }
        Ok(())
    }

    /// Reads the subject only if the report lists the difference.
    async fn record_altered(&mut self, seq: u64, local: u64) -> Result<()> {
        let kind = DifferenceKind::Altered;
        let at = self.report.differences.len();
        self.report.record(Difference { kind, name: None, source_sequence: Some(seq), local_sequence: Some(local) });
        if let Some(difference) = self.report.differences.get_mut(at) {
            let message = self
                .destination
                .read_range(&self.source.local_filter, local..=local, Content::HeadersOnly)
                .next()
                .await?;
            difference.name = message.map(|message| String::from_utf8_lossy(&message.subject).into_owned());
        }
        Ok(())
    }

    /// Counts each absent message as excused, in flight or missing.
    async fn explain(&mut self, mut absent: Vec<FingerprintEntry>) -> Result<()> {
        if absent.is_empty() {
            return Ok(());
        }
        let count = absent.len();
        let start = self.start;
        let not_before = self.retention.not_before().await?;
        // Excuses checkpointed messages that the destination's limits have removed, and those that `start` skips.
        absent.retain(|listed| {
            (listed.seq > self.committed || listed.position.time >= not_before)
                && start.is_none_or(|start| !precedes(listed.position, start))
        });
        self.report.excused += (count - absent.len()) as u64;
        for batch in absent.chunks(MAX_BATCH) {
            self.confirm(batch).await?;
        }
        Ok(())
    }

    async fn confirm(&mut self, batch: &[FingerprintEntry]) -> Result<()> {
        let sequences = batch.iter().map(|listed| listed.seq).collect();
        let responses = self.source.check(sequences).await?;
        for (listed, stored) in batch.iter().zip(responses) {
            let Some(stored) = stored.filter(|stored| stored.time == listed.position.time) else {
                self.report.excused += 1;
                continue;
            };
            let subject =
                self.source.subscription.subjects.to_local(&stored.subject).context("a subject has no local name")?;
            if listed.seq > self.committed {
                self.report.in_flight += 1;
                self.last_in_flight = self.last_in_flight.max(listed.seq);
            } else if self.retention.is_superseded(&subject, listed.position, stored.is_tombstone).await? {
                self.report.excused += 1;
            } else {
                let kind = DifferenceKind::Missing;
                let name = Some(String::from_utf8_lossy(&subject).into_owned());
                self.report.compared += 1;
                self.report.record(Difference { kind, name, source_sequence: Some(listed.seq), local_sequence: None });
            }
        }
        Ok(())
    }
}

/// Checks whether the destination's own retention explains a missing message. It reads the destination again for each
/// query, because that keeps evicting during a comparison.
struct Retention<'a> {
    source: &'a Source<'a>,
    limits: StreamFacts,
    /// No earlier local sequence holds a message of the source.
    first: u64,
}

impl Retention<'_> {
    /// Whether the destination is the copy of a whole stream, and is meant to keep whatever its source keeps.
    fn has_sources_limits(&self) -> bool {
        let subscription = self.source.subscription;
        subscription.source_stream.is_some() && subscription.create().is_some_and(|it| !overrides_retention(&it))
    }

    /// The source timestamp before which the stream's age, count and byte limits have removed messages.
    async fn not_before(&mut self) -> Result<u64> {
        let source = self.source;
        if self.has_sources_limits() {
            let max_age = source.stream.limit("max_age").unwrap_or(u64::MAX);
            return Ok(now_nanos().saturating_sub(max_age));
        }
        let stream = SourceStream::open(&source.cx.client, &self.limits.name, &source.local_filter).await?;
        let mut walk = stream.read_range(&source.local_filter, self.first..=stream.extent().last, Content::HeadersOnly);
        let mut oldest = u64::MAX;
        while let Some(message) = walk.next().await? {
            self.first = message.seq;
            if source.is_origin_of(&message) {
                oldest = source_position(&message).time;
                break;
            }
        }
        Ok(BackfillBudget::new(retained(&stream.info(), Some(oldest)), now_nanos()).not_before)
    }

    /// Whether later messages on the local subject have replaced the one at `position`.
    async fn is_superseded(&self, subject: &[u8], position: Position, is_tombstone: bool) -> Result<bool> {
        let client = &self.source.cx.client;
        let stream = &self.limits.name;
        let Some(filter) = literal_filter(subject).filter(|_| self.limits.replaces) else { return Ok(false) };
        if is_versioned(subject) {
            // Only the last message of a KV key or of an object's metadata counts. A key without messages is as deleted
            // as one with a tombstone.
            let last = client.last_stored(stream, filter.as_str()).await?;
            return Ok(last.map_or(is_tombstone, |last| source_position(&last).time >= position.time));
        }
        let per_subject = self.source.stream.limit("max_msgs_per_subject").unwrap_or(u64::MAX);
        if self.has_sources_limits() && self.limits.max_messages_per_subject.is_some_and(|own| own < per_subject) {
            return Ok(false);
        }
        let precedes = |first: &ScannedMessage| self.source.is_origin_of(first) && source_position(first) < position;
        Ok(is_evicted(self.source.cx, &self.limits, &filter, &precedes).await?)
    }
}
