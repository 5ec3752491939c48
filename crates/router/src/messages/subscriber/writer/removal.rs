//! Applies an author's removals: subject rollups, compacted KV deletes, and what [`objects`](crate::messages::subscriber::stores::objects) purges.
//!
//! Only a destination with `allow_rollup_hdrs` takes part, and only within the subjects that are both published and subscribed.
//! `Nats-Rollup: all` is never passed on, because it would empty the whole stream.

use std::collections::{BTreeSet, HashSet};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::messages::headers;
use rhio_core::messages::subscriber::applier::{LastValue, LastWriteDecision, Lost, Outgoing, Write};
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::sink::{Sink, SinkError, can_be_asked_for};
use tokio::time::Instant;

use super::{KeyPolicy, StreamWriter};
use crate::messages::context::Context;
use crate::messages::subscriber::error::ApplyError;
use crate::messages::subscriber::stores::markers::{MAX_KEYS, Markers};
use crate::messages::subscriber::stores::metadata::is_metadata;
use crate::messages::subscriber::stores::objects::{Objects, Store};
use crate::messages::subscriber::stores::purger::Purger;
use crate::messages::subscriber::stores::uploads::Prober;
use crate::messages::subscription::Subscription;
use crate::runtime::clock::now_nanos;
use crate::status::diagnostic::Diagnostic;

/// How long the index of keys is used. Other writers may add keys meanwhile.
const INDEX_AGE: Duration = Duration::from_secs(60);

/// The removal state of one session.
pub(super) struct Removal {
    purger: Purger,
    /// The subscription covers the whole log.
    is_whole: bool,
    objects: Option<Objects>,
    /// The KV subjects in scope, if the destination has any.
    kv: Option<Filter>,
    markers: Option<(Markers, Instant)>,
    /// The last source message that the log has covered; `None` before its first operation.
    through: Option<SourceSeq>,
    /// Source messages up to this time were published while this node was away. `None` for a log that starts here.
    away_until: Option<u64>,
    /// Of the operation that was prepared last.
    gaps: Gaps,
}

/// What an operation lacks of the source's sequence numbers.
#[derive(Debug, Default)]
struct Gaps {
    /// The greatest number.
    last: Option<SourceSeq>,
    /// How many the author never signed.
    unsigned: u64,
    /// How many it signed and did not send, except those in `recovered`.
    unsent: u64,
    recovered: Vec<Outgoing>,
}

impl Gaps {
    fn of(write: &Write, after: Option<SourceSeq>) -> Self {
        let (signed, end) = (write.operation.records().len() as u64, write.operation.through().seq.0);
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
    /// `None` when the destination lets nothing be removed.
    pub(super) fn new(cx: &Context, subscription: &Subscription, log: &LogState, sink: &Sink) -> Option<Self> {
        let (life, log_filter, is_consumed) = (log.descriptor.incarnation(), log.descriptor.filter()?, log.consumed);
        let scope =
            subscription.to_local(log_filter).filter(|_| sink.allows_rollups() && !subscription.scope.is_covered())?;
        // In a queue, a missing message was consumed and says nothing about keys or objects.
        let part = |subjects: &str| {
            let part = scope.intersection(&Filter::parse(subjects).ok()?)?;
            (sink.captures_any(&part) && !is_consumed && !sink.capabilities().is_queue).then_some(part)
        };
        let (kv, has_objects) = (part("$KV.>"), part("$O.*.M.>").is_some());
        let purger = Purger::new(cx.client.clone(), sink.remover(), subscription.stream.clone(), scope);
        let copies = subscription.held.all().into_iter();
        let copies =
            copies.filter(|copy| copy.descriptor.incarnation() == life && copy.descriptor.filter() == Some(log_filter));
        let objects = copies.max_by_key(|copy| copy.descriptor.epoch).filter(|_| has_objects).map(|copy| {
            let (links, state) = (cx.replication.links.clone(), Arc::clone(&cx.state));
            let prober = Prober {
                links,
                state,
                author: subscription.author,
                log: copy.log,
                copy: copy.subject.clone(),
                subjects: subscription.subjects.clone(),
            };
            Objects::start(purger.clone(), prober, subscription.status.clone(), life.clone())
        });
        let is_whole =
            subscription.filter.covers(log_filter) && subscription.scope.primaries_in(log_filter).next().is_none();
        Some(Self {
            is_whole,
            purger,
            objects,
            kv,
            markers: None,
            through: None,
            away_until: None,
            gaps: Gaps::default(),
        })
    }

    /// Whether NATS is to apply a record's `Nats-Rollup: sub`, if it has one.
    fn applies_rollup(&self, record: &Outgoing, keys: KeyPolicy) -> bool {
        let subject = &record.parts.subject;
        !record.parts.headers.is_empty()
            && can_be_asked_for(subject)
            // The old metadata names the chunks to purge.
            && !(self.objects.is_some() && is_metadata(subject))
            // It would remove newer messages of other writers, unless it is written only as the newest.
            && (!keys.is_contested() || keys.decide(record))
    }
}

fn is_rollup(record: &Outgoing) -> bool {
    let value = headers::get(&record.parts.headers, "Nats-Rollup");
    value.is_some_and(|value| value.eq_ignore_ascii_case(b"sub") || value.eq_ignore_ascii_case(b"all"))
}

impl StreamWriter<'_> {
    /// Notes what an operation lacks, and recovers the delete markers among that. `write` still has all received records.
    pub(super) async fn note_gaps(&mut self, write: &Write) -> Result<(), ApplyError> {
        let Some(removal) = &mut self.removal else { return Ok(()) };
        let operation = &write.operation;
        if removal.through.is_none() {
            let end = self.subscription.held.find(operation.log()).map(|copy| *copy.end().borrow());
            removal.through = end.filter(|end| end.head.is_some()).map(|end| end.through.seq);
            removal.away_until = removal.through.map(|_| now_nanos().max(operation.first().time));
        }
        removal.gaps = Gaps::of(write, removal.through.replace(operation.through().seq));
        removal.markers.take_if(|(_, built)| built.elapsed() > INDEX_AGE);
        if removal.kv.is_some() && removal.gaps.unsent > 0 && removal.markers.is_none() {
            self.index_keys().await?;
        }
        let Some(Removal { markers: Some((markers, _)), gaps, .. }) = &mut self.removal else { return Ok(()) };
        let keys = write.records.iter().map(|record| &record.parts.subject);
        keys.filter(|subject| subject.starts_with(b"$KV.") && can_be_asked_for(subject))
            .for_each(|key| markers.add(key));
        let of_primaries = self.subscription.local_floors(&[]);
        let mut received = write.records.iter().map(|record| record.index).peekable();
        for (index, entry) in operation.records().iter().enumerate() {
            if received.next_if_eq(&index).is_none()
                && let Some(parts) = markers.find(&entry.digest)
                && !of_primaries.iter().any(|floor| floor.filter.matches(&parts.subject))
            {
                gaps.recovered.push(Outgoing { index, position: entry.position, parts });
                gaps.unsent = gaps.unsent.saturating_sub(1);
            }
        }
        Ok(())
    }

