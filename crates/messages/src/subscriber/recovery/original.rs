//! Skips the messages that the *original* rhio, the implementation that this one replaces, delivered before a migration.
//!
//! Its messages in the destination (*copies*) have no source position, so [`LegacyCopyMatcher`] recognises them by content, in a
//! sliding window. The author's signed log is matched one entry (*operation*) at a time. Only the fact that copies exist is
//! stored, so a process that resumes within that history matches the log again from its start, to learn which are used.

use std::collections::VecDeque;

use rhio_core::id::{LocalSeq, LogId, OpSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::messages::subscriber::applier::{Outgoing, Write};
use rhio_core::messages::subscriber::original::{self, Counts, LegacyCopyMatcher, MigrationHorizon, Record, Streams};
use rhio_core::wire::{Floor, Slot};
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::{Sink, SinkError};
use rhio_net::connection::Connection;
use tracing::{info, warn};

use crate::subscriber::error::ApplyError;
use crate::subscriber::manifests::ManifestReader;
use crate::{Context, Subscription, records};

/// The maximum number of copies in one window, at 16 bytes each.
const MAX_WINDOW: usize = 1 << 21;
const MIN_WINDOW: usize = 1 << 15;
/// The total window size, which the node's subscriptions divide among themselves.
const SHARED_WINDOW: usize = 1 << 22;
/// Operations whose outcome is kept for the next session, which repeats those that were not committed.
const MAX_RECENT: usize = 2 * rhio_core::messages::subscriber::applier::MAX_STAGED;
/// Up to this `max_msgs_per_subject`, which is the longest history of a KV bucket, subjects count as keys.
const MAX_KEY_HISTORY: u64 = 64;

/// One log, and the destination that it is compared with.
pub struct Target<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    pub log: &'a LogDescriptor,
    /// The source is a work-queue or interest stream, which no longer has what was checkpointed.
    pub is_from_queue: bool,
    pub connection: &'a Connection,
    /// The destination stream's id, which is the first `Created` time under which rhio saw it.
    pub destination: u64,
    /// The source positions up to which the subscription wants no messages.
    pub floors: Vec<Floor>,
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

#[derive(Debug)]
struct Matching {
    matcher: LegacyCopyMatcher,
    /// The next sequence of the destination to read.
    unread: LocalSeq,
    /// The last operation that was matched.
    head: Option<Head>,
    /// The indexes of the skipped records of the latest operations.
    recent: VecDeque<(OpSeq, Vec<usize>)>,
}

/// The state of the comparison. It outlives sessions, and an interrupted step resumes.
#[derive(Debug, Default)]
pub struct OriginalDeliveries {
    /// The log and the destination's `Created` time that were scanned, and the copies that were found.
    scanned: Option<((LogId, u64), Option<Extent>)>,
    matching: Option<Matching>,
}

impl OriginalDeliveries {
    /// Removes the records that the original has delivered. They have their local subjects.
    pub async fn remove_from(&mut self, write: &mut Write, target: &Target<'_>, sink: &Sink) -> Result<(), ApplyError> {
        let key = (write.operation.log(), sink.created());
        let seq = write.operation.seq();
        if self.scanned.is_some_and(|(of, _)| of != key) {
            *self = Self::default();
        }
        if let Some(matching) = &self.matching
            && matching.head.is_some_and(|head| head.seq >= seq)
        {
            match matching.recent.iter().find(|(of, _)| *of == seq) {
                Some((_, skipped)) => {
                    write.records.retain(|record| skipped.binary_search(&record.index).is_err());
                    return Ok(());
                }
                None => self.matching = None,
            }
        }
        let oldest = write.records.iter().map(|record| record.position.time).min();
        let is_within = |horizon: MigrationHorizon| oldest.is_some_and(|oldest| horizon.includes(oldest));
        // The newest copy's time is unknown before the scan, so `u64::MAX` leaves only the migration's time as a bound.
        if self.scanned.is_none() && is_within(target.horizon(u64::MAX)) {
            self.scanned = Some((key, Box::pin(target.find_copies(sink)).await?));
        }
        let Some((_, Some(extent))) = self.scanned else { return Ok(()) };
        if self.matching.is_none() && is_within(extent.horizon) {
            self.matching = Some(Matching::new(target, sink, extent));
        }
        let Some(matching) = &mut self.matching else { return Ok(()) };
        Box::pin(matching.replay(seq, target, sink, extent)).await?;
        let skipped = Box::pin(matching.next(&write.operation, &write.records, target, sink, extent)).await?;
        write.records.retain(|record| skipped.binary_search(&record.index).is_err());
        Ok(())
    }

    /// Reports the outcome and frees the window, once the log has caught up or is committed past the last copy.
    /// `committed` is the source timestamp of the checkpoint, in nanoseconds.
    pub fn finish(&mut self, subscription: &Subscription, committed: u64, has_caught_up: bool) {
        let Some((_, Some(extent))) = self.scanned else { return };
        let Some(matching) = self.matching.take_if(|_| has_caught_up || !extent.horizon.includes(committed)) else {
            return;
        };
        let Counts { recognized, expired, missing, unverified } = matching.matcher.counts();
        info!(
            parent: subscription.status.span(),
            code = "original_messages_recognized",
            messages = recognized,
            expired,
            missing,
            "skipped the messages that the original rhio has delivered, and replicated those that were missing"
        );
        if unverified > 0 {
            warn!(
                parent: subscription.status.span(),
                code = "original_messages_unverified",
                at_most = unverified,
                "replicated messages that the original rhio may have delivered too far out of order to be recognized; \
                 none is lost, but consumers may see these twice"
            );
        }
    }
}

impl Target<'_> {
    /// The migration took place when the author's first log began. A log's `epoch` is that time, in milliseconds.
    fn horizon(&self, newest: u64) -> MigrationHorizon {
        let epochs = self.subscription.replicas.all().into_iter().map(|replica| replica.descriptor.epoch);
        MigrationHorizon { migrated: epochs.fold(self.log.epoch, u64::min).saturating_mul(1_000_000), newest }
    }

    fn copy_test(&self) -> impl Fn(&ScannedMessage) -> bool + use<> {
        let author = self.subscription.author.to_string();
        move |message| original::author(&message.headers) == Some(author.as_bytes())
    }

    /// Scans the destination's headers, if it is marked as having copies.
    async fn find_copies(&self, sink: &Sink) -> Result<Option<Extent>, ApplyError> {
        let marker = records::original(&self.subscription.stream, self.destination, self.subscription.author);
        if self.cx.state.inherited_record::<bool>(&marker).await?.is_none() {
            return Ok(None);
        }
        let is_copy = self.copy_test();
        let mut found = None;
        let filter = self.subscription.local_filter_of(self.log);
        let mut walk = sink.read_headers(&filter, LocalSeq(1), sink.last_seq_at_open());
        while let Some(message) = walk.next().await.map_err(SinkError::from)? {
            if is_copy(&message) {
                let last = LocalSeq(message.seq);
                let extent =
                    found.get_or_insert_with(|| Extent { first: last, last, count: 0, horizon: self.horizon(0) });
                (extent.last, extent.count) = (last, extent.count + 1);
                extent.horizon.newest = extent.horizon.newest.max(message.time);
            }
        }
        Ok(found)
    }
}

