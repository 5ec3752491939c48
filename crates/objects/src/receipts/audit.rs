//! Audits a subscription's destination bucket: checks that the objects which its [`TransferPlan`] counts as stored are
//! still there and intact. It runs when the author requests it, after a read of a copy has failed, and at startup if
//! losses are on record. Lost objects are recorded, so that receipts leave them out. It changes no object.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_blobs::bucket::Bucket;
use rhio_core::id::LogId;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::listing::{Filter, Page};
use rhio_objects_proto::subscriber::transfer_plan::{LiveObject, TransferPlan};

use crate::context::Context;
use crate::integrity::{EntrySet, Integrity, check_copy, query_with_log};
use crate::subscription::BucketSubscription;
use crate::subscription::losses::MAX_LOST_KEYS;
use crate::writer::same_bucket;

const MAX_CONCURRENT: usize = 16;
/// How many keys one query takes from the plan.
const PAGE_LEN: usize = 1000;
/// While the author replaces its catalog, each object needs a request of its own. With more objects, the audit fails.
const MAX_UNNUMBERED: usize = 10_000;
const REPLACING: &str = "the author is replacing its catalog";

/// A copy that a receipt would cover.
struct Candidate {
    key: ObjectKey,
    known: ObjectVersion,
    /// `None` if the current catalog has not repeated it yet.
    entry: Option<u64>,
    /// It was lost or a read of it has failed, so only hashing its content can clear it.
    is_suspect: bool,
}

/// A test can lower the limits on keys.
fn limit(keys: usize) -> usize {
    failpoint::setting("RHIO_TEST_AUDIT_KEYS").map_or(keys, |keys| keys as usize)
}

/// The version that a receipt would cover.
fn stored<'a>(object: &LiveObject<'a>) -> Option<&'a ObjectVersion> {
    object.known.filter(|_| object.is_stored && object.is_selected)
}

fn candidate(object: LiveObject<'_>) -> Option<Candidate> {
    Some(Candidate { key: object.key.clone(), known: stored(&object)?.clone(), entry: object.entry, is_suspect: false })
}

/// The stored objects that a listing has shown with the source's size and ETag.
struct Matches {
    log: Option<LogId>,
    entries: EntrySet,
    /// Each object may be checked individually.
    is_small: bool,
}

/// Checks the objects whose keys start with `prefix`, which must be within the subscription's. Returns how many are lost.
pub async fn prefix(cx: &Context, subscription: &BucketSubscription, prefix: &str) -> Result<u64> {
    if !subscription.has_bucket() {
        return Ok(0);
    }
    let scope = format!("{}{prefix}", subscription.keys.local_prefix);
    let bucket = cx.store.buckets().find_in(subscription.bucket.name(), &scope).map_err(|error| anyhow!("{error}"))?;
    let matches = list(cx, subscription, &*bucket).await?;
    // A listing may be outdated, so each object that it did not match, and each suspect, is checked individually.
    let page_len = limit(PAGE_LEN);
    let mut lost = 0;
    let mut after = None;
    loop {
        let mut page = Page::new(Filter { prefix: prefix.to_owned(), after, ..Filter::default() }, page_len);
        let read = move |plan: &TransferPlan| {
            plan.list(&mut page, candidate);
            page.into_items()
        };
        let (log, objects) = query_with_log(subscription, read).await?;
        ensure!(log == matches.log || matches.is_small, "{REPLACING}");
        after = objects.keys().next_back().filter(|_| objects.len() == page_len).cloned();
        let mut candidates: Vec<_> = objects.into_values().flatten().flatten().collect();
        {
            let keys = subscription.losses.keys.lock();
            let is_match =
                |entry| log == matches.log && matches.entries.contains(entry) && !keys.further.contains(entry);
            candidates.retain_mut(|Candidate { key, known, entry, is_suspect }| {
                *is_suspect = keys.lost.get(key) == Some(&known.hash()) || keys.suspects.contains(key);
                *is_suspect || !entry.is_some_and(is_match)
            });
        }
        lost += check_all(cx, subscription, log, candidates).await?;
        if after.is_none() {
            return Ok(lost);
        }
    }
}