    async fn index_keys(&mut self) -> Result<(), ApplyError> {
        self.drain().await?;
        let Some(Removal { purger, kv: Some(kv), markers: index, .. }) = &mut self.removal else { return Ok(()) };
        let mut markers = Markers::new(self.subscription.subjects.clone());
        for key in purger.subjects(kv.as_str(), MAX_KEYS).await? {
            markers.add(key.as_bytes());
        }
        *index = Some((markers, Instant::now()));
        Ok(())
    }

    /// Reports the gaps from while this node was away that may hide a KV delete.
    fn report_gaps(&self, removal: &Removal, operation: &Operation, keys: KeyPolicy) {
        let was_away = removal.away_until.is_some_and(|until| operation.first().time <= until);
        // Under a narrower filter most gaps are other subjects.
        if removal.kv.is_none() || !was_away || !removal.is_whole {
            return;
        }
        // What a source has from other nodes is never signed.
        let unsigned = if keys.is_contested() { 0 } else { removal.gaps.unsigned };
        let status = &self.subscription.status;
        status.may_have_lost(Lost { unsealed: unsigned, ..Lost::default() });
        status.may_have_missed_deletes(unsigned.saturating_add(removal.gaps.unsent));
    }

    /// Writes an operation of which some record needs more than a rollup header. Returns `false`, with nothing written, for
    /// any other.
    pub(super) async fn write_removing(&mut self, write: &Write, keys: KeyPolicy) -> Result<bool, ApplyError> {
        let Some(removal) = &self.removal else { return Ok(false) };
        self.report_gaps(removal, &write.operation, keys);
        let Some(removal) = &mut self.removal else { return Ok(false) };
        let Gaps { last: gap, recovered, .. } = std::mem::take(&mut removal.gaps);
        let rollups = write.records.iter().chain(&recovered).filter(|record| removal.applies_rollup(record, keys));
        self.rollups = rollups.map(|record| record.index).collect();
        let purger = removal.purger.clone();
        let mut store = match removal.objects.as_ref().map(Objects::lock) {
            Some(locking) => Some(locking.await),
            None => None,
        };

        // These are written one at a time.
        let mut single: BTreeSet<usize> = recovered.iter().map(|record| record.index).collect();
        if self.sink.refuses_per_subject() {
            single.extend(write.records.iter().filter(|record| is_rollup(record)).map(|record| record.index));
        }
        if single.is_empty() && store.is_none() {
            return Ok(false);
        }
        self.drain().await?;
        let mut reusing = BTreeSet::new();
        if let Some(store) = store.as_deref_mut().filter(|store| store.is_swept()) {
            reusing = store.track(write.operation.seq(), &write.records, gap);
            single.extend(self.superseding(store, &write.records).await.iter().chain(&reusing));
            if self.sink.limits_bytes() {
                store.make_room(write.operation.seq()).await;
            }
        }

        let mut records = [write.records.as_slice(), &recovered].concat();
        records.sort_by_key(|record| record.index);
        let is_single = |record: &Outgoing| single.contains(&record.index) && can_be_asked_for(&record.parts.subject);
        let (first, mut last, mut done) = (self.next_mark, None, 0);
        for part in records.chunk_by(|one, next| !is_single(one) && !is_single(next)) {
            done += part.len();
            let stored = match (part, store.as_deref_mut()) {
                ([record], _) if recovered.iter().any(|marker| marker.index == record.index) => {
                    self.write_recovered(write, record, keys, &purger).await?
                }
                ([record], Some(store)) if is_single(record) && is_metadata(&record.parts.subject) => {
                    // The condition tells recovery that chunks missing before this record were purged.
                    let stored = self.write_newest(write, part, keys).await?;
                    failpoint::hit("metadata-stored");
                    store
                        .settle(record, reusing.contains(&record.index), records.get(done..).unwrap_or_default())
                        .await;
                    stored
                }
                ([record], _) if is_single(record) => self.write_over_limit(write, record, keys, &purger).await?,
                _ => self.write_parts(write, part, keys).await?,
            };
            last = last.max(stored);
        }
        self.note_parts_stored(write, first, last);
        Ok(true)
    }

