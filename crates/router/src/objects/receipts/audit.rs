//! Audits a subscription's destination bucket: checks that the objects which its [`TransferPlan`] counts as stored are
//! still there and intact. It runs when the publishing node (the *author*) requests it, after a read of a copy has
//! failed, and at startup if losses are on record. Lost objects are recorded, so that receipts (signed statements of
//! what this node stores) leave them out. It changes no object.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use anyhow::{Result, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::object::ObjectKey;
use rhio_core::objects::ObjectVersion;
use rhio_core::objects::subscriber::transfer_plan::{LiveObject, TransferPlan};

use crate::objects::context::Context;
use crate::objects::integrity::{Integrity, check_copy, fingerprint, query};
use crate::objects::subscription::BucketSubscription;
use crate::objects::writer::same_bucket;

const MAX_CONCURRENT: usize = 16;

struct Candidate {
    key: ObjectKey,
    known: ObjectVersion,
    /// It was lost or a read of it has failed, so only hashing its content can clear it.
    is_suspect: bool,
}

/// The version that a receipt would cover.
fn stored<'a>(object: &LiveObject<'a>) -> Option<&'a ObjectVersion> {
    object.known.filter(|_| object.is_stored && object.is_selected)
}

/// Checks the objects whose keys start with `prefix`, which must be within the subscription's. Returns how many are lost.
pub async fn prefix(cx: &Context, subscription: &BucketSubscription, prefix: &str) -> Result<u64> {
    if !subscription.has_bucket() {
        return Ok(0);
    }
    let scope = format!("{}{prefix}", subscription.keys.local_prefix);
    let bucket = cx.store.buckets().find_in(subscription.bucket.name(), &scope).map_err(|error| anyhow!("{error}"))?;
    let mut matching = HashSet::new();
    let mut token = None::<String>;
    let mut identical = None;
    loop {
        let page = bucket.list(token.as_deref()).await?;
        let keys = subscription.keys.clone();
        token = page.next;
        let compare = move |plan: &TransferPlan| {
            let matching = page.objects.iter().filter_map(|listed| {
                let key = keys.remote(listed.key.as_str())?;
                let known = stored(&plan.live_object(&key)?)?;
                known.is_version_at_any_time(listed.size, &listed.etag.0).then(|| fingerprint(&key, known))
            });
            (matching.collect::<Vec<_>>(), same_bucket::find_identical(plan, &keys, &page.objects))
        };
        let (matches, sample) = query(subscription, compare).await?;
        matching.extend(matches);
        identical = identical.or(sample);
        if token.is_none() {
            break;
        }
    }
    // Fails if the destination is the author's own bucket. `identical` has the source's size, time and ETag: a hint.
    same_bucket::check(cx, subscription, identical).await?;
    // A listing may be outdated, so each object that it did not match, and each suspect, is checked individually.
    let losses = Arc::clone(&subscription.losses);
    let wanted = prefix.to_owned();
    let unmatched = move |plan: &TransferPlan| {
        let keys = losses.keys.lock();
        let candidates = plan.selected_under(&wanted).filter_map(|object| {
            let key = object.key;
            let known = stored(&object)?;
            let is_suspect = keys.lost.get(key) == Some(&known.hash()) || keys.suspects.contains(key);
            let needs_check = is_suspect || !matching.contains(&fingerprint(key, known));
            needs_check.then(|| Candidate { key: key.clone(), known: known.clone(), is_suspect })
        });
        candidates.collect()
    };
    check_all(cx, subscription, query(subscription, unmatched).await?).await
}

/// Checks the copies that reads have failed on.
pub async fn suspects(cx: &Context, subscription: &BucketSubscription, keys: BTreeSet<ObjectKey>) -> Result<u64> {
    let find = move |plan: &TransferPlan| {
        let candidate = |key: ObjectKey| {
            let known = stored(&plan.live_object(&key)?)?.clone();
            Some(Candidate { key, known, is_suspect: true })
        };
        keys.into_iter().filter_map(candidate).collect()
    };
    check_all(cx, subscription, query(subscription, find).await?).await
}

async fn check_all(cx: &Context, subscription: &BucketSubscription, candidates: Vec<Candidate>) -> Result<u64> {
    let checks = stream::iter(candidates).map(|candidate| check(cx, subscription, candidate));
    let lost =
        checks.buffer_unordered(MAX_CONCURRENT).try_fold(0, |sum, lost| async move { Ok(sum + u64::from(lost)) });
    let lost = lost.await;
    subscription.losses.keys.lock().checking.clear();
    lost
}

/// Returns whether the object is lost.
async fn check(cx: &Context, subscription: &BucketSubscription, candidate: Candidate) -> Result<bool> {
    subscription.losses.keys.lock().checking.insert(candidate.key.clone());
    let integrity = check_copy(cx, subscription, &candidate.key, &candidate.known, candidate.is_suspect).await;
    let integrity = integrity.map_err(|error| anyhow!("failed to check '{}': {error}", candidate.key))?;
    let mut keys = subscription.losses.keys.lock();
    // Replication removes a key from `checking` when it stores the object again, which outdates this result.
    if !keys.checking.remove(&candidate.key) || integrity == Integrity::Intact {
        keys.lost.remove(&candidate.key);
        return Ok(false);
    }
    keys.lost.insert(candidate.key, candidate.known.hash());
    Ok(true)
}
