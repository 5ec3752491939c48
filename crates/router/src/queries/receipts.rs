//! Builds the report of `rhio receipts`: for each of this node's publications and each subscriber, the items that the
//! subscriber has not confirmed yet.
//!
//! A row also warns if the publication skips items that the subscriber wants, because they came from another author.
//! The warning `is_total` if that leaves the subscriber with nothing at all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use rhio_api::model::{self, MissingReason, MissingUnit, ReaderReceipt, ReceiptState};
use rhio_api::times::rfc3339;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::peers::access::AllowedPeers;
use rhio_core::receipts::missing::{Missing, MissingItems, Reason};
use rhio_core::subject::Filter;
use rhio_messages::publication::Publication;
use rhio_messages::receipts::wait::StreamWait;
use rhio_objects::receipts::wait;
use rhio_replication::server::access_list::AccessList;
use tokio::time::{Instant, timeout_at};

use super::mirror_receipts;
use crate::contexts::Contexts;
use crate::notices::{self, NoticeSnapshot};

/// How long a report may take. Publications that are not compared by then are reported as unknown.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A publication's readers, each with the time of its last receipt: those that are listed, are reading, or have signed.
fn readers(cx: &Contexts, access_list: &AccessList, logs: &[LogId]) -> BTreeMap<PublicKey, Option<u64>> {
    let listed = match access_list.allowed() {
        AllowedPeers::Listed(listed) => listed,
        AllowedPeers::Anyone => BTreeSet::new(),
    };
    let reading = access_list.list().into_iter().map(|reader| reader.peer);
    let mut readers: BTreeMap<_, _> = listed.into_iter().chain(reading).map(|peer| (peer, None)).collect();
    for receipt in logs.iter().flat_map(|log| cx.replication.receipts.of(*log)) {
        let time = readers.entry(receipt.signer()).or_default();
        *time = Some(receipt.claim().time).max(*time);
    }
    readers.retain(|peer, _| access_list.admits(peer) && *peer != cx.replication.me);
    readers
}

/// The closed logs of a stream's publication, and its open one.
pub(super) fn log_ids(publication: &Publication) -> Vec<LogId> {
    let logs = publication.logs().borrow().clone();
    logs.closed.iter().map(|log| log.descriptor.id()).chain(logs.live.map(|live| live.log)).collect()
}

/// The publication that a group of rows is about.
struct Source<'a> {
    id: &'a str,
    stream: Option<&'a str>,
    subject: Option<String>,
    bucket: Option<&'a str>,
}

/// One row for each reader. A gap in `lacking` names its reader by the index in `readers`; `None` stands for all.
fn rows(
    cx: &Contexts,
    snapshot: &NoticeSnapshot,
    source: &Source,
    readers: BTreeMap<PublicKey, Option<u64>>,
    lacking: &anyhow::Result<MissingItems>,
) -> Vec<ReaderReceipt> {
    let unit = if source.bucket.is_some() { MissingUnit::Objects } else { MissingUnit::Messages };
    let mut rows = Vec::new();
    for (index, (reader, signed_at)) in readers.into_iter().enumerate() {
        let node = cx.replication.links.name(&reader).unwrap_or_else(|| reader.to_string());
        // A listed reader need not subscribe. Only a subscriber signs receipts, or reports which items it is missing.
        let is_subscriber = signed_at.is_some() || snapshot.has_reported(reader);
        let skipped = snapshot.of_reader(source.id, reader).filter(|_| is_subscriber);
        let gaps = lacking.iter().flat_map(|tally| &tally.0);
        let gaps = gaps.filter(|gap| gap.node.is_none_or(|node| node == index));
        let missing: Vec<_> = gaps.map(|gap| describe_missing(gap, unit, |_| Some(node.clone()))).collect();
        let error = lacking.as_ref().err().map(ToString::to_string);
        let (state, detail) = match (&error, &skipped) {
            (Some(error), _) => (ReceiptState::Unknown, error.as_str()),
            _ if signed_at.is_none() => (ReceiptState::NoReceipt, "no receipt"),
            _ if !missing.is_empty() => (ReceiptState::Behind, "behind"),
            (_, Some(warning)) if warning.is_total => (ReceiptState::Unknown, "nothing to sign for"),
            (_, Some(_)) => (ReceiptState::Synced, "own items synced"),
            (_, None) => (ReceiptState::Synced, "fully synced"),
        };
        rows.push(ReaderReceipt {
            publication: source.id.to_owned(),
            stream: source.stream.map(str::to_owned),
            subject: source.subject.clone(),
            bucket: source.bucket.map(str::to_owned),
            node,
            public_key: reader.to_string(),
            state,
            synced: state == ReceiptState::Synced,
            detail: detail.to_owned(),
            notice: skipped.map(|warning| warning.diagnostic.to_string()),
            missing,
            signed_at: signed_at.map(|millis| rfc3339(UNIX_EPOCH + Duration::from_millis(millis))),
        });
    }
    rows
}