    /// The indexes of metadata whose name is already in use.
    async fn superseding(&self, store: &mut Store, records: &[Outgoing]) -> Vec<usize> {
        let metadata: Vec<&Outgoing> = records.iter().filter(|record| is_metadata(&record.parts.subject)).collect();
        let subjects: Vec<&[u8]> = metadata.iter().map(|record| &*record.parts.subject).collect();
        let there = store.check(self.sink.last_under(subjects, self.here).await).unwrap_or_default();
        let mut used: HashSet<&[u8]> =
            there.into_iter().filter(|(_, (seq, _))| seq.0 > 0).map(|(subject, _)| subject).collect();
        metadata.iter().filter(|record| !used.insert(&record.parts.subject)).map(|record| record.index).collect()
    }

    /// Writes a recovered delete marker, unless its key has a newer value. The source removes a key's messages oldest first,
    /// so the history before the marker is gone there too.
    async fn write_recovered(
        &mut self,
        write: &Write,
        marker: &Outgoing,
        keys: KeyPolicy,
        purger: &Purger,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        if self.sink.keeps_history() && !is_rollup(marker) {
            let (seq, last) = self.last_of(marker).await?;
            // Before the write: on a replay, the stored marker could not be told from one that the source still has.
            if last.judge(self.subscription.author, marker.position, false) == LastWriteDecision::Write {
                self.purge_history(marker, seq, purger).await;
            }
        }
        self.write_newest(write, slice::from_ref(marker), keys).await
    }

    /// Writes a rollup to a stream with `discard_new_per_subject`. Its subject is purged first if the stream refuses it: the
    /// header was not passed on, or the server checks the limit before the rollup.
    async fn write_over_limit(
        &mut self,
        write: &Write,
        record: &Outgoing,
        keys: KeyPolicy,
        purger: &Purger,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let outcome = self.write_parts(write, slice::from_ref(record), keys).await;
        if let Err(ApplyError::Sink(SinkError::Refused { fault: ServerFault::Full(Limit::PerSubject), .. })) = outcome {
            let (seq, _) = self.last_of(record).await?;
            if self.purge_history(record, seq, purger).await {
                return self.write_parts(write, slice::from_ref(record), keys).await;
            }
        }
        outcome
    }

    async fn last_of(&self, record: &Outgoing) -> Result<(LocalSeq, LastValue), SinkError> {
        let found = self.sink.last_under([&*record.parts.subject], self.here).await?;
        Ok(found.into_values().next().unwrap_or((LocalSeq(0), LastValue::Nothing)))
    }

    /// Purges a record's subject up to `through`. Reports a failure and returns `false`.
    async fn purge_history(&self, record: &Outgoing, through: LocalSeq, purger: &Purger) -> bool {
        let subject = String::from_utf8_lossy(&record.parts.subject);
        let Err(error) = purger.purge(&subject, Some(through)).await else { return true };
        let words = format!("failed to purge earlier messages on subject '{subject:.200}': {error}");
        self.subscription.status.diagnostic(&Diagnostic::new((&error).into(), words));
        false
    }
}
