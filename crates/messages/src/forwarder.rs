//! Serves another author's message log to a subscriber, when this node acts as a hub between them.
//!
//! The signed operations come from this node's replica of the log. Their records are read back from the local
//! destination streams. A record that is missing there, such as an overwritten KV value, needs an
//! [omission](rhio_core::log::omission) from the author for the subscriber's filter.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parts::{Part, still_missing};
use rhio_core::id::PublicKey;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::log::query::{MAX_HOPS, MAX_OPERATIONS, Query, QueryKind, decode_list};
use rhio_core::log::record::SourceRecord;
use rhio_core::subject::Filter;
use rhio_core::wire::select::{Selected, Selection};
use rhio_core::wire::{CloseCode, Watermark, encode_batch_chunks};
use rhio_nats::sink::forwarded::ForwardedReader;
use rhio_nats::state::StateStore;
use rhio_net::links::Incoming;
use rhio_replication::forwarding::granted_log::{Forwarder, ForwarderParts, GrantedLog};
use rhio_replication::forwarding::upstream::{QUERY_TIMEOUT, Upstream};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use rhio_replication::server::{self, CATCH_UP_PRIORITY, EncodedBatch, LogRequest, ServedLog};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::Count;
use tokio::time::Instant;

use super::context::Context;
use super::publisher::served_log::count_selected;
use super::subscription::Subscription;

mod parts;

/// How long no omissions are requested after a timeout. A dead author's connection lingers, and must not delay every session.
const QUERY_BACKOFF: Duration = Duration::from_secs(10);

struct ForwardedLog {
    /// The subscription with the longest replica.
    subscription: Arc<Subscription>,
    /// The replica, with the author's signed grant of who may read it.
    granted: GrantedLog,
    /// The records that the subscriber wants.
    selection: Selection,
    /// One for each local subscription that stores records of the log. Those that cover the wanted filter come first.
    parts: Vec<Part>,
    state: Arc<StateStore>,
    replication: Arc<rhio_replication::context::Context>,
    /// The author has supplied an omission, so more round trips to it are likely.
    has_gaps: AtomicBool,
}

/// Reads the records of consecutive operations.
struct Payloads {
    /// One for each part.
    readers: Vec<Option<ForwardedReader>>,
    omissions: OmissionCache,
}

/// Forwards a log until the subscriber leaves or loses access, or the author starts to recover it from this node.
/// `watermarks` are the positions up to which the subscriber already has the records.
pub fn serve<'a>(
    cx: &'a Context,
    incoming: &'a mut Incoming,
    request: &'a LogRequest,
    replicas: Vec<(Arc<Subscription>, Arc<LogReplica>)>,
    filter: Filter,
    watermarks: Vec<Watermark>,
) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        let unavailable = || SessionError::Refused(CloseCode::Unavailable);
        let (first, replica) = replicas.first().ok_or_else(unavailable)?;
        let log_filter = replica.descriptor.filter().ok_or_else(unavailable)?.clone();
        let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.read(first.author)).await;
        let (halt, _forwarding) = entering.map_err(|_| unavailable())?;
        let mut parts = Vec::with_capacity(replicas.len());
        for (subscription, replica) in replicas {
            parts.extend(Part::open(cx, subscription, replica, &log_filter).await?);
        }
        let has_all = |part: &Part| [&filter, &log_filter].into_iter().any(|all| part.subscription.filter.covers(all));
        parts.sort_by_key(|part| !has_all(part));
        let longest = parts.iter().min_by_key(|part| Reverse(part.last())).ok_or_else(unavailable)?;
        let subscription = Arc::clone(&longest.subscription);
        let source = ForwardedLog {
            granted: GrantedLog::new(&cx.replication, Arc::clone(&longest.replica), subscription.stop.clone()),
            selection: Selection::new(filter, watermarks, &log_filter),
            state: Arc::clone(&cx.state),
            replication: Arc::clone(&cx.replication),
            has_gaps: AtomicBool::new(false),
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
    })
}

/// The indexes of the records that are neither stored nor omitted, which is what `Selected::Gone` means.
fn missing_indexes(selected: &[Selected]) -> Vec<usize> {
    selected.iter().enumerate().filter(|(_, slot)| **slot == Selected::Gone).map(|(index, _)| index).collect()
}

impl ForwardedLog {
    fn upstream(&self) -> Upstream {
        Upstream { author: self.subscription.author, provider: self.subscription.provider() }
    }

    /// The author's current omission and the resulting selection, if that leaves fewer gaps than `selected` has.
    async fn close_gaps(
        &self,
        cache: &mut OmissionCache,
        operation: &Operation,
        records: &[SourceRecord],
        selected: &[Selected],
    ) -> Option<(SignedOmission, Vec<Selected>)> {
        let missing = missing_indexes(selected);
        let filter = self.selection.filter();
        let timed_out = &self.granted.replica.query_timed_out;
        if missing.is_empty() || timed_out.lock().is_some_and(|at| at.elapsed() < QUERY_BACKOFF) {
            return None;
        }
        let started = Instant::now();
        let signed = Box::pin(cache.get(&self.replication, self.upstream(), operation, filter, &missing)).await;
        if started.elapsed() >= QUERY_TIMEOUT {
            *timed_out.lock() = Some(Instant::now());
        }
        let signed = signed?;
        self.has_gaps.store(true, Ordering::Relaxed);
        let slots = self.selection.select_at_replica(operation, records, Some(signed.statement()));
        (missing_indexes(&slots).len() < missing.len()).then_some((signed, slots))
    }
}