impl Matching {
    fn new(target: &Target<'_>, sink: &Sink, extent: Extent) -> Self {
        info!(
            parent: target.subscription.status.span(),
            code = "original_messages_found",
            messages = extent.count,
            "destination stream contains messages that the original rhio delivered; comparing them with the author's"
        );
        let (first, oldest) = sink.oldest().filter(|_| !target.is_resync).unwrap_or_default();
        let streams = Streams {
            horizon: extent.horizon,
            source_created: target.log.source().map_or(0, |source| source.created),
            dropped: first.0.saturating_sub(sink.configured_first_seq().0),
            oldest,
            keeps_last: sink.info().max_messages_per_subject.is_some_and(|max| max <= MAX_KEY_HISTORY),
        };
        let share = (SHARED_WINDOW / target.cx.registry.subscriptions().len().max(1)).clamp(MIN_WINDOW, MAX_WINDOW);
        let window = failpoint::setting("RHIO_TEST_ORIGINAL_WINDOW").map_or(share, |window| window as usize);
        let matcher = LegacyCopyMatcher::new(streams, window);
        Self { matcher, unread: extent.first, head: None, recent: VecDeque::new() }
    }

    /// Matches the operations before `end` that it has not seen.
    async fn replay(&mut self, end: OpSeq, target: &Target<'_>, sink: &Sink, extent: Extent) -> Result<(), ApplyError> {
        let subscription = target.subscription;
        let mut reader = ManifestReader::new(target.connection, target.log, &subscription.filter, self.head)
            .with_payloads_above(target.floors.clone());
        while !target.is_from_queue && self.head.map_or(OpSeq(0), |head| head.seq.next()) < end {
            // The author may have pruned the operations.
            let Some((operation, slots)) = reader.next_with_slots(None).await?.filter(|(next, _)| next.seq() < end)
            else {
                break;
            };
            let verified = |(index, (entry, slot)): (usize, (&ManifestEntry, Slot))| match slot {
                Slot::Present(record, parts) if record.digest() == entry.digest => {
                    Some(Outgoing { index, position: entry.position, parts })
                }
                _ => None,
            };
            let mut records: Vec<_> = operation.records().iter().zip(slots).enumerate().filter_map(verified).collect();
            subscription.map_records(&mut records);
            self.next(&operation, &records, target, sink, extent).await?;
        }
        Ok(())
    }

    /// Matches the next operation. Returns the indexes of the records to skip.
    async fn next(
        &mut self,
        operation: &Operation,
        records: &[Outgoing],
        target: &Target<'_>,
        sink: &Sink,
        extent: Extent,
    ) -> Result<Vec<usize>, SinkError> {
        // `slide` advances the window to this source time, and returns whether it must be refilled with copies.
        while records.first().is_some_and(|first| self.matcher.slide(first.position.time)) {
            let is_copy = target.copy_test();
            let mut walk = sink.read(&target.subscription.local_filter_of(target.log), self.unread, extent.last);
            while self.matcher.has_capacity()
                && let Some(message) = walk.next().await?
            {
                self.unread = LocalSeq(message.seq).next();
                if is_copy(&message) {
                    let fingerprint = original::fingerprint(&message.subject, &message.headers, &message.payload);
                    self.matcher.add(fingerprint, message.time);
                }
            }
            self.matcher.end_refill();
        }
        let before = operation.before().items;
        let described = records.iter().map(|Outgoing { index, position, parts }| Record {
            subject: &parts.subject,
            fingerprint: original::fingerprint(&parts.subject, &parts.headers, &parts.payload),
            time: position.time,
            // Whether the log lists every message that the source has ever stored before this one.
            follows_all: position.seq.0 == before.saturating_add(*index as u64 + 1),
        });
        let skips = self.matcher.skips(&described.collect::<Vec<_>>());
        let skipped: Vec<_> =
            records.iter().zip(skips).filter(|(_, skips)| *skips).map(|(record, _)| record.index).collect();
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back((operation.seq(), skipped.clone()));
        self.head = Some(operation.head());
        Ok(skipped)
    }
}
