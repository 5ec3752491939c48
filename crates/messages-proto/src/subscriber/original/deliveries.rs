//! Applies a [`LegacyCopyMatcher`] to a log, one operation at a time.
//!
//! Only the fact that copies exist is stored. So a process that resumes within that history matches the log again from its
//! start, to learn which copies are used.

use std::collections::VecDeque;

use rhio_core::id::{LocalSeq, LogId, OpSeq, PublicKey};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::Slot;

use super::{Counts, LegacyCopyMatcher, MigrationHorizon, Record, Streams, author, fingerprint};
use crate::subscriber::applier::{MAX_STAGED, Write};
use crate::subscriber::readers::{MessageReader, OperationReader, ReadOperation, StoredMessage};

/// The maximum number of copies in one window, at 16 bytes each.
const MAX_WINDOW: usize = 1 << 21;
const MIN_WINDOW: usize = 1 << 15;
/// The total window size, which the node's subscriptions divide among themselves.
const SHARED_WINDOW: usize = 1 << 22;
/// Operations whose outcome is kept for the next session, which repeats those that were not committed.
const MAX_RECENT: usize = 2 * MAX_STAGED;
/// Up to this `max_msgs_per_subject`, which is the longest history of a KV bucket, subjects count as keys.
const MAX_KEY_HISTORY: u64 = 64;

/// The size of each window on a node with this many subscriptions.
pub fn window_share(subscriptions: usize) -> usize {
    (SHARED_WINDOW / subscriptions.max(1)).clamp(MIN_WINDOW, MAX_WINDOW)
}

/// What the destination retained when the session began.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The sequence and timestamp of its oldest message.
    pub oldest: Option<(LocalSeq, u64)>,
    /// The sequence at which it is configured to start.
    pub first_ever: LocalSeq,
    pub max_messages_per_subject: Option<u64>,
}

/// The IO for one log. Implementations send requests and decide nothing.
pub trait Io {
    type Error;
    type Messages: MessageReader<Error = Self::Error>;
    type Operations: OperationReader<Error = Self::Error>;

    /// The lowest epoch among the author's logs of which the subscription has a copy.
    fn first_epoch(&self) -> Option<u64>;

