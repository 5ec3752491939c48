//! Forwards another author's message log: operations from the replica, and the original records from the destination
//! streams.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::SourceRecord;
use rhio_core::messages::select::{Selected, Selection};
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Floor, encode_batch_with};
use rhio_nats::replicas::ReplicaReader;
use rhio_nats::state::{LogSubject, StateStore};
use rhio_net::links::Incoming;
use tokio::time::Instant;

use super::context::Context;
use super::subscription::Subscription;
use crate::replication::granted_log::{GrantedLog, GrantedLogWatch};
use crate::replication::readership::Readership;
use crate::replication::replica::LogReplica;
use crate::replication::server::{self, CATCH_UP_PRIORITY, EncodedBatch, LogRequest, ServedLog};
use crate::replication::session_error::SessionError;
use crate::runtime::timeouts::RESPONSE_TIMEOUT;
use crate::status::{Count, EntryStatus};
use parts::{Part, lacking};

mod parts;

/// One reader's view of the log.
struct Forwarded {
    /// The subscription with the longest replica.
    subscription: Arc<Subscription>,
    granted: GrantedLog,
    selection: Selection,
    /// Each subscription's part; first those that cover the reader's filter.
    parts: Vec<Part>,
    state: Arc<StateStore>,
}

/// Forwards a log until the reader leaves or loses access, or the author starts to recover it.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    request: &LogRequest,
    replicas: Vec<(Arc<Subscription>, Arc<LogReplica>)>,
    (filter, floors): (Filter, Vec<Floor>),
) -> Result<(), SessionError> {
    let unavailable = || SessionError::Refused(CloseCode::Unavailable);
    let (first, held) = replicas.first().ok_or_else(unavailable)?;
    let covered = held.descriptor.filter().ok_or_else(unavailable)?.clone();
    let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.enter(first.author)).await;
    let (halt, _moving) = entering.map_err(|_| unavailable())?;
    let mut parts = Vec::with_capacity(replicas.len());
    for replica in replicas {
        parts.extend(Part::open(cx, replica, &covered).await?);
    }
    let has_all = |part: &Part| [&filter, &covered].into_iter().any(|all| part.subscription.filter.covers(all));
    parts.sort_by_key(|part| !has_all(part));
    let longest = parts.iter().min_by_key(|part| Reverse(part.last())).ok_or_else(unavailable)?;
    let subscription = Arc::clone(&longest.subscription);
    let source = Forwarded {
        granted: GrantedLog::new(&cx.replication, Arc::clone(&longest.held), subscription.stop.clone()),
        selection: Selection::new(filter, floors, &covered),
        state: Arc::clone(&cx.state),
        subscription,
        parts,
    };
    if !source.granted.admits(&incoming.peer) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    tokio::select! {
        outcome = server::serve(&cx.replication, incoming, request, &source) => outcome,
        () = halt.cancelled() => Err(unavailable()),
    }
}

impl ServedLog for Forwarded {
    type Watch = GrantedLogWatch;
    /// One for each part.
    type PayloadReader = Vec<Option<ReplicaReader>>;
    const PRIORITY: i32 = CATCH_UP_PRIORITY;

    fn status(&self) -> &EntryStatus {
        &self.subscription.status
    }

    fn readership(&self) -> &Readership {
        &self.subscription.readership
    }

    fn admits(&self, reader: &PublicKey) -> bool {
        self.granted.admits(reader)
    }

    fn subject(&self) -> &LogSubject {
        &self.granted.replica.subject
    }

    fn state_lost(&self) {
        self.subscription.held.forget();
    }

    fn watch(&self) -> GrantedLogWatch {
        self.granted.watch()
    }

    fn head(&self, watch: &mut GrantedLogWatch) -> Result<Option<Head>, CloseCode> {
        self.granted.head(watch)
    }

    async fn changed(&self, watch: &mut GrantedLogWatch, reader: &PublicKey) -> Result<(), CloseCode> {
        self.granted.changed(watch, reader).await
    }

    fn payload_reader(&self) -> Self::PayloadReader {
        self.parts.iter().map(|_| None).collect()
    }

    async fn load(
        &self,
        payloads: &mut Self::PayloadReader,
        operation: &Operation,
        omission: Option<&Bytes>,
    ) -> Result<EncodedBatch, SessionError> {
        let mut records: Vec<SourceRecord> = Vec::new();
        let mut omitted: Option<SignedOmission> = None;
        let mut selected = self.selection.select_at_replica(operation, &records, None);
        for (part, reader) in self.parts.iter().zip(payloads) {
            if !selected.contains(&Selected::Gone) {
                break;
            }
            if !part.has(operation.seq()).await {
                continue;
            }
            let left_out = if part.held.subject == *self.subject() {
                Some(omission.cloned().unwrap_or_default())
            } else {
                part.omission(&self.state, operation).await?
            };
            let Some(left_out) = left_out else { continue };
            let signed = part.said(operation, left_out);
            let wanted = lacking(operation, &selected, signed.as_ref());
            records.append(&mut part.records(&self.state, reader, (operation, &wanted)).await?);
            records.sort_unstable_by_key(|record| record.position);
            omitted = omitted
                .or(signed.filter(|signed| signed.statement().concerns(operation.hash(), self.selection.filter())));
            selected =
                self.selection.select_at_replica(operation, &records, omitted.as_ref().map(SignedOmission::statement));
        }
        let omission = omitted.filter(|_| selected.contains(&Selected::Outside));
        let slots = selected.iter().map(|slot| slot.slot(&records));
        let frame = encode_batch_with(operation.raw(), slots, omission.as_ref().map(SignedOmission::raw));
        let sent = selected.iter().filter_map(|slot| match slot {
            Selected::Record(index) => records.get(*index),
            _ => None,
        });
        let count = sent.fold(Count::default(), |sum, record| Count {
            messages: sum.messages + 1,
            bytes: sum.bytes + record.record.as_bytes().len() as u64,
        });
        Ok(EncodedBatch { frame, count, selected })
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("operation-forwarded");
    }
}
