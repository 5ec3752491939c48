//! Runs `rhio verify` for a bucket: compares the destination with the catalog, the author's signed log of its objects.
//! This only reports; it records and repairs nothing.
//!
//! The author first lists its bucket and publishes the changes. The command then waits until this node has the catalog
//! up to its current end (the *cut*), and has applied those entries.
//! The subscription's *plan*, its state of each key, then says what the bucket should hold. One listing finds
//! extra objects, and accepts the copies that have the source's size and ETag. The rest are checked one by one.
//! With `mirror`, the other site then confirms its copies of the objects that were written here.

mod check;
mod listing;
mod originals;
mod own_deletes;
mod report;
mod tags;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use check::{Checker, has_earlier_deletes};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use report::{Finding, Report};
use rhio_api::model::Verification;
use rhio_blobs::bucket::Listed;
use rhio_core::object::ObjectKey;
use rhio_core::readiness::buckets::BucketGaps;
use rhio_core::wire::{Interest, LogState};
use rhio_objects_proto::subscriber::transfer_plan::{Expectation, Outstanding, TransferPlan};
use rhio_objects_proto::writer::bucket::is_folder_marker;
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::verify::{Depth, Empty};
use tokio::time::{Instant, sleep, timeout};

use rhio_objects::bucket::probe::is_probe;
use rhio_objects::context::Context;
use rhio_objects::integrity::{EntrySet, query, query_with_log};
use rhio_objects::subscriber::missing::author_backlog;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::keys::KeyMap;
use rhio_objects::writer::same_bucket;

/// How many keys one query takes from the plan.
const PAGE_LEN: usize = 1000;
/// With more changes than this, a poll counts all that are pending instead of examining each.
const MAX_EXAMINED: u64 = 4096;
const MAX_CONCURRENT: usize = 16;
const MAX_CONCURRENT_DEEP: usize = 4;
/// How long a wait may see no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for transfers. An initial copy may take days.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How to replace a damaged copy in a bucket with `mirror`.
pub const REPAIR_IN_MIRROR: &str = "with 'mirror', deleting a copy can delete its original; to fetch it again, pause the \
                                    subscription, delete the copy, resync, and then resume";

/// Compares a subscription's destination with its source.
pub fn run<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    depth: Depth,
    empty: Empty,
    progress: &'a Progress,
) -> BoxFuture<'a, Verification> {
    Box::pin(async move {
        let (mut report, checker) = examine(cx, subscription, depth, progress).await;
        if let Some(checker) = checker.filter(|_| report.has_originals() && subscription.is_exact_mirror()) {
            report.add_originals(Box::pin(originals::check(cx, subscription, checker.own_cut, progress)).await);
        }
        if report.has_altered_copies() && subscription.mirror.is_some() {
            report.verification.notes.push(REPAIR_IN_MIRROR.to_owned());
        }
        let is_part = empty == Empty::IsEqualIfWhole && !subscription.keys.prefix.is_empty();
        report.finish(subscription.control.is_paused(), if is_part { Empty::Fails } else { empty })
    })
}

/// Like [`run`], and also finds what `rhio verify` excuses and a move does not.
pub fn for_move<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    progress: &'a Progress,
) -> BoxFuture<'a, (Verification, BucketGaps)> {
    Box::pin(async move {
        let (mut report, checker) = examine(cx, subscription, Depth::Shallow, progress).await;
        if let Some(checker) = checker.filter(|_| report.is_clean() && report.gaps.kept.count == 0)
            && let Err(error) = Box::pin(tags::compare(&checker, &mut report.gaps)).await
        {
            report.abort(&error);
        }
        let gaps = report.gaps.clone();
        (report.finish(subscription.control.is_paused(), Empty::IsEqual), gaps)
    })
}

/// Also returns the checker, if the comparison has reached its end.
async fn examine<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    depth: Depth,
    progress: &'a Progress,
) -> (Report, Option<Checker<'a>>) {
    let name = subscription.status.label().unwrap_or_else(|| subscription.status.id().to_owned());
    let mut report = Report::new(Verification::new(name, depth == Depth::Deep), subscription.keys.local_prefix.clone());
    let compared = Box::pin(compare(cx, subscription, &mut report, progress)).await;
    let checker = compared.inspect_err(|error| report.abort(error)).ok();
    (report, checker)
}

