//! Checks the other direction of a bucket with `mirror`: the other site must store the objects that this node has
//! written, its *originals*. As in `rhio wait`, that site audits its copies and then signs a receipt for them.

use anyhow::{Context as _, Result, bail, ensure};
use rhio_core::object::ObjectKey;
use rhio_core::receipts::format::Receipt;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_replication::receipts::audit::{AUDIT_TIMEOUT, AuditProgress, Auditor, Audits, Request};
use rhio_replication::receipts::chain::{ChainCheck, LogState};
use rhio_replication::runtime::progress::Progress;
use tokio::time::{Instant, sleep, timeout};

use super::{PAGE_LEN, POLL_INTERVAL, STALL_TIMEOUT, TRANSFER_TIMEOUT, listing};
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::mirror::CatalogCut;

const NOT_PUBLISHED: &str = "this site does not publish its changes, because of a drill or a fault; see 'rhio status'";
const NEW_CATALOG: &str = "this node is loading or replacing its catalog; repeat the command";

#[derive(Debug, Default)]
pub struct Originals {
    pub confirmed: u64,
    /// Written after the check started.
    pub in_flight: u64,
    pub unconfirmed: u64,
    pub first_unconfirmed: Option<ObjectKey>,
}

/// Publishes what was written and deleted here, and returns the catalog's end. `None` without a publication.
pub async fn publish(
    cx: &Context,
    subscription: &BucketSubscription,
    progress: &Progress,
) -> Result<Option<CatalogCut>> {
    let bucket = subscription.bucket.name();
    let Some(publication) = cx.registry.publication(bucket) else { return Ok(None) };
    progress.phase("publishing this site's changes", None);
    let started = Instant::now();
    while !cx.is_publishing(bucket) || publication.view().borrow().is_none() {
        ensure!(started.elapsed() < STALL_TIMEOUT, NOT_PUBLISHED);
        sleep(POLL_INTERVAL).await;
    }
    let end = publication.await_published().await.context(NOT_PUBLISHED)?;
    Ok(Some(CatalogCut::from(&end)))
}

/// Waits for the other site to confirm every original before `cut`, as long as it makes progress.
pub async fn check(
    cx: &Context,
    subscription: &BucketSubscription,
    cut: Option<CatalogCut>,
    progress: &Progress,
) -> Result<Originals> {
    let cut = cut.context(NEW_CATALOG)?;
    let publication = cx.registry.publication(subscription.bucket.name()).context(NOT_PUBLISHED)?;
    progress.phase("waiting for the other site's audit", None);
    let audits = audit(cx, subscription, progress).await?;

    progress.phase("waiting for the other site's receipt", None);
    let mut chain = ChainCheck::default();
    let started = Instant::now();
    let mut fewest = u64::MAX;
    let mut last_progress = started;
    loop {
        let counting = Instant::now();
        let end = publication.view().borrow().clone().filter(|end| end.log == cut.log).context(NEW_CATALOG)?;
        let is_audited = |receipt: &Receipt| receipt.signer() == subscription.author && audits.admits(receipt);
        let receipts = chain.receipts(&cx.replication, end.log, end.head, LogState::Live, is_audited).await?;
        let originals = count(subscription, &publication, cut, &receipts).await?;
        if originals.unconfirmed < fewest {
            fewest = originals.unconfirmed;
            last_progress = Instant::now();
        }
        let is_over = last_progress.elapsed() >= STALL_TIMEOUT || started.elapsed() >= TRANSFER_TIMEOUT;
        if originals.unconfirmed == 0 || is_over {
            return Ok(originals);
        }
        sleep(counting.elapsed().max(POLL_INTERVAL)).await;
    }
}

/// Has the other site check its copies. Only the receipts that it signs afterwards count.
async fn audit(cx: &Context, subscription: &BucketSubscription, progress: &Progress) -> Result<Audits> {
    let site = subscription.author;
    let bucket = Some(subscription.bucket.name().to_owned());
    let request = Request { bucket, prefix: subscription.keys.scope(), ..Request::default() };
    let mut auditor = Auditor::start(&cx.replication, &[site], &request, Instant::now());
    let has_ended = |audits: &Audits| !matches!(audits.0.get(&site), Some(AuditProgress::Pending));
    let ended = timeout(AUDIT_TIMEOUT, auditor.audits.wait_for(has_ended)).await;
    let audits = ended.context("the other site's audit has timed out")??.clone();
    let lost = match audits.0.get(&site) {
        Some(AuditProgress::Audited(result, _)) => result.lost,
        Some(AuditProgress::Failed(reason)) => bail!("the other site cannot check its copies: {reason}"),
        _ => bail!("the other site is not connected"),
    };
    // Its applications may have just edited or deleted those copies. Once it notices, that reaches the originals.
    if lost > 0 {
        listing::await_published(cx, subscription, progress).await?;
    }
    Ok(audits)
}

/// Compares each original that the subscription's keys cover with the receipts.
async fn count(
    subscription: &BucketSubscription,
    publication: &BucketPublication,
    cut: CatalogCut,
    receipts: &[Receipt],
) -> Result<Originals> {
    let mut originals = Originals::default();
    let mut after = None;
    loop {
        let read = |inventory: &Inventory| {
            let keys = inventory.keys_after(after.as_ref()).take(PAGE_LEN);
            let page: Vec<_> = keys.map(|key| (inventory.latest_entry(&key), key)).collect();
            // An entry's number means another object in another catalog.
            inventory.position().filter(|position| position.log == cut.log).map(|_| page)
        };
        let page = publication.read_inventory(read).flatten().context(NEW_CATALOG)?;
        after = page.last().map(|(_, key)| key.clone());
        if after.is_none() {
            return Ok(originals);
        }
        let is_selected = |key: &ObjectKey| {
            subscription.keys.remote(key.as_str()).is_some_and(|remote| subscription.selects(remote.as_str()))
        };
        for (entry, key) in page.into_iter().filter(|(_, key)| is_selected(key)) {
            match entry {
                Some(entry) if receipts.iter().any(|receipt| receipt.covers_entry(entry)) => originals.confirmed += 1,
                Some(entry) if entry >= cut.entries => originals.in_flight += 1,
                _ => {
                    originals.unconfirmed += 1;
                    originals.first_unconfirmed.get_or_insert(key);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}