    /// Whether a [comparison](crate::subscriber::dedup) has seen copies in the destination.
    fn is_marked(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    fn retention(&self) -> Retention;

    /// How many copies the window holds.
    fn window(&self) -> usize;

    /// The destination's messages with the log's subjects, as of the start of the session.
    fn read_all_headers(&self) -> Self::Messages;

    /// Those from `first` to `last` inclusive, with their payloads.
    fn read(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages;

    /// The log, with the payloads that the subscription wants.
    fn read_log(&self, after: Option<Head>) -> Self::Operations;

    /// Gives records their local subjects.
    fn map_subjects(&self, records: &mut [Outgoing]);

    /// Reports that matching begins.
    fn report_found(&self, copies: u64);
}

/// One log, and the destination that it is compared with.
pub struct Target<'a, I> {
    pub io: &'a I,
    pub log: &'a LogDescriptor,
    /// The author that the subscription names.
    pub author: PublicKey,
    /// The destination's `Created` time.
    pub created: u64,
    /// The source is a queue, which no longer has what was checkpointed.
    pub is_from_queue: bool,
    /// Messages that the destination has dropped from its start are wanted again.
    pub is_resync: bool,
}

/// Where the destination has copies.
#[derive(Clone, Copy, Debug)]
struct Extent {
    first: LocalSeq,
    last: LocalSeq,
    count: u64,
    /// Bounds the source timestamps of the messages that can have a copy.
    horizon: MigrationHorizon,
}

#[derive(Clone, Copy, Debug)]
struct Scanned {
    log: LogId,
    /// The destination's `Created` time.
    created: u64,
    copies: Option<Extent>,
}

/// The outcome for one operation.
#[derive(Debug)]
struct Matched {
    operation: OpSeq,
    /// The indexes of the skipped records, in ascending order.
    skipped: Vec<usize>,
}

#[derive(Debug)]
struct Matching {
    matcher: LegacyCopyMatcher,
    /// The next sequence of the destination to read.
    unread: LocalSeq,
    /// The last operation that was matched.
    head: Option<Head>,
    recent: VecDeque<Matched>,
}

/// The state of the comparison. It outlives sessions, and an interrupted step resumes.
#[derive(Debug, Default)]
pub struct Deliveries {
    scanned: Option<Scanned>,
    matching: Option<Matching>,
}

impl Deliveries {
    /// Removes the records that the original has delivered. They have their local subjects.
    pub async fn remove_from<I: Io>(&mut self, write: &mut Write, target: &Target<'_, I>) -> Result<(), I::Error> {
        let log = write.operation.log();
        let seq = write.operation.seq();
        if self.scanned.is_some_and(|scanned| scanned.log != log || scanned.created != target.created) {
            *self = Self::default();
        }
        if let Some(matching) = &self.matching
            && matching.head.is_some_and(|head| head.seq >= seq)
        {
            match matching.recent.iter().find(|matched| matched.operation == seq) {
                Some(matched) => {
                    remove(write, &matched.skipped);
                    return Ok(());
                }
                None => self.matching = None,
            }
        }
        let oldest = write.records.iter().map(|record| record.position.time).min();
        let is_within = |horizon: MigrationHorizon| oldest.is_some_and(|oldest| horizon.includes(oldest));
        // The newest copy's time is unknown before the scan, so `u64::MAX` leaves only the migration's time as a bound.
        if self.scanned.is_none() && is_within(target.horizon(u64::MAX)) {
            let copies = Box::pin(target.find_copies()).await?;
            self.scanned = Some(Scanned { log, created: target.created, copies });
        }
        let Some(extent) = self.extent() else { return Ok(()) };
        if self.matching.is_none() && is_within(extent.horizon) {
            self.matching = Some(Matching::new(target, extent));
        }
        let Some(matching) = &mut self.matching else { return Ok(()) };
        Box::pin(matching.replay(seq, target, extent)).await?;
        let skipped = Box::pin(matching.next(&write.operation, &write.records, target, extent)).await?;
        remove(write, &skipped);
        Ok(())
    }

    /// Frees the window, and returns the outcome if there was one. Call it when the log has caught up.
    pub fn finish(&mut self) -> Option<Counts> {
        self.matching.take().map(|matching| matching.matcher.counts())
    }

    /// Like [`Self::finish`], if a checkpoint at this source timestamp is past the last copy.
    pub fn finish_if_passed(&mut self, committed: u64) -> Option<Counts> {
        if self.extent()?.horizon.includes(committed) { None } else { self.finish() }
    }

    fn extent(&self) -> Option<Extent> {
        self.scanned?.copies
    }
}

fn remove(write: &mut Write, skipped: &[usize]) {
    write.records.retain(|record| skipped.binary_search(&record.index).is_err());
}

/// Whether the original has delivered a message of the author with this key, in hex digits.
fn is_copy(message: &StoredMessage, key: &str) -> bool {
    author(&message.headers) == Some(key.as_bytes())
}

/// The records whose payloads match the manifest.
fn verified_records(operation: &Operation, slots: Vec<Slot>) -> Vec<Outgoing> {
    let mut records = Vec::new();
    for (index, (entry, slot)) in operation.records().iter().zip(slots).enumerate() {
        if let Slot::Present(record, parts) = slot
            && record.digest() == entry.digest
        {
            records.push(Outgoing { index, position: entry.position, parts });
        }
    }
    records
}

impl<I: Io> Target<'_, I> {
    /// The migration took place when the author's first log began. A log's `epoch` is that time, in milliseconds.
    fn horizon(&self, newest: u64) -> MigrationHorizon {
        let epoch = self.io.first_epoch().map_or(self.log.epoch, |first| first.min(self.log.epoch));
        MigrationHorizon { migrated: epoch.saturating_mul(1_000_000), newest }
    }

