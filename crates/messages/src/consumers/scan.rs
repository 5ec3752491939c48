//! Scans a destination stream's headers to translate the source site's ack floors into local sequences, for site failover.
//!
//! Each message is *located*, which gives its sequence at the source: from rhio's `X-Rhio-Source` header where that is
//! comparable, and otherwise with a `stream-locate` request. The messages are passed to one cursor per consumer, which
//! stops at the first that is not known to be acknowledged. A message has no source sequence if retention has removed
//! it there (`Dropped`), or if nothing shows that the source ever had it (`Absent`).

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use rhio_core::headers;
use rhio_core::id::LogId;
use rhio_core::subject::Filter;
use rhio_messages_proto::consumers::cursor::{ConsumerCursor, DestinationVisitor, Location};
use rhio_nats::read::range::RangeReader;
use rhio_nats::read::{Content, ScannedMessage};
use tokio::time::Instant;

use super::destination::Destination;
use super::locate::{self, MAX_MESSAGES, Query};
use crate::consumer_state::BackwardScan;
use crate::description::DescribedStream;
use crate::provenance::{position_in, source_position};
use crate::subscription::Subscription;

/// Cursors at most this many sequences apart share one read of the stream.
const MAX_GAP: u64 = 4096;
/// The first batch is small, because a cursor often stops at its first message.
const FIRST_BATCH: usize = 64;
/// Sequences in the first window of a backward scan. Each further window doubles.
const FIRST_WINDOW: u64 = 1024;
const MAX_WINDOW: u64 = 65_536;
/// Bytes of subjects in a batch, which keeps a locate request within one frame.
const MAX_SUBJECT_BYTES: usize = 512 << 10;

/// Locates the destination's messages in one source stream.
pub struct Scanner<'a> {
    destination: &'a Destination<'a>,
    source: &'a DescribedStream,
    author: String,
    /// Only messages with a later source timestamp carry a sequence that is comparable with the snapshot's floors.
    comparable_after: u64,
    /// The id of the source's current signed log, for locate requests. `None` if the source is unreachable.
    log: Option<LogId>,
    /// The source is also asked whether it still has the messages whose headers give their sequence.
    confirms_headers: bool,
}

struct Message {
    seq: u64,
    subject: Bytes,
    location: Location,
    /// The request that can resolve an unknown location.
    query: Option<Query>,
    /// Its header shows that the source has had it.
    is_from_source: bool,
}

impl<'a> Scanner<'a> {
    pub fn new(destination: &'a Destination<'a>, source: &'a DescribedStream, source_replied: bool) -> Self {
        let live: Vec<LogId> =
            source.logs.iter().filter(|log| !log.closed).filter_map(|log| log.id.parse().ok()).collect();
        Self {
            destination,
            source,
            author: destination.subscription.author.to_string(),
            comparable_after: comparable_after(destination.subscription, &source.incarnation, &live),
            log: live.first().copied().filter(|_| source_replied),
            confirms_headers: false,
        }
    }

    /// A slower scanner, which notices the messages that the source has removed since it sent them.
    pub fn confirming(self) -> Self {
        Self { confirms_headers: true, ..self }
    }

    /// Scans for about `budget`. Each group of nearby cursors gets a share, so that a distant one delays no other.
    pub async fn advance<V: DestinationVisitor>(&self, mut cursors: Vec<&mut V>, budget: Duration) -> Result<()> {
        cursors.retain(|cursor| !cursor.is_done());
        cursors.sort_by_key(|cursor| std::cmp::Reverse(cursor.start()));
        let groups: Vec<_> = cursors.chunk_by_mut(|a, b| a.start() - b.start() <= MAX_GAP).collect();
        let started = Instant::now();
        let mut left = u32::try_from(groups.len())?;
        for group in groups {
            self.advance_group(group, budget.saturating_sub(started.elapsed()) / left).await?;
            left -= 1;
        }
        Ok(())
    }

    async fn advance_group<V: DestinationVisitor>(&self, cursors: &mut [&mut V], budget: Duration) -> Result<()> {
        let stream = &self.destination.stream;
        let started = Instant::now();
        let first = cursors.iter().map(|cursor| cursor.start()).min().unwrap_or(1);
        let last = stream.extent().last;
        let mut walk = stream.read_range(&Filter::parse(">")?, first..=last, Content::HeadersOnly);
        let mut len = FIRST_BATCH;
        loop {
            let mut batch = self.read(&mut walk, len).await?;
            self.locate(&mut batch, cursors).await;
            for cursor in cursors.iter_mut() {
                batch.iter().for_each(|message| cursor.visit(message.seq, &message.subject, message.location));
                if batch.last().is_none_or(|message| message.seq == last) {
                    cursor.finish(last);
                }
            }
            if cursors.iter().all(|cursor| cursor.is_done()) || started.elapsed() >= budget {
                return Ok(());
            }
            len = MAX_MESSAGES;
        }
    }

    /// Scans backwards from a cursor, and moves it to the earliest unacknowledged message. The scan ends at a window
    /// that reaches the ack floor and has no message above it. With `is_exhaustive`, it goes on to the stream's start.
    pub async fn scan_backward(
        &self,
        backward: &mut BackwardScan,
        cursor: &mut ConsumerCursor,
        deadline: Instant,
    ) -> Result<()> {
        let start = self.destination.stream.extent().first.max(1);
        let mut width = FIRST_WINDOW;
        while !backward.is_done && backward.checked > start {
            let first = backward.checked.saturating_sub(width).max(start);
            if Instant::now() >= deadline || !self.check_window(first, backward, cursor).await? {
                return Ok(());
            }
            width = (width * 2).min(MAX_WINDOW);
        }
        backward.is_done = true;
        Ok(())
    }

