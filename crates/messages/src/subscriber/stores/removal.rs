//! Finds the removals to replicate: subject rollups, and KV deletes that the source has compacted away.
//!
//! A *gap* is a source sequence that did not arrive, and may have been a delete marker. Only a destination with
//! `allow_rollup_hdrs` takes part, and only within the subjects that are both published and subscribed.
//! `Nats-Rollup: all` is never forwarded: it would empty the stream. Of two overlapping subscriptions, only the primary
//! writes the subjects that both match.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::headers;
use rhio_core::id::SourceSeq;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::losses::Lost;
use rhio_core::log::operation::Operation;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_nats::sink::{Sink, SinkError, is_queryable};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::EntryStatus;
use tokio::time::Instant;

use super::keys::KeyPolicy;
use super::markers::{MAX_KEYS, Markers};
use super::metadata::is_metadata;
use super::objects::ObjectCleaner;
use super::purger::Purger;
use super::uploads::Prober;
use crate::{Context, Subscription};

/// How long the index of keys is used. Other writers may add keys meanwhile.
const INDEX_TTL: Duration = Duration::from_secs(60);

pub struct Removal {
    pub purger: Purger,
    /// `None` unless the destination is an object store.
    pub objects: Option<ObjectCleaner>,
    /// The gaps of the operation that was [started](Self::begin) last.
    pub gaps: Gaps,
    /// The subscription's filter covers the whole log, and no primary writes a part of it.
    is_whole: bool,
    /// The KV subjects in scope, if the destination has any.
    kv: Option<Filter>,
    /// The possible delete markers of the destination's keys, and when those were read.
    markers: Option<(Markers, Instant)>,
    /// The last source message that the log has covered; `None` before its first operation.
    through: Option<SourceSeq>,
    /// Source messages up to this time were published while this node was offline. `None` for a log that starts here.
    offline_until: Option<u64>,
}

/// The source sequences that an operation lacks.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The highest one.
    pub last: Option<SourceSeq>,
    /// The delete markers among them that could be reconstructed.
    pub recovered: Vec<Outgoing>,
    /// How many the author never signed.
    unsigned: u64,
    /// How many it signed and did not send, except those in `recovered`.
    unsent: u64,
}

impl Gaps {
    fn of(write: &Write, after: Option<SourceSeq>) -> Self {
        let signed = write.operation.records().len() as u64;
        let end = write.operation.through().seq.0;
        let after = after.map_or(write.operation.first().seq.0.saturating_sub(1), |after| after.0);
        let tail = write.records.iter().rev().zip((0..=end).rev());
        let last = end.saturating_sub(tail.take_while(|(record, seq)| record.position.seq.0 == *seq).count() as u64);
        Self {
            last: (last > after).then_some(SourceSeq(last)),
            unsigned: end.saturating_sub(after).saturating_sub(signed),
            unsent: signed.saturating_sub(write.records.len() as u64),
            recovered: Vec::new(),
        }
    }
}

impl Removal {
    /// `None` if the destination allows no rollups, or if a primary writes all of this subscription's subjects.
    pub fn new(cx: &Context, subscription: &Subscription, log: &LogState, sink: &Sink) -> Option<Self> {
        let incarnation = log.descriptor.incarnation();
        let log_filter = log.descriptor.filter()?;
        let scope =
            subscription.to_local(log_filter).filter(|_| sink.allows_rollups() && !subscription.scope.is_covered())?;
        // In a work-queue or interest stream, a missing message was consumed and is not the removal of a key or object.
        let part = |subjects: &str| {
            let part = scope.intersection(&Filter::parse(subjects).ok()?)?;
            (sink.captures_any(&part) && !log.consumed && !sink.capabilities().is_queue).then_some(part)
        };
        let kv = part("$KV.>");
        let has_objects = part("$O.*.M.>").is_some();
        let purger = Purger::new(cx.client.clone(), sink.remover(), subscription.stream.clone(), scope);
        let replicas = subscription.replicas.all().into_iter();
        let replicas = replicas.filter(|replica| {
            replica.descriptor.incarnation() == incarnation && replica.descriptor.filter() == Some(log_filter)
        });
        let objects = replicas.max_by_key(|replica| replica.descriptor.epoch).filter(|_| has_objects).map(|replica| {
            let prober = Prober {
                links: cx.replication.links.clone(),
                state: Arc::clone(&cx.state),
                author: subscription.author,
                log: replica.log,
                commits: replica.subject.clone(),
                subjects: subscription.subjects.clone(),
            };
            ObjectCleaner::start(purger.clone(), prober, subscription.status.clone(), incarnation.clone())
        });
        let is_whole =
            subscription.filter.covers(log_filter) && subscription.scope.primaries_in(log_filter).next().is_none();
        let gaps = Gaps::default();
        Some(Self { is_whole, purger, objects, kv, markers: None, through: None, offline_until: None, gaps })
    }