    /// Scans the destination's headers, if it is marked as having copies.
    async fn find_copies(&self) -> Result<Option<Extent>, I::Error> {
        if !self.io.is_marked().await? {
            return Ok(None);
        }
        let key = self.author.to_string();
        let mut found = None;
        let mut messages = self.io.read_all_headers();
        while let Some(message) = messages.next().await? {
            if is_copy(&message, &key) {
                let last = message.local;
                let extent =
                    found.get_or_insert_with(|| Extent { first: last, last, count: 0, horizon: self.horizon(0) });
                extent.last = last;
                extent.count += 1;
                extent.horizon.newest = extent.horizon.newest.max(message.time);
            }
        }
        Ok(found)
    }
}

impl Matching {
    fn new<I: Io>(target: &Target<'_, I>, extent: Extent) -> Self {
        target.io.report_found(extent.count);
        let retention = target.io.retention();
        let (first, oldest) = retention.oldest.filter(|_| !target.is_resync).unwrap_or_default();
        let streams = Streams {
            horizon: extent.horizon,
            source_created: target.log.source().map_or(0, |source| source.created),
            dropped: first.0.saturating_sub(retention.first_ever.0),
            oldest,
            keeps_last: retention.max_messages_per_subject.is_some_and(|max| max <= MAX_KEY_HISTORY),
        };
        let matcher = LegacyCopyMatcher::new(streams, target.io.window());
        Self { matcher, unread: extent.first, head: None, recent: VecDeque::new() }
    }

    /// Matches the operations before `end` that it has not seen.
    async fn replay<I: Io>(&mut self, end: OpSeq, target: &Target<'_, I>, extent: Extent) -> Result<(), I::Error> {
        let mut operations = target.io.read_log(self.head);
        while !target.is_from_queue && self.head.map_or(OpSeq(0), |head| head.seq.next()) < end {
            // The author may have pruned the operations.
            let read = operations.next(None).await?.filter(|read| read.operation.seq() < end);
            let Some(ReadOperation { operation, slots }) = read else { break };
            let mut records = verified_records(&operation, slots);
            target.io.map_subjects(&mut records);
            self.next(&operation, &records, target, extent).await?;
        }
        Ok(())
    }

    /// Matches the next operation. Returns the indexes of the records to skip.
    async fn next<I: Io>(
        &mut self,
        operation: &Operation,
        records: &[Outgoing],
        target: &Target<'_, I>,
        extent: Extent,
    ) -> Result<Vec<usize>, I::Error> {
        while records.first().is_some_and(|first| self.matcher.slide(first.position.time)) {
            self.refill(target, extent).await?;
        }
        let before = operation.before().items;
        let described = records.iter().map(|Outgoing { index, position, parts }| Record {
            subject: &parts.subject,
            fingerprint: fingerprint(&parts.subject, &parts.headers, &parts.payload),
            time: position.time,
            follows_all: position.seq.0 == before.saturating_add(*index as u64 + 1),
        });
        let skips = self.matcher.skips(&described.collect::<Vec<_>>());
        let skipped: Vec<_> =
            records.iter().zip(skips).filter(|(_, skips)| *skips).map(|(record, _)| record.index).collect();
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(Matched { operation: operation.seq(), skipped: skipped.clone() });
        self.head = Some(operation.head());
        Ok(skipped)
    }

    async fn refill<I: Io>(&mut self, target: &Target<'_, I>, extent: Extent) -> Result<(), I::Error> {
        let key = target.author.to_string();
        let mut messages = target.io.read(self.unread, extent.last);
        while self.matcher.has_capacity()
            && let Some(message) = messages.next().await?
        {
            self.unread = message.local.next();
            if is_copy(&message, &key) {
                self.matcher.add(fingerprint(&message.subject, &message.headers, &message.payload), message.time);
            }
        }
        self.matcher.end_refill();
        Ok(())
    }
}
