//! Tests the presumption that one subscriber wrote the destination's *unattributed* messages: those that no checkpoint
//! explains. After a loss of the state stream it holds, and the last of them stands for all earlier ones. It does not if
//! subscribers with other state streams wrote different subjects, and stopped at different positions.
//!
//! One subscriber writes a log in order. So each message that the destination lacks between two that it holds has left an
//! unused sequence between them. A *hole* is a run of missing messages for which there are too few such sequences.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::messages::identity::index::{DestinationIndex, IndexedMessage};
use rhio_core::messages::identity::source::precedes;
use rhio_core::messages::subscriber::applier::{Cursor, Outgoing};
use rhio_core::wire::{Floor, LogState, Slot};
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::{PolledState, SinkError};
use rhio_net::connection::Connection;
use tokio::sync::watch;

use super::BACKLOG_GRACE;
use super::twins::{Twin, Twins};
use crate::messages::provenance::{find_by_position, source_header, source_position};
use crate::messages::subscriber::error::ApplyError;
use crate::messages::subscriber::manifests::ManifestReader;
use crate::messages::subscriber::recovery::checkpoint::Recovery;

/// How many subjects are tracked. Further ones explain no hole.
const MAX_SUBJECTS: usize = 1 << 16;
/// The `origin` of an unattributed message in the index.
const UNATTRIBUTED: usize = 1;

pub(super) struct HoleSearch<'a> {
    pub recovery: &'a Recovery<'a>,
    pub cursor: &'a Cursor,
    pub connection: &'a Connection,
    /// The logs that the peer announces.
    pub logs: &'a watch::Receiver<Vec<LogState>>,
    /// The position up to which no message is wanted.
    pub skipped: Option<Position>,
}

/// The destination's messages under the subscription's filter.
#[derive(Default)]
struct Held {
    index: DestinationIndex,
    /// By the hash of a source subject, the source timestamps of its oldest and newest replicated message.
    spans: HashMap<u64, (u64, u64)>,
    hasher: RandomState,
}

/// The log's records since the last one that the destination holds.
#[derive(Default)]
struct Gap {
    /// The destination sequence of that one.
    after: LocalSeq,
    /// The position before the first missing record.
    from: Position,
    missing: u64,
    /// A missing record may have had another subscriber than the messages around it.
    is_unexplained: bool,
}

/// What one reading of the log has found.
#[derive(Default)]
struct Findings {
    /// The position before the first hole.
    hole: Option<Position>,
    /// The last record that matches an unattributed message.
    last: Option<Position>,
}

impl Held {
    fn add(&mut self, message: &ScannedMessage, subject: &[u8]) {
        self.index.add_to_zone_map(LocalSeq(message.seq), source_position(message));
        let Some((_, Position { time, .. })) = source_header(message) else { return };
        let key = self.hasher.hash_one(subject);
        if self.spans.len() < MAX_SUBJECTS || self.spans.contains_key(&key) {
            let span = self.spans.entry(key).or_insert((time, time));
            *span = (span.0.min(time), span.1.max(time));
        }
    }

    /// Whether the subject's own subscriber has passed over a missing record, as when a write is rejected. Without an
    /// older message, it may instead have been ahead of the others, and the record has expired.
    fn explains(&self, subject: &[u8], time: u64, replaces: bool) -> bool {
        let span = self.spans.get(&self.hasher.hash_one(subject));
        span.is_some_and(|&(oldest, newest)| time <= newest && (oldest <= time || replaces || self.spans.len() == 1))
    }
}

impl Gap {
    /// The sequence after which the missing records would have been stored, if the next one is at `next`. A resync
    /// appends older records, so an inversion is no evidence.
    fn start(&self, next: LocalSeq) -> u64 {
        if self.after < next { self.after.0 } else { 0 }
    }

    /// Whether more records are missing than the stream can have removed before sequence `next`.
    fn is_hole(&self, next: LocalSeq, stream: &PolledState) -> bool {
        let first = self.start(next) + 1;
        let deleted = (stream.last.0 + 1).saturating_sub(stream.first.0).saturating_sub(stream.messages);
        let removed = stream.first.0.saturating_sub(first) + deleted;
        self.missing > removed.min(next.0.saturating_sub(first))
    }
}