    /// Extends a backward scan to sequence `first`. Returns whether the source has located every message.
    async fn check_window(&self, first: u64, backward: &mut BackwardScan, cursor: &mut ConsumerCursor) -> Result<bool> {
        let mut walk = self.destination.stream.read_range(
            &Filter::parse(">")?,
            first..=backward.checked - 1,
            Content::HeadersOnly,
        );
        // `all` has no filters, because messages outside the consumer's filters also show where the ack floor is.
        let mut all = ConsumerCursor::new(Vec::new(), cursor.floor, first);
        let selected = ConsumerCursor::new(cursor.filters.clone(), cursor.floor, first);
        let mut is_acknowledged = true;
        loop {
            let mut batch = self.read(&mut walk, MAX_MESSAGES).await?;
            if batch.is_empty() {
                break;
            }
            self.locate(&mut batch, &[&mut all]).await;
            for message in batch {
                let seq = match message.location {
                    Location::At(seq) => seq,
                    Location::Unknown => return Ok(false),
                    Location::Dropped | Location::Absent => continue,
                };
                backward.has_reached_floor |= seq <= cursor.floor.max(self.source.first_seq);
                is_acknowledged &= seq <= cursor.floor;
                if seq > cursor.floor && selected.wants(message.seq, &message.subject) {
                    cursor.next = cursor.next.min(message.seq);
                }
            }
        }
        backward.checked = first;
        backward.is_done = is_acknowledged && backward.has_reached_floor && !backward.is_exhaustive;
        Ok(true)
    }

    async fn read(&self, walk: &mut RangeReader, len: usize) -> Result<Vec<Message>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < len && bytes < MAX_SUBJECT_BYTES {
            let Some(message) = walk.next().await? else { break };
            let in_header = self.sequence_in_header(&message);
            let (location, query) = match in_header {
                Some(seq) if !self.confirms_headers || seq > self.source.last_seq => (Location::At(seq), None),
                _ => self.query(&message).map_or((Location::Absent, None), |query| (Location::Unknown, Some(query))),
            };
            bytes += message.subject.len().max(query.as_ref().map_or(0, |query| query.subject.len()));
            // A copy, so that the batch does not keep the read buffers alive.
            let subject = Bytes::copy_from_slice(&message.subject);
            batch.push(Message { seq: message.seq, subject, location, query, is_from_source: in_header.is_some() });
        }
        Ok(batch)
    }

    /// The source sequence of a message that this subscription has replicated from the described stream.
    fn sequence_in_header(&self, message: &ScannedMessage) -> Option<u64> {
        let position = position_in(message, &self.author, &self.source.incarnation)?;
        let is_comparable = position.time > self.comparable_after
            && self.destination.subscription.local_filter.matches(&message.subject);
        is_comparable.then_some(position.seq.0)
    }

    fn query(&self, message: &ScannedMessage) -> Option<Query> {
        let subject = self.destination.subscription.subjects.to_source(&message.subject)?;
        let author = match headers::get(&message.headers, headers::PUBLIC_KEY) {
            Some(key) => String::from_utf8_lossy(key.get(..self.author.len())?).into_owned(),
            None => self.destination.cx.me.to_string(),
        };
        let position = source_position(message);
        let subject = String::from_utf8_lossy(&subject).into_owned();
        Some(Query { seq: position.seq.0, time: position.time, subject, author })
    }

    /// Requests from the source the locations that a cursor needs. Without a response they stay unknown.
    async fn locate<V: DestinationVisitor>(&self, batch: &mut [Message], cursors: &[&mut V]) {
        let mut queries = Vec::new();
        let mut slots = Vec::new();
        for message in batch {
            if let Some(query) = message.query.take()
                && cursors.iter().any(|cursor| cursor.wants(message.seq, &message.subject))
            {
                queries.push(query);
                slots.push(message);
            }
        }
        let Some(log) = self.log.filter(|_| !queries.is_empty()) else { return };
        let located = locate::request(self.destination.cx, &self.destination.subscription.author, log, queries).await;
        for (message, location) in slots.into_iter().zip(located.unwrap_or_default()) {
            let is_removed = message.is_from_source && location == Location::Absent;
            message.location = if is_removed { Location::Dropped } else { location };
        }
    }
}

/// The source timestamp after which header sequences are comparable with ack floors. A source that has lost its newest
/// messages reuses their sequences and starts a new signed log. So the messages of earlier logs are not comparable, and
/// none is once a later log has replaced a `live` one, that is, one which was open in the snapshot.
fn comparable_after(subscription: &Subscription, incarnation: &str, live: &[LogId]) -> u64 {
    let stored =
        subscription.replicas.all().into_iter().filter(|stored| stored.descriptor.incarnation() == incarnation);
    let (current, others): (Vec<_>, Vec<_>) = stored.partition(|stored| live.contains(&stored.log));
    let is_replaced = others.iter().any(|other| {
        current.iter().any(|live| {
            live.descriptor.about == other.descriptor.about && live.descriptor.epoch < other.descriptor.epoch
        })
    });
    if is_replaced || current.is_empty() {
        return u64::MAX;
    }
    others.iter().map(|other| other.end().borrow().through.time).max().unwrap_or(0)
}
