//! Tests the presumption that one subscriber wrote the destination's *unattributed* messages: those that no checkpoint
//! explains. After a loss of the state stream it holds, and the last of them stands for all earlier ones. It does not if
//! subscribers with other state streams wrote different subjects, and stopped at different positions.
//!
//! One subscriber writes a log in order. So each message that the destination lacks between two that it holds has left an
//! unused sequence between them. A *hole* is a run of missing messages for which there are too few such sequences.
//!
//! The first commit relies on the result, and can end further searches. So the search covers the stream's later logs too.
//! If they pause before a message from another origin, it continues with the next comparison, which alone can skip more.
//!
//! Missing messages that form no hole may still be undelivered, so they are [reported](crate::presumed).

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
use rhio_replication::client::source_selection::Provider;
use tokio::sync::watch;
use tracing::info;

use super::continuation::{Continuation, Next};
use super::twins::{Twin, Twins};
use crate::presumed::{Remedy, Skipped};
use crate::provenance::{find_by_position, source_header, source_position};
use crate::subscriber::error::ApplyError;
use crate::subscriber::manifests::ManifestReader;
use crate::subscriber::recovery::checkpoint::Recovery;

/// How many subjects are tracked. Further ones explain no hole.
const MAX_SUBJECTS: usize = 1 << 16;
/// The `origin` in the index of an unattributed message from the log's own author and stream.
const OWN: usize = 1;
/// That of any other unattributed message.
const TWIN: usize = 2;

pub(super) struct HoleSearch<'a> {
    pub recovery: &'a Recovery<'a>,
    pub cursor: &'a Cursor,
    pub provider: &'a Provider,
    /// The logs that the peer announces.
    pub logs: &'a watch::Receiver<Vec<LogState>>,
    /// The position up to which no message is wanted.
    pub skipped: Option<Position>,
    /// The source timestamp up to which the checkpoint or a watermark covers all subjects.
    pub reached: u64,
    /// The stored message before which recovery skips the log.
    pub presumed_start: Option<Position>,
}

/// The destination's messages under the subscription's filter.
#[derive(Default)]
struct Held {
    index: DestinationIndex,
    /// By the hash of a source subject, the source timestamps of its oldest and newest replicated message.
    spans: HashMap<u64, (u64, u64)>,
    hasher: RandomState,
    /// The last unattributed message that the checkpoint has passed.
    passed: Option<(Position, LocalSeq)>,
    /// The last unattributed message from the log's own author and stream.
    last_own: Option<Position>,
}

/// The log's records since the last one that the destination holds.
#[derive(Default)]
struct Gap {
    /// The destination sequence of that one.
    after: LocalSeq,
    /// The position before the first missing record.
    from: Position,
    missing: u64,
    /// Those of them that are not counted as presumed yet.
    uncounted: Skipped,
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
    /// The position at which the log has [paused](Next::Paused).
    paused: Option<Position>,
    /// The missing records that will be skipped.
    presumed: Skipped,
    /// Those after them, which a later twin would skip.
    pending: Skipped,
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

    fn is_hole(&self, next: LocalSeq, stream: &PolledState) -> bool {
        self.missing > self.max_removed(next, stream)
    }

    /// How many messages the stream can have removed between the gap's start and sequence `next`.
    fn max_removed(&self, next: LocalSeq, stream: &PolledState) -> u64 {
        let first = self.start(next) + 1;
        let deleted = (stream.last.0 + 1).saturating_sub(stream.first.0).saturating_sub(stream.messages);
        let removed = stream.first.0.saturating_sub(first) + deleted;
        removed.min(next.0.saturating_sub(first))
    }
}

/// A message's `origin` in the index; 0 unless it is unattributed.
fn origin(twins: &Twins<'_>, message: &ScannedMessage) -> usize {
    match twins.position(message) {
        _ if !twins.is_unattributed(message) => 0,
        Some(_) => TWIN,
        None => OWN,
    }
}

