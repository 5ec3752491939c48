//! Decides whether another log's checkpoint is in the same source stream as the compared log, although the two authors know
//! that stream under different ids. It compares manifests only, so an unrelated author costs no scan of the destination.

use rhio_core::id::LocalSeq;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::Position;

use super::continuation::BACKLOG_GRACE;
use super::io::{Io, Payloads};
use super::listing::state_of;
use super::other_logs::{OtherLog, is_pruned, listed_record};
use super::target::Target;
use crate::identity::source::precedes;
use crate::subscriber::applier::Cursor;
use crate::subscriber::readers::{OperationReader, ReadOperation};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The other log lists the [last](Evidence::last) record.
    Same,
    /// It is probably of the same stream, and none of its records is left to confirm that.
    Probable,
    /// The two streams are unrelated, or have diverged.
    Different,
}

/// What the records of the compared log show about another log's checkpoint.
#[derive(Default)]
pub(super) struct Evidence {
    /// The last record that the checkpoint should cover.
    pub last: Option<ManifestEntry>,
    /// The timestamp of the first record.
    oldest: Option<u64>,
    /// A record's sequence and timestamp are on different sides of the checkpoint, which one stream does not allow.
    is_contradicted: bool,
    /// A record has a sequence past the checkpoint.
    has_crossed: bool,
    /// The subscription has a checkpoint in the compared log.
    is_resumed: bool,
}

impl Evidence {
    /// `checkpoint` is the subscription's last destination sequence in the compared log.
    pub fn new(checkpoint: LocalSeq) -> Self {
        Self { is_resumed: checkpoint > LocalSeq(0), ..Self::default() }
    }

    /// Adds the compared log's next record. The other log's checkpoint is at `through`.
    pub fn add(&mut self, record: &ManifestEntry, through: Position) {
        let position = record.position;
        self.oldest.get_or_insert(position.time);
        if precedes(position, through) {
            self.last = Some(*record);
        }
        let by_time = position.time.cmp(&through.time);
        self.is_contradicted |= by_time.is_ne() && by_time != position.seq.cmp(&through.seq);
        self.has_crossed |= position.seq > through.seq;
    }

    pub async fn verdict<I: Io>(
        &self,
        target: &Target<'_, I>,
        log: &OtherLog<I::Subject>,
    ) -> Result<Verdict, I::Error> {
        let Some(last) = self.last else { return Ok(Verdict::Different) };
        let listed = listed_record(target.io, log, last.position.seq).await?;
        Ok(match listed {
            Some(listed) if listed == last => Verdict::Same,
            None if self.is_probable(target, log, last).await? => Verdict::Probable,
            Some(_) | None => Verdict::Different,
        })
    }

    async fn is_probable<I: Io>(
        &self,
        target: &Target<'_, I>,
        log: &OtherLog<I::Subject>,
        last: ManifestEntry,
    ) -> Result<bool, I::Error> {
        let Some((theirs, ours)) = log.descriptor.source().zip(target.log.source()) else { return Ok(false) };
        // This stream is a restored copy with messages from the other's lifetime.
        let is_copy = self.oldest.is_some_and(|oldest| (theirs.created..ours.created).contains(&oldest));
        // The compared log would list the other's last records, unless the source has lost them.
        let is_wider = ours.filter.covers(&theirs.filter);
        if log.has_source_id_of(target.log) || is_copy && !is_wider {
            return Ok(true);
        }
        // A log that ends before the checkpoint is also what an unrelated stream with fewer messages looks like. That counts only
        // for a new subscription to a share.
        let fits = !self.is_contradicted && (self.has_crossed || !is_wider && !self.is_resumed);
        // If neither filter covers the other, the commits may lack the record because of its subject.
        let is_partial = !is_wider && !theirs.filter.covers(&ours.filter);
        Ok((is_copy || fits) && (is_partial || is_pruned(target.io, log, last.position.seq).await?))
    }
}

struct Candidate<'a, S> {
    log: &'a OtherLog<S>,
    evidence: Evidence,
    is_confirmed: bool,
}

/// Those of `others` that list a record which the log has after `cursor`, or probably did before they were pruned.
pub(super) async fn confirm<'a, I: Io>(
    target: &Target<'_, I>,
    others: Vec<&'a OtherLog<I::Subject>>,
    cursor: &Cursor,
) -> Result<Vec<&'a OtherLog<I::Subject>>, I::Error> {
    let mut candidates: Vec<_> = others
        .into_iter()
        .map(|log| Candidate { log, evidence: Evidence::new(cursor.local), is_confirmed: false })
        .collect();
    let mut manifests = target.io.read_log(target.log, cursor.head, Payloads::None);
    let mut next = cursor.next();
    let mut through = cursor.through;
    while candidates.iter().any(|candidate| !candidate.is_confirmed && precedes(through, candidate.log.through)) {
        let grace = match target.io.with_logs(|logs| state_of(logs, target.log)) {
            Some(state) if state.head.is_some_and(|head| head.seq >= next) => None,
            Some(state) if !state.closed && state.pending.is_some_and(|pending| pending > 0) => Some(BACKLOG_GRACE),
            _ => break,
        };
        let Some(ReadOperation { operation, .. }) = manifests.next(grace).await? else { break };
        for Candidate { log, evidence, is_confirmed } in &mut candidates {
            for record in operation.records() {
                *is_confirmed |= precedes(record.position, log.through) && log.anchors.contains(record);
                evidence.add(record, log.through);
            }
        }
        next = operation.seq().next();
        through = operation.through();
    }
    drop(manifests);
    let mut confirmed = Vec::new();
    for Candidate { log, evidence, is_confirmed } in candidates {
        if is_confirmed || evidence.verdict(target, log).await? != Verdict::Different {
            confirmed.push(log);
        }
    }
    Ok(confirmed)
}