    /// Records an operation's gaps. `write` must still have all received records.
    pub fn begin(&mut self, subscription: &Subscription, write: &Write) {
        let operation = &write.operation;
        if self.through.is_none() {
            let end = subscription.replicas.find(operation.log()).map(|replica| *replica.end().borrow());
            self.through = end.filter(|end| end.head.is_some()).map(|end| end.through.seq);
            self.offline_until = self.through.map(|_| now_nanos().max(operation.first().time));
        }
        self.gaps = Gaps::of(write, self.through.replace(operation.through().seq));
        self.markers.take_if(|(_, read_at)| read_at.elapsed() > INDEX_TTL);
    }

    /// Whether a gap may be a delete marker, and the destination's keys have to be [indexed](Self::index_keys) first.
    pub fn needs_index(&self) -> bool {
        self.kv.is_some() && self.gaps.unsent > 0 && self.markers.is_none()
    }

    pub async fn index_keys(&mut self, subscription: &Subscription) -> Result<(), SinkError> {
        let Some(kv) = &self.kv else { return Ok(()) };
        let mut markers = Markers::new(subscription.subjects.clone());
        for key in self.purger.subjects(kv.as_str(), MAX_KEYS).await? {
            markers.add(key.as_bytes());
        }
        self.markers = Some((markers, Instant::now()));
        Ok(())
    }

    /// Reconstructs the delete markers in the operation's gaps. The log still has each unsent message's digest, which
    /// `markers` compares with the digests of the possible markers of every known key.
    pub fn recover_markers(&mut self, subscription: &Subscription, write: &Write) {
        let Some((markers, _)) = &mut self.markers else { return };
        let keys = write.records.iter().map(|record| &record.parts.subject);
        keys.filter(|subject| subject.starts_with(b"$KV.") && is_queryable(subject)).for_each(|key| markers.add(key));
        // The filters of the subjects that primaries write. Their markers are left to those subscriptions.
        let of_primaries = subscription.local_watermarks(&[]);
        let mut received = write.records.iter().map(|record| record.index).peekable();
        for (index, entry) in write.operation.records().iter().enumerate() {
            if received.next_if_eq(&index).is_none()
                && let Some(parts) = markers.find(&entry.digest)
                && !of_primaries.iter().any(|watermark| watermark.filter.matches(&parts.subject))
            {
                self.gaps.recovered.push(Outgoing { index, position: entry.position, parts });
                self.gaps.unsent = self.gaps.unsent.saturating_sub(1);
            }
        }
    }

    /// Reports the gaps that may hide a KV delete from while this node was offline.
    pub fn report_gaps(&self, status: &EntryStatus, operation: &Operation, keys: KeyPolicy) {
        let was_offline = self.offline_until.is_some_and(|until| operation.first().time <= until);
        // Under a narrower filter most gaps are other subjects.
        if self.kv.is_none() || !was_offline || !self.is_whole {
            return;
        }
        // With contested keys, unsigned gaps are normal: an author never signs what it has replicated from other nodes.
        let unsigned = if keys.is_contested { 0 } else { self.gaps.unsigned };
        status.count_possibly_lost(Lost { unsigned, ..Lost::default() });
        status.count_possibly_missed_deletes(unsigned.saturating_add(self.gaps.unsent));
    }

    /// The indexes of the operation's records whose `Nats-Rollup: sub` is forwarded, if they have one.
    pub fn rollups(&self, write: &Write, keys: KeyPolicy) -> Vec<usize> {
        let records = write.records.iter().chain(&self.gaps.recovered);
        records.filter(|record| self.applies_rollup(record, keys)).map(|record| record.index).collect()
    }

    fn applies_rollup(&self, record: &Outgoing, keys: KeyPolicy) -> bool {
        let subject = &record.parts.subject;
        !record.parts.headers.is_empty()
            && is_queryable(subject)
            // A rollup of an object's metadata would remove the old version, which names the chunks to purge.
            && !(self.objects.is_some() && is_metadata(subject))
            // On a contested key it could remove others' newer values, unless the record is written only if newest.
            && (!keys.is_contested || keys.is_conditional(record))
    }
}

pub fn is_rollup(record: &Outgoing) -> bool {
    let value = headers::get(&record.parts.headers, "Nats-Rollup");
    value.is_some_and(|value| value.eq_ignore_ascii_case(b"sub") || value.eq_ignore_ascii_case(b"all"))
}