async fn compare<'a>(
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    report: &mut Report,
    progress: &'a Progress,
) -> Result<Checker<'a>> {
    ensure!(subscription.has_bucket(), "the subscription has no 'local_bucket'");
    let applied = Box::pin(own_deletes::await_applied(cx, subscription, progress)).await;
    let own_cut = applied.inspect_err(|error| report.inconclusive(format!("{error:#}"))).ok().flatten();
    if let Err(error) = listing::await_published(cx, subscription, progress).await {
        report.inconclusive(format!("{error:#}"));
    }
    progress.phase("waiting for the catalog", None);
    match await_catalog(cx, subscription).await {
        Ok(Some(0)) => report.is_catalog_current = true,
        Ok(None) => {}
        Ok(Some(unsigned)) => match author_backlog(subscription) {
            Some(stuck) => report.inconclusive(stuck.to_string()),
            None => report.verification.notes.push(format!("changes that the author has yet to publish: {unsigned}")),
        },
        // Continue all the same, because a comparison with the last known catalog can still reveal damaged copies.
        Err(error) => report.inconclusive(format!("{error:#}")),
    }
    let (log, entries) = query_with_log(subscription, |plan| plan.received()).await?;
    await_transfers(subscription, entries, progress).await?;
    let checker = Checker { cx, subscription, progress, log, cut: entries, own_cut, deep: report.verification.deep };
    let matching = scan_bucket(&checker, report).await?;
    scan_catalog(&checker, &matching, report).await?;
    if let Some(held) = checker.query(|plan| plan.deletes_held()).await?.filter(|_| report.verification.extra > 0) {
        report.verification.notes.push(format!(
            "deletes held as a mass delete: {}; to apply them, run: rhio confirm-deletes {}",
            held.count,
            rhio_core::shell::operand(subscription.destination())
        ));
    }
    Ok(checker)
}

/// Reports the extra objects. Returns the catalog entry of each copy that is listed with the source's size and ETag.
/// An identical object triggers a test that fails if this is the author's own bucket.
async fn scan_bucket(checker: &Checker<'_>, report: &mut Report) -> Result<EntrySet> {
    let subscription = checker.subscription;
    let progress = checker.progress;
    let cut = checker.cut;
    let mut matching = EntrySet::default();
    let mut token = None::<String>;
    let mut identical = None;
    progress.phase("listing the bucket", None);
    loop {
        let page = subscription.bucket.list(token.as_deref()).await?;
        let listed = page.objects;
        let keys = subscription.keys.clone();
        let count = listed.len();
        let compare = move |plan: &TransferPlan| {
            (match_page(plan, &keys, &listed, cut), same_bucket::find_identical(plan, &keys, &listed))
        };
        let ((matches, unexpected), sample) = checker.query(compare).await?;
        identical = identical.or(sample);
        if !checker.deep {
            matches.into_iter().for_each(|entry| matching.insert(entry));
        }
        progress.add((count - unexpected.len()) as u64);
        check_all(checker, unexpected, report).await?;
        token = page.next;
        if token.is_none() {
            same_bucket::check(checker.cx, subscription, identical).await?;
            return Ok(matching);
        }
    }
}

/// The entries of a page's matching copies, and its keys that the catalog lacks.
fn match_page(plan: &TransferPlan, keys: &KeyMap, page: &[Listed], cut: u64) -> (Vec<u64>, Vec<ObjectKey>) {
    let mut matching = Vec::new();
    let mut unexpected = Vec::new();
    for listed in page.iter().filter(|listed| !is_probe(&listed.key)) {
        let Some(key) = keys.remote(listed.key.as_str()) else { continue };
        match plan.expectation(&key, cut) {
            Expectation::Present(version) if version.is_version_at_any_time(listed.size, &listed.etag.0) => {
                matching.extend(entry_of(plan, &key));
            }
            // An incomplete catalog proves no absence, and some servers list a marker for every folder.
            Expectation::Absent if plan.is_complete() && !is_folder_marker(&key, listed.size) => unexpected.push(key),
            _ => {}
        }
    }
    (matching, unexpected)
}

fn entry_of(plan: &TransferPlan, key: &ObjectKey) -> Option<u64> {
    plan.live_object(key)?.entry
}

/// Reports on every key of the plan.
async fn scan_catalog(checker: &Checker<'_>, matching: &EntrySet, report: &mut Report) -> Result<()> {
    let progress = checker.progress;
    let cut = checker.cut;
    let (selected, unselected) = checker.query(|plan| plan.key_counts()).await?;
    report.verification.excused += unselected;
    progress.phase(if checker.deep { "hashing objects" } else { "comparing objects" }, Some(selected));
    let mut after = None;
    loop {
        let read = move |plan: &TransferPlan| {
            let (page, last) = plan.expectations(after.as_ref(), PAGE_LEN, cut);
            let entries: Vec<_> = page.iter().map(|(key, _)| entry_of(plan, key)).collect();
            (page, entries, last)
        };
        let (page, entries, last) = checker.query(read).await?;
        let mut unmatched = Vec::new();
        for ((key, expectation), entry) in page.into_iter().zip(entries) {
            match expectation {
                Expectation::Present(_)
                    if !checker.needs_rehash(&key) && entry.is_some_and(|entry| matching.contains(entry)) =>
                {
                    report.add(&key, Ok(Finding::Equal))?;
                    progress.add(1);
                }
                // The listing has covered it.
                Expectation::Absent => progress.add(1),
                _ => unmatched.push(key),
            }
        }
        check_all(checker, unmatched, report).await?;
        after = last;
        if after.is_none() {
            return Ok(());
        }
    }
}

