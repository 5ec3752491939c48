//! Reads a log and those that continue it, and looks up each record in the destination.

use std::ops::ControlFlow;

use rhio_core::id::OpSeq;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::wire::Slot;

use super::gap::Gap;
use super::inventory::{Attribution, Found, Inventory};
use crate::identity::source::precedes;
use crate::subscriber::applier::Cursor;
use crate::subscriber::dedup::continuation::Continuation;
use crate::subscriber::dedup::error::DedupError;
use crate::subscriber::dedup::existing_copies::{ExistingCopies, ExistingCopy};
use crate::subscriber::dedup::io::{Io, Payloads, Skipped, StreamSettings, StreamState};
use crate::subscriber::dedup::listing::Next;
use crate::subscriber::dedup::target::Target;
use crate::subscriber::readers::{OperationReader, ReadOperation};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// Every missing record counts, so a hole is only a suspicion: a manifest shows neither a record's subject, nor whether
    /// the source still has it.
    Manifests,
    /// The reading ends at the first hole.
    Payloads { above: Position },
}

/// What one reading of the log has found.
#[derive(Default)]
pub(super) struct Findings {
    /// The position before the first hole.
    pub hole: Option<Position>,
    /// The last record that matches an unattributed message.
    pub last: Option<Position>,
    /// The position at which the log has [paused](Next::Paused).
    pub paused: Option<Position>,
    /// The missing records that will be skipped.
    pub presumed: Skipped,
    /// Those after them, which a later existing copy would skip.
    pending: Skipped,
}

/// A KV bucket or an object store stays in one share, and its subscriber skips outdated messages.
pub(super) fn is_store(log: &LogDescriptor) -> bool {
    log.source().is_some_and(|source| source.stream.starts_with("KV_") || source.stream.starts_with("OBJ_"))
}

pub(super) struct Reading<'a, I: Io> {
    pub target: &'a Target<'a, I>,
    pub existing_copies: &'a ExistingCopies<'a, I>,
    pub cursor: Cursor,
    /// The stored message before which recovery skips the log.
    pub presumed_start: Option<Position>,
    /// An operation that the provider is known to have.
    pub seen: Option<OpSeq>,
}

/// The state of one pass.
struct Walk<'a> {
    inventory: &'a mut Inventory,
    pass: Pass,
    /// The source timestamp at which it ends.
    until: u64,
    settings: StreamSettings,
    stream: StreamState,
    /// The records before the destination's first message can form a hole.
    counts_history: bool,
    /// The position up to which presumed messages are reported already.
    reported: Position,
    /// The end of the last operation.
    reached: Position,
    /// A later log may list the same messages again.
    earlier_logs_end: Position,
    gap: Gap,
    findings: Findings,
}

