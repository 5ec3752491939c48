//! Whose receipts this node accepts, and which readers are synced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::anyhow;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::peers::access::Readers;
use rhio_core::receipts::missing::{Missing, Tally};
use rhio_net::protocol::Version;
use rhio_net::protocol::receipts::CAPABILITY;
use tokio::time::{Instant, timeout_at};

use crate::messages::receipts::wait::StreamWait;
use crate::objects::receipts::wait;
use crate::replication::readership::Readership;
use crate::router::layers::Layers;
use crate::router::notices::Findings;
use crate::status::EntryStatus;

/// How long a report may take. What is not compared by then is unknown.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a peer is connected and runs a release without receipts.
pub(super) fn is_unsupported(cx: &Layers, peer: &PublicKey) -> bool {
    cx.replication.links.get(peer).is_some_and(|connection| {
        connection.version() < Version::V2 || connection.capabilities().is_some_and(|has| !has.contains(CAPABILITY))
    })
}

/// What one reader has signed for of one publication.
#[derive(Clone, Debug)]
pub struct ReaderReceipts {
    /// The publication's id.
    pub publication: String,
    /// Its stream and subject filter, if it publishes messages.
    pub stream: Option<(String, String)>,
    /// Its bucket, if it publishes objects.
    pub bucket: Option<String>,
    /// The reader.
    pub reader: PublicKey,
    /// The reader's name.
    pub name: Option<String>,
    /// The reader runs a release without receipts.
    pub is_unsupported: bool,
    /// When it last signed, by its own clock.
    pub signed_at: Option<SystemTime>,
    /// What it lacks, or why that is unknown.
    pub missing: Result<Vec<Missing>, String>,
    /// Why it does not get the items that the publication's source has from other nodes.
    pub notice: Option<String>,
    /// The source has no other items, so there is nothing to sign for.
    pub gets_nothing: bool,
}

/// A publication's readers, each with the time of its last receipt: those that are listed, are reading, or have signed.
fn readers(cx: &Layers, readership: &Readership, logs: &[LogId]) -> BTreeMap<PublicKey, Option<u64>> {
    let listed = match readership.rule() {
        Readers::Listed(listed) => listed,
        Readers::Anyone => BTreeSet::new(),
    };
    let reading = readership.list().into_iter().map(|reader| reader.peer);
    let mut readers: BTreeMap<_, _> = listed.into_iter().chain(reading).map(|peer| (peer, None)).collect();
    for receipt in logs.iter().flat_map(|log| cx.replication.receipts.of(*log)) {
        let time = readers.entry(receipt.signer()).or_default();
        *time = Some(receipt.claim().time).max(*time);
    }
    readers.retain(|peer, _| readership.admits(peer) && *peer != cx.replication.me);
    readers
}

fn rows(
    cx: &Layers,
    findings: &Findings,
    status: &EntryStatus,
    (stream, bucket): (Option<(String, String)>, Option<String>),
    readers: BTreeMap<PublicKey, Option<u64>>,
    lacking: &anyhow::Result<Tally>,
) -> Vec<ReaderReceipts> {
    let row = |(index, (reader, time)): (usize, (PublicKey, Option<u64>))| {
        let is_its = |missing: &&Missing| missing.node.is_none_or(|node| node == index);
        let is_subscriber = time.is_some() || findings.has_reported(reader);
        let skipped = findings.of_reader(status.id(), reader).filter(|_| is_subscriber);
        ReaderReceipts {
            publication: status.id().to_owned(),
            stream: stream.clone(),
            bucket: bucket.clone(),
            reader,
            name: cx.replication.links.name(&reader),
            is_unsupported: is_unsupported(cx, &reader),
            signed_at: time.map(|millis| UNIX_EPOCH + Duration::from_millis(millis)),
            missing: lacking
                .as_ref()
                .map(|of| of.0.iter().filter(is_its).cloned().collect())
                .map_err(ToString::to_string),
            gets_nothing: skipped.as_ref().is_some_and(|finding| finding.is_total),
            notice: skipped.map(|finding| finding.diagnostic.to_string()),
        }
    };
    readers.into_iter().enumerate().map(row).collect()
}

/// One row for each publication and reader.
pub(super) async fn report(cx: &Layers) -> Vec<ReaderReceipts> {
    let (deadline, mut all) = (Instant::now() + REPORT_TIMEOUT, Vec::new());
    let timed_out = |_| Err(anyhow!("timed out comparing the receipts"));
    let _ = timeout_at(deadline, cx.replication.receipts.loaded()).await;
    let findings = Findings::refreshed(cx);
    for publication in cx.objects.registry.publications() {
        let log = publication.view().borrow().as_ref().map(|view| view.log);
        let readers = readers(cx, &publication.readership, log.as_slice());
        let nodes: Vec<_> = readers.keys().copied().collect();
        let lacking = timeout_at(deadline, wait::lacking(&cx.objects, &publication, &nodes)).await;
        let about = (None, Some(publication.bucket.name().to_owned()));
        all.extend(rows(cx, &findings, &publication.status, about, readers, &lacking.unwrap_or_else(timed_out)));
    }
    for publication in cx.messages.registry.publications() {
        let logs = publication.logs().borrow().clone();
        let logs: Vec<_> =
            logs.closed.iter().map(|log| log.descriptor.id()).chain(logs.live.map(|live| live.log)).collect();
        let readers = readers(cx, &publication.readership, &logs);
        let nodes: Vec<_> = readers.keys().copied().collect();
        let lacking = timeout_at(deadline, async {
            let mut wait = StreamWait::begin(&cx.messages, &publication.stream, 0, None).await?;
            wait.lacking(&cx.messages, &publication, &nodes).await
        });
        let lacking = lacking.await.unwrap_or_else(timed_out);
        let about = (Some((publication.stream.clone(), publication.filter.to_string())), None);
        all.extend(rows(cx, &findings, &publication.status, about, readers, &lacking));
    }
    all
}