impl HoleSearch<'_> {
    /// The watermark that the unattributed messages seem to give, if a hole refutes it or the log pauses before it.
    /// `seen` is an operation that the peer is known to have. Fails while the peer's logs end too early to decide.
    pub async fn find(&self, twins: &Twins<'_>, seen: Option<OpSeq>) -> Result<Option<Floor>, ApplyError> {
        let Some(newest) = twins.newest_unattributed.filter(|newest| *newest > self.cursor.through.time) else {
            return Ok(None);
        };
        // A checkpoint in this or a related log shows that the subscription has already continued these messages.
        let has_continued = self.cursor.local > LocalSeq(0) && !self.has_twins_ahead(twins);
        if has_continued || self.has_earlier_checkpoint().await? {
            return Ok(None);
        }
        let mut held = self.scan(twins).await?;
        let continuation = Continuation { recovery: self.recovery, provider: self.provider, logs: self.logs, seen };
        let findings = self.read(twins, &mut held, &continuation, newest, None).await?;
        let floor = |through| Floor { filter: self.recovery.subscription.filter.clone(), through };
        // Recovery relies on the log's own messages at once, so no later comparison could test them.
        if let Some(own) = held.last_own.filter(|own| findings.paused.is_some_and(|at| at.time < own.time)) {
            return match self.provider.is_replica() {
                true => Err(ApplyError::ReplicaExhausted(self.provider.peer)),
                false => Ok(Some(floor(own))),
            };
        }
        if let Some((from, last)) = findings.hole.zip(findings.last)
            && !precedes(last, from)
            && !twins.has_original
            && !self.is_store()
        {
            // A manifest shows neither a record's subject, nor whether the source still has it.
            held.index.unload();
            if self.read(twins, &mut held, &continuation, last.time, Some(from)).await?.hole.is_some() {
                return Ok(Some(floor(last)));
            }
        }
        self.report(findings.presumed).await?;
        Ok(None)
    }

    /// Whether an unattributed message from another origin may yet become a watermark.
    fn has_twins_ahead(&self, twins: &Twins<'_>) -> bool {
        twins.newest_unattributed_twin > Some(self.reached)
    }

    async fn scan(&self, twins: &Twins<'_>) -> Result<Held, SinkError> {
        let Recovery { subscription, sink, .. } = *self.recovery;
        let mut held = Held::default();
        let mut walk = sink.read_headers(&subscription.local_filter, LocalSeq(1), sink.last_seq().await?);
        while let Some(message) = walk.next().await? {
            held.add(&message, &twins.source_subject(&message));
            let position = source_position(&message);
            let origin = origin(twins, &message);
            // The search may have paused in an earlier log, whose checkpoint only `reached` shows.
            if origin != 0 && precedes(position, self.cursor.through) || origin == TWIN && position.time <= self.reached
            {
                held.passed = held.passed.max(Some((position, LocalSeq(message.seq))));
            } else if origin == OWN {
                held.last_own = held.last_own.max(Some(position));
            }
        }
        Ok(held)
    }

    async fn report(&self, skipped: Skipped) -> Result<(), ApplyError> {
        if skipped.at_most == 0 {
            return Ok(());
        }
        let Recovery { cx, subscription, descriptor, sink, .. } = *self.recovery;
        let is_from_queue = self.logs.borrow().iter().any(|log| log.consumed && log.descriptor.same_origin(descriptor));
        let remedy = match (is_from_queue, sink.capabilities().is_queue) {
            (true, _) => Remedy::Republish,
            (false, true) => Remedy::Subscribe,
            (false, false) => Remedy::Resync,
        };
        info!(
            parent: subscription.status.span(),
            code = "history_presumed_delivered",
            at_most = skipped.at_most,
            through = skipped.through.seq.0,
            remedy = %remedy.describe(&subscription.display_name()),
            "skipping messages that the destination stream lacks, because it holds later ones and no checkpoint is left; \
             if several subscribers wrote these subjects, some may never have been delivered"
        );
        Ok(subscription.history.presume(&cx.state, descriptor, skipped, remedy).await?)
    }

    /// Counts the records of a gap that ends at the stored message `next`, if they can be wanted and may be skipped.
    fn count_gap(&self, findings: &mut Findings, gap: &Gap, next: IndexedMessage, stream: &PolledState) {
        let capabilities = self.recovery.sink.capabilities();
        if self.is_store() || gap.max_removed(next.local, stream) > 0 {
            findings.pending.extend(gap.uncounted);
        }
        // Recovery fills the gaps between the log's own messages, unless the stream is expected to remove messages.
        if next.origin == TWIN || next.origin == OWN && (capabilities.is_queue || capabilities.is_short_lived) {
            findings.presumed.extend(std::mem::take(&mut findings.pending));
        }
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

    /// Reads the log and those that continue it, up to the source timestamp `until`. Without `payloads_above`, every
    /// missing record counts, so a hole is only a suspicion. With it, the reading ends at the first one.
    async fn read(
        &self,
        twins: &Twins<'_>,
        held: &mut Held,
        continuation: &Continuation<'_>,
        until: u64,
        payloads_above: Option<Position>,
    ) -> Result<Findings, ApplyError> {
        let Recovery { subscription, descriptor, sink, .. } = *self.recovery;
        let filter = &subscription.filter;
        let mut stream = sink.poll_state().await?;
        // Under a narrower filter, counting the expired history would transfer it.
        let counts_history =
            stream.first <= sink.configured_first_seq() || descriptor.filter().is_some_and(|all| filter.covers(all));
        let mut findings = Findings::default();
        let counted = subscription.history.presumed_through(descriptor);
        let after = held.passed.map(|(_, local)| local).unwrap_or_default();
        let mut gap = Gap { after, from: self.cursor.through, ..Gap::default() };
        let mut log = descriptor.clone();
        let mut head = self.cursor.head;
        let mut reached = self.cursor.through;
        // A later log may list the same messages again.
        let mut earlier_logs_end = Position::default();
        loop {
            let mut manifests = ManifestReader::new(&self.provider.connection, &log, filter, head);
            if let Some(through) = payloads_above {
                manifests = manifests.with_payloads_above(vec![Floor { filter: filter.clone(), through }]);
            }
            let successor = loop {
                match continuation.at(&log, head.map_or(OpSeq(0), |head| head.seq.next())).await? {
                    Next::Operation => {}
                    Next::Log(successor) => break successor,
                    Next::End => return Ok(findings),
                    Next::Paused => return Ok(Findings { paused: Some(reached), ..findings }),
                }
                let (operation, slots) = manifests.next_with_slots(None).await?.ok_or(ApplyError::Stalled)?;
                for (index, record) in operation.records().iter().enumerate() {
                    let position = record.position;
                    if position.time > until {
                        return Ok(findings);
                    }
                    if precedes(position, earlier_logs_end) {
                        continue;
                    }
                    let Some(stored @ IndexedMessage { local, origin }) = self.lookup(twins, held, position).await?
                    else {
                        if self.skipped.is_some_and(|through| precedes(position, through)) {
                            gap = Gap { after: gap.after, from: position, ..Gap::default() };
                        } else if payloads_above.is_none() {
                            gap.missing += 1;
                            let is_expired = self.presumed_start.is_some_and(|start| precedes(position, start));
                            let count = if is_expired { &mut findings.presumed } else { &mut gap.uncounted };
                            count.extend(Skipped {
                                at_most: u64::from(!precedes(position, counted)),
                                through: position,
                            });
                        } else if let Some(Slot::Present(_, parts)) = slots.get(index)
                            && self.is_wanted(twins, &operation, &Outgoing { index, position, parts: parts.clone() })
                        {
                            gap.missing += 1;
                            gap.is_unexplained |= !held.explains(&parts.subject, position.time, sink.info().replaces);
                        }
                        continue;
                    };
                    self.count_gap(&mut findings, &gap, stored, &stream);
                    if origin != 0 {
                        findings.last = Some(position);
                    }
                    if gap.is_hole(local, &stream) && (counts_history || gap.start(local) > 0) {
                        if payloads_above.is_none() {
                            findings.hole.get_or_insert(gap.from);
                        } else if gap.is_unexplained {
                            // Messages may have expired meanwhile, and an application may have republished this one.
                            stream = sink.poll_state().await?;
                            if gap.is_hole(local, &stream)
                                && twins.has_digest(Twin::Message(local), record.digest).await?
                            {
                                return Ok(Findings { hole: Some(gap.from), ..findings });
                            }
                        }
                    }
                    gap = Gap { after: local, from: position, ..Gap::default() };
                }
                // The source's clock may have gone back within the operation.
                let has_last = operation.records().iter().any(|record| record.position.time == until);
                if has_last || operation.through().time >= until {
                    return Ok(findings);
                }
                head = Some(operation.head());
                if !precedes(operation.through(), earlier_logs_end) {
                    reached = operation.through();
                }
            };
            drop(manifests);
            log = successor;
            head = None;
            earlier_logs_end = reached;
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
        let tag = |message: &ScannedMessage| origin(twins, message);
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