/// `name` looks up a node by its index.
pub(super) fn describe_missing(
    missing: &Missing,
    unit: MissingUnit,
    name: impl FnOnce(usize) -> Option<String>,
) -> model::Missing {
    let reason = match missing.reason {
        Reason::NoReceipt => MissingReason::NoReceipt,
        Reason::Unsigned => MissingReason::Unsigned,
        Reason::Unpublished => MissingReason::Unpublished,
        Reason::Unreadable => MissingReason::Unreadable,
        Reason::Deleted => MissingReason::Deleted,
    };
    let node = missing.node.and_then(name);
    model::Missing { node, reason, unit, count: missing.count, examples: missing.examples.clone() }
}

pub(super) async fn report(cx: &Contexts) -> Vec<ReaderReceipt> {
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let mut all = Vec::new();
    let timed_out = |_| Err(anyhow!("timed out comparing the receipts"));
    let _ = timeout_at(deadline, cx.replication.receipts.loaded()).await;
    notices::refresh(cx);
    let snapshot = NoticeSnapshot::new(cx);
    for publication in cx.objects.registry.publications() {
        let log = publication.view().borrow().as_ref().map(|view| view.log);
        let readers = readers(cx, &publication.access_list, log.as_slice());
        let nodes: Vec<_> = readers.keys().copied().collect();
        let lacking = timeout_at(deadline, wait::lacking(&cx.objects, &publication, &nodes)).await;
        let bucket = Some(publication.bucket.name());
        let source = Source { id: publication.status.id(), stream: None, subject: None, bucket };
        all.extend(rows(cx, &snapshot, &source, readers, &lacking.unwrap_or_else(timed_out)));
    }
    for publication in cx.messages.registry.publications() {
        let readers = readers(cx, &publication.access_list, &log_ids(&publication));
        let nodes: Vec<_> = readers.keys().copied().collect();
        let lacking = timeout_at(deadline, async {
            // A new snapshot of the stream (`None`). The node count, 0, matters only to `rhio wait`.
            let mut wait = StreamWait::begin(&cx.messages, &publication.stream, 0, None).await?;
            wait.lacking(&cx.messages, &publication, &nodes).await
        });
        let lacking = lacking.await.unwrap_or_else(timed_out);
        let subject = Some(publication.filter.to_string());
        let source = Source { id: publication.status.id(), stream: Some(&publication.stream), subject, bucket: None };
        all.extend(rows(cx, &snapshot, &source, readers, &lacking));
    }
    for publication in cx.mirrors.registry.publications() {
        let mut readers = readers(cx, &publication.access_list, &[]);
        for (reader, confirmation) in publication.confirmations() {
            readers
                .insert(reader, confirmation.at.duration_since(UNIX_EPOCH).ok().map(|since| since.as_millis() as u64));
        }
        readers.retain(|reader, _| publication.access_list.admits(reader));
        let nodes: Vec<_> = readers.keys().copied().collect();
        let lacking = timeout_at(deadline, mirror_receipts::lacking(cx, &publication, &nodes)).await;
        let subject = Some(Filter::all().to_string());
        let source = Source { id: publication.status.id(), stream: Some(&publication.stream), subject, bucket: None };
        all.extend(rows(cx, &snapshot, &source, readers, &lacking.unwrap_or_else(timed_out)));
    }
    all
}