async fn check_all(checker: &Checker<'_>, keys: Vec<ObjectKey>, report: &mut Report) -> Result<()> {
    let limit = if checker.deep { MAX_CONCURRENT_DEEP } else { MAX_CONCURRENT };
    let checks = stream::iter(keys).map(|key| async move { (checker.check(&key).await, key) });
    let mut checks = checks.buffer_unordered(limit);
    while let Some((finding, key)) = checks.next().await {
        report.add(&key, finding)?;
        checker.progress.add(1);
    }
    Ok(())
}

/// Requests the catalog's current state, because the one last received may be from an author that is gone. It waits for
/// `pending`, the number of unsigned changes, which is known once the author has listed its whole bucket.
async fn author_state(cx: &Context, subscription: &BucketSubscription) -> Result<LogState> {
    let replication = &cx.replication;
    let author = subscription.author;
    let connection = replication.links.get(&author).context("the author is not connected")?;
    let interest = Interest::Bucket(subscription.remote.clone());
    let opening = LogWatch::open::<anyhow::Error>(replication, &connection, author, interest);
    let opened = timeout(STALL_TIMEOUT, opening).await.map_err(|_| anyhow!("the author does not respond"))?;
    let mut watch = opened.context("failed to request the author's catalog")?;
    let listed = async {
        loop {
            if let Some(state) = watch.next().await?.into_iter().find(|state| state.pending.is_some()) {
                return anyhow::Ok(state);
            }
        }
    };
    timeout(STALL_TIMEOUT, listed).await.map_err(|_| anyhow!("the author has not listed its whole bucket"))?
}

/// Waits until the local catalog is complete and has reached the author's head. Returns the number of changes that the
/// author has noticed but not signed, if the author reports it.
async fn await_catalog(cx: &Context, subscription: &BucketSubscription) -> Result<Option<u64>> {
    let state = author_state(cx, subscription).await?;
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut before = 0;
    loop {
        let is_same_log = subscription.catalog() == Some(state.descriptor.id());
        let (received, is_complete) = query(subscription, |plan| (plan.received(), plan.is_complete())).await?;
        if is_same_log && is_complete && received >= state.total.items {
            return Ok(state.pending);
        }
        // A large catalog takes minutes.
        if is_same_log && std::mem::replace(&mut before, received) < received && received < state.total.items {
            deadline = Instant::now() + STALL_TIMEOUT;
        }
        ensure!(Instant::now() < deadline, "the author's catalog has not arrived completely");
        sleep(POLL_INTERVAL).await;
    }
}

/// The puts and deletes before the cut, or an upper bound of them.
fn outstanding(plan: &TransferPlan, cut: u64) -> Outstanding {
    let lag = plan.lag();
    let puts = match lag.objects + lag.removals <= MAX_EXAMINED {
        true => plan.outstanding(cut),
        false => Outstanding { objects: lag.objects, is_transferring: false },
    };
    let deletes = if has_earlier_deletes(plan, cut) { lag.removals } else { 0 };
    Outstanding { objects: puts.objects + deletes, ..puts }
}

/// A conflict may be an edit of a copy, and a held delete its echo. Both resolve without the operator.
fn outstanding_in_mirror(plan: &TransferPlan, cut: u64) -> Outstanding {
    let transfers = outstanding(plan, cut);
    let undecided = plan.conflicts() + plan.deletes_held().map_or(0, |held| held.count);
    Outstanding { objects: transfers.objects + undecided as u64, ..transfers }
}

/// Waits for the transfers before the cut, as long as they make progress.
async fn await_transfers(subscription: &BucketSubscription, cut: u64, progress: &Progress) -> Result<()> {
    let is_mirror = subscription.mirror.is_some();
    if is_mirror {
        subscription.queries.retry_conflicts().await;
    }
    let started = Instant::now();
    let mut initial = None;
    let mut fewest = u64::MAX;
    let mut last_progress = started;
    while !subscription.control.is_paused()
        && last_progress.elapsed() < STALL_TIMEOUT
        && started.elapsed() < TRANSFER_TIMEOUT
    {
        let outstanding =
            query(
                subscription,
                move |plan| if is_mirror { outstanding_in_mirror(plan, cut) } else { outstanding(plan, cut) },
            )
            .await?;
        if outstanding.objects == 0 {
            break;
        }
        if outstanding.is_transferring || outstanding.objects < fewest {
            fewest = fewest.min(outstanding.objects);
            last_progress = Instant::now();
        }
        let total: u64 = *initial.get_or_insert(outstanding.objects);
        progress.phase("waiting for transfers", Some(total));
        progress.add(total.saturating_sub(outstanding.objects));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
