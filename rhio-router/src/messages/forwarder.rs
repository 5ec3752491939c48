//! Serves what this node holds of another author's log: the operations from a copy, the records from the local streams,
//! as they were at their source. A [`ServedLog`].

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::omission::SignedOmission;
use rhio_core::record::SourceRecord;
use rhio_core::select::{Selected, Selection};
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Floor, encode_batch_with};
use rhio_nats::replicas::ReplicaReader;
use rhio_nats::state::{LogSubject, StateStore};
use rhio_net::links::Incoming;
use tokio::time::Instant;

use super::context::Context;
use super::subscription::Subscription;
use crate::replication::granted_log::{GrantedLog, Notice};
use crate::replication::readership::Readership;
use crate::replication::replica::LogReplica;
use crate::replication::server::{self, CATCH_UP_PRIORITY, EncodedBatch, LogRequest, ServedLog};
use crate::replication::session_error::SessionError;
use crate::runtime::timeouts::RESPONSE_TIMEOUT;
use crate::status::{Count, EntryStatus};
use parts::{Part, lacking};

mod parts;

/// One reader's part of a log that somebody else wrote.
struct Forwarded {
    /// The one that has most of the log.
    subscription: Arc<Subscription>,
    granted: GrantedLog,
    selection: Selection,
    /// What each subscription has of it: first those that have everything that the reader wants.
    parts: Vec<Part>,
    state: Arc<StateStore>,
}

/// Serves a log that this node has a copy of, until the reader leaves, may not read any more, or the author takes back
/// what it lost: then nothing of it may move.
///
/// # Errors
/// When nobody may have it, or a stream breaks.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    asked: &LogRequest,
    copies: Vec<(Arc<Subscription>, Arc<LogReplica>)>,
    (filter, floors): (Filter, Vec<Floor>),
) -> Result<(), SessionError> {
    let unavailable = || SessionError::Refused(CloseCode::Unavailable);
    let (first, held) = copies.first().ok_or_else(unavailable)?;
    let covered = held.descriptor.filter().ok_or_else(unavailable)?.clone();
    let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.enter(first.author)).await;
    let (halt, _moving) = entering.map_err(|_| unavailable())?;
    let mut parts = Vec::with_capacity(copies.len());
    for copy in copies {
        parts.extend(Part::open(cx, copy, &covered).await?);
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
        outcome = server::serve(&cx.replication, incoming, asked, &source) => outcome,
        () = halt.cancelled() => Err(unavailable()),
    }
}

impl ServedLog for Forwarded {
    type Watch = Notice;
    /// For each part.
    type Again = Vec<Option<ReplicaReader>>;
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
        &self.granted.held.subject
    }

    fn forgotten(&self) {
        self.subscription.held.forget();
    }

    fn watch(&self) -> Notice {
        self.granted.watch()
    }

    fn head(&self, watch: &mut Notice) -> Result<Option<Head>, CloseCode> {
        self.granted.head(watch)
    }

    async fn moved(&self, watch: &mut Notice, reader: &PublicKey) -> Result<(), CloseCode> {
        self.granted.moved(watch, reader).await
    }

    fn again(&self) -> Self::Again {
        self.parts.iter().map(|_| None).collect()
    }

    async fn load(
        &self,
        again: &mut Self::Again,
        operation: &Operation,
        omission: Option<&Bytes>,
    ) -> Result<EncodedBatch, SessionError> {
        let mut records: Vec<SourceRecord> = Vec::new();
        let mut omitted: Option<SignedOmission> = None;
        let mut selected = self.selection.select_held(operation, &records, None);
        for (part, reader) in self.parts.iter().zip(again) {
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
            let said = part.said(operation, left_out);
            let wanted = lacking(operation, &selected, said.as_ref());
            records.append(&mut part.records(&self.state, reader, (operation, &wanted)).await?);
            records.sort_unstable_by_key(|record| record.position);
            omitted = omitted.or(said.filter(|said| said.said().concerns(operation.hash(), self.selection.filter())));
            selected = self.selection.select_held(operation, &records, omitted.as_ref().map(SignedOmission::said));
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
        Ok(EncodedBatch { frame, count })
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("operation-forwarded");
    }
}