impl<I: Io> Reading<'_, I> {
    /// Reads from the checkpoint up to the source timestamp `until`.
    pub async fn run(&self, inventory: &mut Inventory, pass: Pass, until: u64) -> Result<Findings, I::Error> {
        let Self { target, cursor, .. } = *self;
        let settings = target.io.settings();
        let stream = target.io.stream_state().await?;
        let mut walk = Walk {
            gap: Gap::new(inventory.last_passed(), cursor.through),
            inventory,
            pass,
            until,
            settings,
            stream,
            // Under a narrower filter, counting the expired history would transfer it.
            counts_history: stream.first <= settings.first_ever || target.is_log_within(&target.scope.filter),
            reported: target.io.presumed_through(),
            reached: cursor.through,
            earlier_logs_end: Position::default(),
            findings: Findings::default(),
        };
        let mut log = target.log.clone();
        let mut head = cursor.head;
        while let Some(successor) = self.read_log(&mut walk, &log, head).await? {
            log = successor;
            head = None;
            walk.earlier_logs_end = walk.reached;
        }
        Ok(walk.findings)
    }

    /// Reads a log after `head`. Returns its successor, if the pass continues there.
    async fn read_log(
        &self,
        walk: &mut Walk<'_>,
        log: &LogDescriptor,
        mut head: Option<Head>,
    ) -> Result<Option<LogDescriptor>, I::Error> {
        let continuation = Continuation { target: self.target, seen: self.seen };
        let payloads = match walk.pass {
            Pass::Manifests => Payloads::None,
            Pass::Payloads { above } => Payloads::Above(self.target.watermark(above)),
        };
        let mut operations = self.target.io.read_log(log, head, payloads);
        loop {
            match continuation.at(log, head.map_or(OpSeq(0), |head| head.seq.next())).await? {
                Next::Operation => {}
                Next::Log(successor) => return Ok(Some(successor)),
                Next::End => return Ok(None),
                Next::Paused => {
                    walk.findings.paused = Some(walk.reached);
                    return Ok(None);
                }
            }
            let read = operations.next(None).await?.ok_or(DedupError::Stalled)?;
            if self.read_operation(walk, &read).await?.is_break() {
                return Ok(None);
            }
            head = Some(read.operation.head());
            if !precedes(read.operation.through(), walk.earlier_logs_end) {
                walk.reached = read.operation.through();
            }
        }
    }

    async fn read_operation(&self, walk: &mut Walk<'_>, read: &ReadOperation) -> Result<ControlFlow<()>, I::Error> {
        let records = read.operation.records();
        for (index, record) in records.iter().enumerate() {
            let position = record.position;
            if position.time > walk.until {
                return Ok(ControlFlow::Break(()));
            }
            if precedes(position, walk.earlier_logs_end) {
                continue;
            }
            let Some(found) = walk.inventory.find(self.target.io, self.existing_copies, position).await? else {
                self.widen_gap(walk, read, index, position);
                continue;
            };
            if self.close_gap(walk, record, found).await?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        // The source's clock may have gone back within the operation.
        let has_last = records.iter().any(|record| record.position.time == walk.until);
        let is_done = has_last || read.operation.through().time >= walk.until;
        Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    /// The destination lacks the operation's record at `index`.
    fn widen_gap(&self, walk: &mut Walk<'_>, read: &ReadOperation, index: usize, position: Position) {
        let Walk { gap, findings, .. } = walk;
        if self.target.skipped.is_some_and(|through| precedes(position, through)) {
            *gap = Gap::new(gap.after, position);
        } else if walk.pass == Pass::Manifests {
            gap.missing += 1;
            let is_expired = self.presumed_start.is_some_and(|start| precedes(position, start));
            let count = if is_expired { &mut findings.presumed } else { &mut gap.uncounted };
            count.extend(Skipped { at_most: u64::from(!precedes(position, walk.reported)), through: position });
        } else if let Some(Slot::Present(_, parts)) = read.slots.get(index)
            && self.is_wanted(&read.operation, &Outgoing { index, position, parts: parts.clone() })
        {
            gap.missing += 1;
            gap.is_unexplained |= !walk.inventory.explains(&parts.subject, position.time, walk.settings);
        }
    }

    /// The destination has a record. Breaks if that confirms a hole before it.
    async fn close_gap(
        &self,
        walk: &mut Walk<'_>,
        record: &ManifestEntry,
        found: Found,
    ) -> Result<ControlFlow<()>, I::Error> {
        let local = found.local;
        self.count_gap(walk, found);
        if found.attribution != Attribution::Attributed {
            walk.findings.last = Some(record.position);
        }
        let gap = std::mem::replace(&mut walk.gap, Gap::new(local, record.position));
        if gap.is_hole(local, &walk.stream) && (walk.counts_history || gap.start(local) > 0) {
            if walk.pass == Pass::Manifests {
                walk.findings.hole.get_or_insert(gap.from);
            } else if gap.is_unexplained {
                // Messages may have expired meanwhile, and an application may have republished this one.
                walk.stream = self.target.io.stream_state().await?;
                if gap.is_hole(local, &walk.stream)
                    && self.existing_copies.has_digest(ExistingCopy::Message(local), record.digest).await?
                {
                    walk.findings.hole = Some(gap.from);
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Counts the records of a gap that ends at the stored message `next`, if they can be wanted and may be skipped.
    fn count_gap(&self, walk: &mut Walk<'_>, next: Found) {
        let Walk { gap, findings, stream, settings, .. } = walk;
        if is_store(self.target.log) || gap.max_removed(next.local, stream) > 0 {
            findings.pending.extend(gap.uncounted);
        }
        let skips_earlier = match next.attribution {
            Attribution::Attributed => false,
            // Recovery fills the gaps between the log's own messages, unless the stream is expected to remove messages.
            Attribution::Own => settings.capabilities.is_queue || settings.capabilities.is_short_lived,
            Attribution::ExistingCopy => true,
        };
        if skips_earlier {
            findings.presumed.extend(std::mem::take(&mut findings.pending));
        }
    }

    /// Whether this subscription would have written a record, and the scan would have seen it.
    fn is_wanted(&self, operation: &Operation, record: &Outgoing) -> bool {
        !self.existing_copies.is_checkpointed(record.position, &record.parts.subject)
            && self.target.would_write(operation, record)
    }
}