impl HoleSearch<'_> {
    /// The watermark that the unattributed messages seem to give, if a hole refutes it. `seen` is an operation that the
    /// peer is known to have.
    pub async fn find(&self, twins: &Twins<'_>, seen: Option<OpSeq>) -> Result<Option<Floor>, ApplyError> {
        let Recovery { subscription, sink, .. } = *self.recovery;
        let Some(newest) = twins.newest_unattributed.filter(|newest| *newest > self.cursor.through.time) else {
            return Ok(None);
        };
        // A checkpoint in this or a related log shows that the subscription has already continued these messages.
        let has_checkpoint = self.cursor.local > LocalSeq(0);
        if has_checkpoint || twins.has_original || self.is_store() || self.has_earlier_checkpoint().await? {
            return Ok(None);
        }
        let mut held = Held::default();
        let mut walk = sink.read_headers(&subscription.local_filter, LocalSeq(1), sink.last_seq().await?);
        while let Some(message) = walk.next().await.map_err(SinkError::from)? {
            held.add(&message, &twins.source_subject(&message));
        }
        drop(walk);
        let Findings { hole: Some(from), last: Some(last) } = self.read(twins, &mut held, seen, newest, None).await?
        else {
            return Ok(None);
        };
        if precedes(last, from) {
            return Ok(None);
        }
        // A manifest shows neither a record's subject, nor whether the source still has it.
        held.index.unload();
        let hole = self.read(twins, &mut held, seen, last.time, Some(from)).await?.hole;
        Ok(hole.map(|_| Floor { filter: subscription.filter.clone(), through: last }))
    }

    /// A KV bucket or an object store stays in one share, and its subscriber skips outdated messages.
    fn is_store(&self) -> bool {
        let source = self.recovery.descriptor.source();
        source.is_some_and(|source| source.stream.starts_with("KV_") || source.stream.starts_with("OBJ_"))
    }

    /// Whether the subscription has changed its filter, which leaves holes that the earlier checkpoints describe.
    async fn has_earlier_checkpoint(&self) -> Result<bool, ApplyError> {
        let Recovery { cx, scopes, .. } = *self.recovery;
        for (id, _) in &scopes.earlier {
            if !cx.state.select_checkpoints(id, |node, _| node == cx.replication.me).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the log up to the source timestamp `until`. Without `payloads_above`, every missing record counts, so a
    /// hole is only a suspicion. With it, the reading ends at the first one.
    async fn read(
        &self,
        twins: &Twins<'_>,
        held: &mut Held,
        seen: Option<OpSeq>,
        until: u64,
        payloads_above: Option<Position>,
    ) -> Result<Findings, ApplyError> {
        let Recovery { subscription, descriptor, sink, .. } = *self.recovery;
        let filter = &subscription.filter;
        let mut manifests = ManifestReader::new(self.connection, descriptor, filter, self.cursor.head);
        if let Some(through) = payloads_above {
            manifests = manifests.with_payloads_above(vec![Floor { filter: filter.clone(), through }]);
        }
        let mut stream = sink.poll_state().await?;
        // Under a narrower filter, counting the expired history would transfer it.
        let counts_history =
            stream.first <= sink.configured_first_seq() || descriptor.filter().is_some_and(|all| filter.covers(all));
        let mut findings = Findings::default();
        let mut gap = Gap { from: self.cursor.through, ..Gap::default() };
        let mut next = self.cursor.next();
        while let Some((operation, slots)) = self.next_batch(&mut manifests, next, seen).await? {
            for (index, record) in operation.records().iter().enumerate() {
                let position = record.position;
                if position.time > until {
                    return Ok(findings);
                }
                let Some(IndexedMessage { local, origin }) = self.lookup(twins, held, position).await? else {
                    if self.skipped.is_some_and(|through| precedes(position, through)) {
                        gap = Gap { after: gap.after, from: position, ..Gap::default() };
                    } else if payloads_above.is_none() {
                        gap.missing += 1;
                    } else if let Some(Slot::Present(_, parts)) = slots.get(index)
                        && self.is_wanted(twins, &operation, &Outgoing { index, position, parts: parts.clone() })
                    {
                        gap.missing += 1;
                        gap.is_unexplained |= !held.explains(&parts.subject, position.time, sink.info().replaces);
                    }
                    continue;
                };
                if origin == UNATTRIBUTED {
                    findings.last = Some(position);
                }
                if gap.is_hole(local, &stream) && (counts_history || gap.start(local) > 0) {
                    if payloads_above.is_none() {
                        findings.hole.get_or_insert(gap.from);
                    } else if gap.is_unexplained {
                        // Messages may have expired meanwhile, and an application may have republished this one.
                        stream = sink.poll_state().await?;
                        if gap.is_hole(local, &stream) && twins.has_digest(Twin::Message(local), record.digest).await? {
                            return Ok(Findings { hole: Some(gap.from), ..findings });
                        }
                    }
                }
                gap = Gap { after: local, from: position, ..Gap::default() };
            }
            if operation.through().time >= until {
                break;
            }
            next = operation.seq().next();
        }
        Ok(findings)
    }

    /// The operation `next` with its slots, if the peer has it or is about to sign it.
    async fn next_batch(
        &self,
        manifests: &mut ManifestReader<'_>,
        next: OpSeq,
        seen: Option<OpSeq>,
    ) -> Result<Option<(Operation, Vec<Slot>)>, ApplyError> {
        let state = self.logs.borrow().iter().find(|state| state.descriptor == *self.recovery.descriptor).cloned();
        let announced = state.as_ref().and_then(|state| state.head).map(|head| head.seq).max(seen);
        if announced >= Some(next) {
            manifests.next_with_slots(None).await
        } else if state.is_some_and(|state| !state.closed && state.pending.is_some_and(|pending| pending > 0)) {
            manifests.next_with_slots(Some(BACKLOG_GRACE)).await
        } else {
            Ok(None)
        }
    }

    async fn lookup(
        &self,
        twins: &Twins<'_>,
        held: &mut Held,
        position: Position,
    ) -> Result<Option<IndexedMessage>, SinkError> {
        let Recovery { subscription, sink, .. } = *self.recovery;
        let read = |first, last| sink.read_headers(&subscription.local_filter, first, last);
        let tag = |message: &ScannedMessage| if twins.is_unattributed(message) { UNATTRIBUTED } else { 0 };
        Ok(find_by_position(&mut held.index, position, read, tag).await?)
    }

    /// Whether this subscription would have written a record, and the scan would have seen it.
    fn is_wanted(&self, twins: &Twins<'_>, operation: &Operation, record: &Outgoing) -> bool {
        let Recovery { subscription, descriptor, sink, .. } = *self.recovery;
        let subject = &record.parts.subject;
        let stamp = sink.stamp(&descriptor.incarnation(), operation.hash());
        std::str::from_utf8(subject).is_ok()
            && !subscription.scope.primaries.iter().any(|filter| filter.matches(subject))
            && !twins.is_checkpointed(record.position, subject)
            && sink.headers_fit(&stamp, record, true)
            && sink.oversized_control_line(&stamp, record).is_none()
            && sink.oversized_len(&stamp, record, true, sink.max_message_size()).is_none()
    }
}
