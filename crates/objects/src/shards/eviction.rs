//! Deletes a shard member's surplus copy of an object. The members of a shard divide a bucket's keys among themselves.
//! After a change of members, a copy is deleted once its new owners have confirmed theirs in a [`HandoverRound`].
//!
//! Only objects that rhio fetched are deleted, never adopted ones, which were in the bucket before replication.

use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{BucketError, Object};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::shard::handover::HandoverRound;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::control::DRAIN_TIMEOUT;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::timeout;
use tracing::debug;

use crate::bucket::{is_denied_by_policy, is_replica_of, origin_hash};
use crate::subscription::BucketSubscription;
use crate::subscription::queries::QUERY_TIMEOUT;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::inspect::Inspection;
use crate::writer::only_copies::{Expendable, MoveRecord};
use crate::writer::{adoption, delete};

/// The timeout of a delete, including the bucket client's retries. A delete first waits until
/// it is recorded for failover. That needs a connection to a peer that serves the bucket, and may never happen.
const DELETE_TIMEOUT: Duration = Duration::from_secs(180);
/// The most copies that [`forget_absent`] checks.
const MAX_CHECKED: usize = 10_000;
/// How many keys one query takes from the plan.
const PAGE_LEN: usize = 1000;

/// The configuration's generation: 0, and 1 once a reload has stopped the subscription. A change voids the round.
pub fn generation(subscription: &BucketSubscription) -> u64 {
    subscription.stop.is_cancelled().into()
}

/// The object under a local key, if rhio wrote it for this subscription's author and did not adopt it. An application may
/// still have overwritten it.
pub async fn fetched_copy(destination: &Destination, key: &ObjectKey) -> Result<Option<Object>, TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let Some(mut object) = destination.bucket().head(key).await? else { return Ok(None) };
    let is_fetched = is_replica_of(&object, &subscription.author)
        && !adoption::resolve(cx, destination.bucket(), key, &mut object).await?
        && !destination.bucket().is_adopted(key).await?;
    Ok(is_fetched.then_some(object))
}

/// Whether the object under a local key is a copy of one of the author's, fetched or adopted.
pub async fn is_copy(destination: &Destination, key: &ObjectKey) -> Result<bool, TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let Some(mut object) = destination.bucket().head(key).await? else { return Ok(false) };
    adoption::resolve(cx, destination.bucket(), key, &mut object).await?;
    Ok(is_replica_of(&object, &subscription.author))
}

/// Records a copy of the listed version whose transfer ended after the last checkpoint. Without the author, nothing else
/// would let its owners fetch it. After a failure, the next round tries again.
pub async fn record_copy(destination: &Destination, key: &ObjectKey, listed: BlobHash) {
    let subscription = &destination.subscription;
    let Ok(local) = subscription.keys.local(key) else { return };
    if let Ok(Some(object)) = fetched_copy(destination, &local).await
        && origin_hash(&object) == Some(listed)
    {
        subscription.queries.found_unselected(key.clone(), listed).await;
    }
}

/// Runs writes to the bucket unless the subscription is paused. A pause or a stop aborts them after [`DRAIN_TIMEOUT`].
pub async fn unless_paused<T>(
    subscription: &BucketSubscription,
    writes: impl Future<Output = T>,
) -> Result<T, Diagnostic> {
    let paused = || Diagnostic::new(ErrorCode::ShardPaused, "the subscription is paused");
    let control = &subscription.control;
    let _permit = control.permit().ok_or_else(paused)?;
    let pause = async {
        while let requests = control.requests()
            && !requests.paused
        {
            control.changed(requests).await;
        }
    };
    let drained = async {
        subscription.stop.run_until_cancelled(pause).await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        done = writes => Ok(done),
        () = drained => Err(paused()),
    }
}

/// Deletes the copy under the author's key, if it is an unmodified replica. Returns whether it did.
pub async fn evict(destination: Arc<Destination>, key: ObjectKey, round: HandoverRound) -> Result<bool, Diagnostic> {
    // A task of its own, so that a reload does not abandon a DELETE and leave its outcome unknown.
    let task = tokio::spawn(async move {
        unless_paused(&destination.subscription, delete_copy(&destination, &key, &round)).await?.map_err(|error| {
            debug!(parent: destination.subscription.status.span(), %key, %error, "failed to delete a copy");
            failure(&error)
        })
    });
    task.await.unwrap_or(Ok(false))
}

fn failure(error: &TransferError) -> Diagnostic {
    let cause = match error {
        TransferError::Bucket(error) if is_denied_by_policy(error) => ErrorCode::ShardDeleteDenied,
        error => error.into(),
    };
    Diagnostic::new(cause, format!("failed to delete copies that were handed over: {error}"))
}