async fn list(cx: &Context, subscription: &BucketSubscription, bucket: &dyn Bucket) -> Result<Matches> {
    let (log, objects) = query_with_log(subscription, TransferPlan::stored_objects).await?;
    let mut matches = Matches { log, entries: EntrySet::default(), is_small: objects <= MAX_UNNUMBERED };
    let mut token = None::<String>;
    let mut identical = None;
    loop {
        let page = bucket.list(token.as_deref()).await?;
        let keys = subscription.keys.clone();
        token = page.next;
        let compare = move |plan: &TransferPlan| {
            let matching = page.objects.iter().filter_map(|listed| {
                let object = plan.live_object(&keys.remote(listed.key.as_str())?)?;
                stored(&object)?.is_version_at_any_time(listed.size, &listed.etag.0).then_some(object.entry)
            });
            let entries: Vec<_> = matching.collect();
            let is_numbered = plan.is_complete() || !entries.contains(&None);
            (entries, is_numbered, same_bucket::find_identical(plan, &keys, &page.objects))
        };
        let (log, (entries, is_numbered, sample)) = query_with_log(subscription, compare).await?;
        ensure!(log == matches.log && is_numbered || matches.is_small, "{REPLACING}");
        if log == matches.log {
            entries.into_iter().flatten().for_each(|entry| matches.entries.insert(entry));
        }
        identical = identical.or(sample);
        if token.is_none() {
            break;
        }
    }
    // Fails if the destination is the author's own bucket. `identical` has the source's size, time and ETag: a hint.
    same_bucket::check(cx, subscription, identical).await?;
    Ok(matches)
}

/// Checks the copies of these keys, without a listing. Returns how many are lost. The author may then delete its
/// originals, so files are synced: they may be an application's, or from a process that has ended before its fsync.
pub async fn keys(cx: &Context, subscription: &BucketSubscription, keys: BTreeSet<ObjectKey>) -> Result<u64> {
    let find = move |plan: &TransferPlan| keys.iter().filter_map(|key| candidate(plan.live_object(key)?)).collect();
    let (log, mut candidates): (_, Vec<Candidate>) = query_with_log(subscription, find).await?;
    same_bucket::check(cx, subscription, candidates.first().map(|it| it.known.put(it.key.clone()))).await?;
    for Candidate { key, known, is_suspect, .. } in &mut candidates {
        let keys = subscription.losses.keys.lock();
        *is_suspect = keys.lost.get(key) == Some(&known.hash()) || keys.suspects.contains(key);
    }
    let local_keys = candidates.iter().map(|it| subscription.keys.local(&it.key)).collect::<Result<_, _>>()?;
    let lost = check_all(cx, subscription, log, candidates).await?;
    if let Some(folder) = cx.store.buckets().folder(subscription.bucket.name()) {
        folder.sync(local_keys).await?;
    }
    Ok(lost)
}

/// Checks the copies that reads have failed on.
pub async fn suspects(cx: &Context, subscription: &BucketSubscription, keys: BTreeSet<ObjectKey>) -> Result<u64> {
    let find = move |plan: &TransferPlan| {
        let candidates = keys.iter().filter_map(|key| candidate(plan.live_object(key)?));
        candidates.map(|candidate| Candidate { is_suspect: true, ..candidate }).collect()
    };
    let (log, candidates) = query_with_log(subscription, find).await?;
    check_all(cx, subscription, log, candidates).await
}

async fn check_all(
    cx: &Context,
    subscription: &BucketSubscription,
    log: Option<LogId>,
    candidates: Vec<Candidate>,
) -> Result<u64> {
    let checks = stream::iter(candidates).map(|candidate| check(cx, subscription, log, candidate));
    let lost =
        checks.buffer_unordered(MAX_CONCURRENT).try_fold(0, |sum, lost| async move { Ok(sum + u64::from(lost)) });
    let lost = lost.await;
    subscription.losses.keys.lock().checking.clear();
    lost
}

/// Returns whether the object is lost.
async fn check(
    cx: &Context,
    subscription: &BucketSubscription,
    log: Option<LogId>,
    candidate: Candidate,
) -> Result<bool> {
    let Candidate { key, known, entry, is_suspect } = candidate;
    subscription.losses.keys.lock().checking.insert(key.clone());
    let integrity = check_copy(cx, subscription, &key, &known, is_suspect).await;
    let integrity = integrity.map_err(|error| anyhow!("failed to check '{key}': {error}"))?;
    let mut keys = subscription.losses.keys.lock();
    // Replication removes a key from `checking` when it stores the object again, which outdates this result.
    if !keys.checking.remove(&key) || integrity == Integrity::Intact {
        keys.lost.remove(&key);
        entry.into_iter().for_each(|entry| keys.further.remove(entry));
        return Ok(false);
    }
    // Later checks hash an object only if its key is known, and nothing else may show this damage.
    let needs_key = is_suspect && integrity == Integrity::Altered || keys.lost.contains_key(&key);
    match log.zip(entry).filter(|_| keys.lost.len() >= limit(MAX_LOST_KEYS) && !needs_key) {
        Some((log, entry)) => keys.further.insert(log, entry),
        None => _ = keys.lost.insert(key, known.hash()),
    }
    Ok(true)
}