impl Forwarder for ForwardedLog {
    fn parts(&self) -> ForwarderParts<'_> {
        let subscription = &*self.subscription;
        ForwarderParts {
            granted: &self.granted,
            status: &subscription.status,
            access_list: &subscription.access_list,
            replicas: &subscription.replicas,
        }
    }
}

impl ServedLog for ForwardedLog {
    type PayloadReader = Payloads;
    const PRIORITY: i32 = CATCH_UP_PRIORITY;

    fn payload_reader(&self) -> Self::PayloadReader {
        Payloads { readers: self.parts.iter().map(|_| None).collect(), omissions: OmissionCache::default() }
    }

    /// Whether consecutive operations are loaded as a group, so that they share one query to the author for omissions.
    fn is_grouped(&self) -> bool {
        self.has_gaps.load(Ordering::Relaxed)
    }

    async fn prefetch(&self, payloads: &mut Payloads, operations: &[&Operation]) -> Result<(), SessionError> {
        payloads.omissions.set_group(operations);
        Ok(())
    }

    /// The operations before `first` are pruned here. The subscriber may skip them only if the author's grant says so.
    async fn skipping_to(&self, first: &Operation) {
        Box::pin(self.upstream().refresh_grant(&self.replication, first)).await;
    }

    /// Collects an operation's records from the local streams, and encodes the frame to send. `omission` is the one
    /// that was stored with the operation in the longest replica. The author is queried for what is still missing.
    async fn load(
        &self,
        payloads: &mut Self::PayloadReader,
        operation: &Operation,
        omission: Option<&Bytes>,
    ) -> Result<EncodedBatch, SessionError> {
        let mut records: Vec<SourceRecord> = Vec::new();
        let mut omitted: Option<SignedOmission> = None;
        let mut selected = self.selection.select_at_replica(operation, &records, None);
        for (part, reader) in self.parts.iter().zip(&mut payloads.readers) {
            if !selected.contains(&Selected::Gone) {
                break;
            }
            if !part.has(operation.seq()).await {
                continue;
            }
            let raw_omission = if part.replica.subject == self.granted.replica.subject {
                Some(omission.cloned().unwrap_or_default())
            } else {
                part.omission(&self.state, operation).await?
            };
            let Some(raw_omission) = raw_omission else { continue };
            let signed = part.verify_omission(operation, raw_omission);
            let wanted = still_missing(operation, &selected, signed.as_ref());
            records.append(&mut part.records(&self.state, reader, operation, &wanted).await?);
            records.sort_unstable_by_key(|record| record.position);
            omitted = omitted
                .or(signed.filter(|signed| signed.statement().concerns(operation.hash(), self.selection.filter())));
            selected =
                self.selection.select_at_replica(operation, &records, omitted.as_ref().map(SignedOmission::statement));
        }
        let closed = self.close_gaps(&mut payloads.omissions, operation, &records, &selected).await;
        if let Some((signed, slots)) = closed {
            (omitted, selected) = (Some(signed), slots);
        }
        // `Outside` marks a record that the omission accounts for. Without any, the subscriber needs no omission.
        let omission = omitted.filter(|_| selected.contains(&Selected::Outside));
        let slots = selected.iter().map(|slot| slot.slot(&records));
        let frame = encode_batch_chunks(operation.raw(), slots, omission.as_ref().map(SignedOmission::raw));
        Ok(EncodedBatch { frame, count: count_selected(&selected, &records), selected })
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("operation-forwarded");
    }
}

#[derive(Default)]
struct OmissionCache {
    group: Vec<Bytes>,
    omissions: Vec<SignedOmission>,
    /// A query left a record unexplained. The subscriber will retry in a new session, and more queries would delay that.
    has_failed: bool,
}

impl OmissionCache {
    /// These operations are loaded next, and share a query.
    fn set_group(&mut self, operations: &[&Operation]) {
        self.group = operations.iter().map(|operation| operation.raw().clone()).collect();
    }

    /// The author's omission for an operation. Queries the author unless the cached one lists every `missing` index.
    async fn get(
        &mut self,
        cx: &rhio_replication::context::Context,
        upstream: Upstream,
        operation: &Operation,
        filter: &Filter,
        missing: &[usize],
    ) -> Option<SignedOmission> {
        if !self.has_failed && !self.covers(operation, filter, missing) {
            let query = self.query(operation, filter);
            let response = upstream.send(cx, &query).await;
            let items = response.and_then(|response| decode_list(response).ok()).unwrap_or_default();
            self.omissions = items.into_iter().filter_map(|raw| SignedOmission::read(raw).ok()).collect();
            self.has_failed = !self.covers(operation, filter, missing);
        }
        self.find(operation, filter).cloned()
    }

    /// The query for an operation and the rest of its group.
    fn query(&self, operation: &Operation, filter: &Filter) -> Query {
        let rest = self.group.iter().skip_while(|raw| *raw != operation.raw());
        let operations = rest.take(MAX_OPERATIONS).cloned().collect();
        let kind = QueryKind::Omissions { filter: filter.clone(), operations };
        Query { log: operation.log(), hops: MAX_HOPS, kind }
    }

    fn find(&self, operation: &Operation, filter: &Filter) -> Option<&SignedOmission> {
        let author = operation.author();
        let hash = operation.hash();
        self.omissions.iter().find(|signed| signed.by() == author && signed.statement().concerns(hash, filter))
    }

    fn covers(&self, operation: &Operation, filter: &Filter, missing: &[usize]) -> bool {
        self.find(operation, filter).is_some_and(|signed| missing.iter().all(|index| signed.statement().has(*index)))
    }
}