async fn delete_copy(destination: &Destination, key: &ObjectKey, round: &HandoverRound) -> Result<bool, TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let local = subscription.keys.local(key)?;
    let stop = &subscription.stop;
    let Some(object) = fetched_copy(destination, &local).await? else { return Ok(false) };
    let Some(hash) = origin_hash(&object) else { return Ok(false) };
    // `None` means that no new version replaces it. An object that an application has overwritten stays.
    let mut inspection = Inspection::new(destination, &local, &object, None);
    if !inspection.decide(stop, |existing, evidence| existing.on_delete(&local, evidence)).await? {
        forget(subscription, key, hash).await;
        return Ok(false);
    }
    // The owners have confirmed the listed version. An earlier one may have moved here.
    let listed_key = key.clone();
    let read =
        move |plan: &TransferPlan| (plan.has_moves(), plan.live_object(&listed_key).and_then(|it| it.known.cloned()));
    let catalog = timeout(QUERY_TIMEOUT, subscription.queries.read(read)).await.ok().flatten();
    let (has_moves, listed) = catalog.ok_or(TransferError::Retry("the catalog is being loaded"))?;
    let expendable = Expendable::new(has_moves || MoveRecord::new(cx, subscription).exists().await?, || listed);
    // While `deleting` lives, this node confirms the copy to no other member. If it is dropped with `may_apply` set,
    // the DELETE may still take effect, so that refusal lasts a while longer.
    let mut deleting = cx.registry.shard_copies.begin_delete((destination.bucket().name().to_owned(), local.clone()));
    if !round.may_delete(generation(subscription)) {
        return Err(TransferError::Superseded);
    }
    deleting.may_apply = true;
    let deleted =
        timeout(DELETE_TIMEOUT, delete::delete(destination, &local, delete::DeleteReason::Handover, &expendable, stop))
            .await;
    let deleted = deleted.map_err(|_| TransferError::Retry("timeout"))?;
    deleting.may_apply = matches!(deleted, Err(TransferError::Bucket(BucketError::Unavailable { .. })));
    // A reload may have replaced this subscription with one that has found the copy. After a failed DELETE, the copy is
    // not forgotten, so that its owners can still fetch it. The exception is a subscription that now replicates the
    // key: the DELETE may have taken effect, so it forgets the copy, which makes it fetch the object again.
    for current in cx.registry.subscriptions() {
        let is_same = current.bucket.name() == subscription.bucket.name()
            && current.keys.remote(local.as_str()).as_ref() == Some(key);
        if is_same && (deleted.is_ok() || current.selects(key.as_str())) {
            forget(&current, key, hash).await;
        }
    }
    deleted?;
    // An object that an application has overwritten meanwhile is kept, without an error.
    Ok(destination.bucket().head(&local).await?.is_none())
}

/// Removes the copy from the subscription's plan, its table of objects. Returns whether it did. If not, [`forget_absent`]
/// catches up.
async fn forget(subscription: &BucketSubscription, key: &ObjectKey, hash: BlobHash) -> bool {
    timeout(RESPONSE_TIMEOUT, subscription.queries.evicted(key.clone(), hash)).await == Ok(true)
}

/// Corrects the plan where it lists a copy that is gone, as after a crash between a delete and the next checkpoint, or a
/// rebuild from a partial one. Only the copies that stay count against the limit, because only they are checked again.
/// Returns `false` if a query or a HEAD has failed, so that the caller must retry.
pub async fn forget_absent(subscription: &BucketSubscription) -> bool {
    let mut after = None;
    let mut checked = 0;
    let mut has_failed = false;
    while checked < MAX_CHECKED {
        let page = subscription.queries.read(move |plan| plan.unselected_copies_after(after.as_ref(), PAGE_LEN));
        let Ok(Some((copies, last))) = timeout(RESPONSE_TIMEOUT, page).await else { return false };
        if last.is_none() {
            break;
        }
        after = last;
        for (key, hash) in copies {
            let Ok(local) = subscription.keys.local(&key) else {
                checked += 1;
                continue;
            };
            match subscription.bucket.head(&local).await {
                Ok(None) => {
                    if !forget(subscription, &key, hash).await {
                        return false;
                    }
                }
                Ok(Some(_)) => checked += 1,
                Err(error) => {
                    debug!(parent: subscription.status.span(), %key, %error, "failed to check a copy; retrying");
                    has_failed = true;
                    checked += 1;
                }
            }
        }
    }
    !has_failed
}
