//! Reads the records of another author's log back from local destination streams, to forward them.
//!
//! Several subscriptions may replicate one log, and each stores the [`Part`] that matches its filter.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::log::tail::Tail;
use rhio_core::subject::Filter;
use rhio_core::wire::select::Selected;
use rhio_nats::sink::forwarded::{ForwardedReader, ForwardedRecords};
use rhio_nats::source::SourceError;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::session_error::SessionError;

use crate::{Context, Subscription};

/// How long to wait for an operation that another local subscription already has.
const SIBLING_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Part {
    pub(super) subscription: Arc<Subscription>,
    pub(super) replica: Arc<LogReplica>,
    stored: ForwardedRecords,
}

impl Part {
    /// `log_filter` is the log's filter. Returns `None` if the destination stream is gone.
    pub(super) async fn open(
        cx: &Context,
        subscription: Arc<Subscription>,
        replica: Arc<LogReplica>,
        log_filter: &Filter,
    ) -> Result<Option<Self>, SourceError> {
        let Subscription { stream, local_filter, subjects, .. } = &*subscription;
        let incarnation = replica.descriptor.incarnation();
        match ForwardedRecords::open(&cx.client, stream, local_filter, incarnation, log_filter.clone()).await {
            Ok(stored) => Ok(Some(Self { stored: stored.mapped(subjects.clone()), subscription, replica })),
            Err(SourceError::Missing(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The last operation that the subscription has checkpointed.
    pub(super) fn last(&self) -> Option<OpSeq> {
        self.replica.end().borrow().head.map(|head| head.seq)
    }

    /// Whether the operation is committed. Waits briefly if it is the next one.
    pub(super) async fn has(&self, seq: OpSeq) -> bool {
        let is_next = self.last().map_or(OpSeq(0), OpSeq::next) == seq;
        if is_next && !self.subscription.stop.is_cancelled() {
            let mut end = self.replica.end();
            let arrived = |end: &Tail| end.head.is_some_and(|head| head.seq >= seq);
            let _ = tokio::time::timeout(SIBLING_TIMEOUT, end.wait_for(arrived)).await;
        }
        self.last() >= Some(seq) && !self.subscription.stop.is_cancelled()
    }

    /// The author's omission for this subscription, empty if there is none. `None` if the operation is pruned.
    pub(super) async fn omission(
        &self,
        state: &StateStore,
        operation: &Operation,
    ) -> Result<Option<Bytes>, StateError> {
        let Some(stored) = state.find(&self.replica.subject, operation.seq()).await? else { return Ok(None) };
        let index = stored.operations(state)?.iter().position(|stored| stored.hash() == operation.hash());
        Ok(index.map(|index| stored.commit.omission(index).cloned().unwrap_or_default()))
    }

    /// Verifies that the author signed this omission for this operation and subscription.
    pub(super) fn verify_omission(&self, operation: &Operation, omission: Bytes) -> Option<SignedOmission> {
        let signed = SignedOmission::read(omission).ok()?;
        let applies = signed.statement().concerns(operation.hash(), &self.subscription.filter);
        (applies && signed.by() == operation.author()).then_some(signed)
    }

    /// The wanted records that are present and unaltered.
    pub(super) async fn records(
        &self,
        state: &StateStore,
        reader: &mut Option<ForwardedReader>,
        operation: &Operation,
        wanted: &[ManifestEntry],
    ) -> Result<Vec<SourceRecord>, SessionError> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(self.stored.read(self.start_of(state, operation.seq()).await?)),
        };
        let mut records = reader.records(wanted).await?;
        // Another replica may have an altered record intact.
        records.retain(|record| is_signed(operation, record));
        Ok(records)
    }

    /// The destination sequence after which an operation's records are stored. Operations are checkpointed in batches
    /// (commits), so it is the last sequence that the previous commit wrote, or 0 if there is no such commit.
    async fn start_of(&self, state: &StateStore, seq: OpSeq) -> Result<LocalSeq, StateError> {
        let subject = &self.replica.subject;
        let Some(stored) = state.find(subject, seq).await? else { return Ok(LocalSeq(0)) };
        let first = stored.operations(state)?.first().map(Operation::seq);
        let Some(before) = first.and_then(|first| first.0.checked_sub(1)) else { return Ok(LocalSeq(0)) };
        let before = state.find(subject, OpSeq(before)).await?;
        // If that commit was pruned, `find` returns a later one, and the read begins at the start of the stream.
        Ok(before.filter(|before| before.seq < stored.seq).map_or(LocalSeq(0), |before| before.commit.local))
    }
}

/// The records that no earlier part has supplied (they are still `Gone`) and the author has not omitted.
pub(super) fn still_missing(
    operation: &Operation,
    selected: &[Selected],
    omission: Option<&SignedOmission>,
) -> Vec<ManifestEntry> {
    let is_omitted = |index| omission.is_some_and(|omission| omission.statement().has(index));
    let entries = operation.records().iter().zip(selected).enumerate();
    let still_missing = entries.filter(|(index, (_, slot))| **slot == Selected::Gone && !is_omitted(*index));
    still_missing.map(|(_, (entry, _))| *entry).collect()
}

fn is_signed(operation: &Operation, record: &SourceRecord) -> bool {
    let entries = operation.records();
    let at = entries.binary_search_by_key(&record.position.seq, |entry| entry.position.seq);
    at.ok().and_then(|at| entries.get(at)).is_some_and(|entry| entry.digest == record.record.digest())
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::id::{LogId, SourceSeq};
    use rhio_core::log::body::Body;
    use rhio_core::log::manifest::Manifest;
    use rhio_core::log::omission::Omission;
    use rhio_core::log::record::{CanonicalRecord, Position};
    use rhio_core::log::total::Total;

    use super::*;

    #[test]
    fn omitted_and_already_supplied_records_are_not_read() {
        let key = SigningKey::from_bytes(&[7; 32]);
        let record = CanonicalRecord::encode("s.x", b"", b"").unwrap();
        let entry =
            |seq| ManifestEntry { position: Position { seq: SourceSeq(seq), time: seq }, digest: record.digest() };
        let content = Manifest::new(10, [1, 2, 4, 5].map(entry).to_vec()).unwrap().into();
        let body = Body { before: Total::default(), content };
        let operation = Operation::sign(&key, LogId::from_bytes([1; 32]), None, 1, body);
        let omission = Omission::new(operation.hash(), Filter::parse("s.y").unwrap(), [1].into_iter());
        let omission = SignedOmission::sign(&key, omission);
        let selected = [Selected::Gone, Selected::Gone, Selected::Record(0), Selected::Gone];
        assert_eq!(still_missing(&operation, &selected, None), [1, 2, 5].map(entry));
        assert_eq!(still_missing(&operation, &selected, Some(&omission)), [1, 5].map(entry));
    }
}
