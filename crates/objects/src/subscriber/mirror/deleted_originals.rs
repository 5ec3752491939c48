//! Deletes this node's objects whose copies the other site's applications have deleted.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use rhio_core::object::ObjectKey;
use rhio_core::shell;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::Count;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::timeout;

use crate::integrity::{query, query_with_log};
use crate::publication::BucketPublication;
use crate::subscription::BucketSubscription;
use crate::subscription::mirror::{CatalogCut, DeletesRequest, DeletesResponse, MirrorState, Original};
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::originals;

const NOTICE: &str = "originals";
/// The other site repeats a request that was put off. After this long without one, it no longer wants the deletes.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_CONCURRENT: usize = 16;

pub async fn run(destination: &Destination, mirror: &MirrorState) -> ! {
    let mut requests = mirror.queued_deletes.lock().await;
    loop {
        match timeout(WITHDRAWAL_TIMEOUT, requests.recv()).await {
            // After a timeout, the other site sends the request again.
            Ok(Some((request, respond))) => drop(respond.send(apply(destination, mirror, request).await)),
            Ok(None) | Err(_) => withdraw(&destination.subscription, mirror),
        }
    }
}

fn withdraw(subscription: &BucketSubscription, mirror: &MirrorState) {
    mirror.guard.lock().withdraw();
    subscription.notices.clear(NOTICE);
}

async fn apply(destination: &Destination, mirror: &MirrorState, request: DeletesRequest) -> DeletesResponse {
    let Destination { cx, subscription, .. } = destination;
    if request.originals.is_empty() {
        withdraw(subscription, mirror);
        return DeletesResponse::Applied;
    }
    if !subscription.follows_deletes() {
        return DeletesResponse::Kept;
    }
    let is_due = cx.registry.role().takes_successors() && has_stored(subscription, request.after).await;
    let publication = cx.registry.publication(subscription.bucket.name()).filter(|it| is_due && it.is_complete());
    let Some((publication, _permit)) = publication.zip(subscription.control.permit()) else {
        return DeletesResponse::Later;
    };
    let Some(own) = publication.read_inventory(|inventory| inventory.len()) else { return DeletesResponse::Later };
    let objects = own + subscription.stored().messages as usize;
    let batch = request.originals.clone();
    let not_renamed = move |plan: &TransferPlan| batch.iter().filter(|original| !is_renamed(plan, original)).count();
    let Ok(lost) = query(subscription, not_renamed).await else { return DeletesResponse::Later };
    let remaining = request.remaining.max(lost);
    if lost > 0 && !mirror.guard.lock().admit(lost, remaining, objects, now_millis()) {
        report(subscription, &held(subscription, remaining, objects));
        return DeletesResponse::Later;
    }
    let deletes = stream::iter(request.originals).map(|original| delete(destination, &publication, original));
    let results: Vec<_> = deletes.buffer_unordered(MAX_CONCURRENT).collect().await;
    publication.request_listing();
    match results.into_iter().find_map(Result::err) {
        Some(failure) => {
            report(subscription, &failure);
            DeletesResponse::Failed
        }
        None => {
            if mirror.guard.lock().held().is_none() {
                subscription.notices.clear(NOTICE);
            }
            DeletesResponse::Applied
        }
    }
}

/// Whether the other site has the original's content under another key, which is stored here.
fn is_renamed(plan: &TransferPlan, original: &Original) -> bool {
    plan.find(&original.hash).is_some_and(|key| key.as_str() != original.key && plan.settled_copy(key).is_some())
}

/// Whether what the other site wrote before the deletes is here, such as the result of a compaction.
async fn has_stored(subscription: &BucketSubscription, cut: CatalogCut) -> bool {
    let stored = query_with_log(subscription, move |plan| {
        plan.received() >= cut.entries && plan.outstanding(cut.entries).objects == 0
    });
    stored.await.is_ok_and(|(log, is_stored)| log == Some(cut.log) && is_stored)
}

async fn delete(
    destination: &Destination,
    publication: &BucketPublication,
    original: Original,
) -> Result<(), Diagnostic> {
    let is_shared = |key: &ObjectKey| {
        publication.filter.admits(key.as_str()) && destination.subscription.keys.remote(key.as_str()).is_some()
    };
    let Some(key) = ObjectKey::new(original.key.as_str()).ok().filter(is_shared) else { return Ok(()) };
    let failure = |error: TransferError| {
        let message = format!("failed to delete '{key}', whose copy the other site has deleted: {error}; retrying");
        Diagnostic::from(&error).with_message(message)
    };
    if originals::delete(destination, &key, &original).await.map_err(failure)? {
        destination.subscription.status.count_done(Count { messages: 1, bytes: 0 });
    }
    Ok(())
}

fn held(subscription: &BucketSubscription, count: usize, objects: usize) -> Diagnostic {
    let message = format!(
        "the other site has deleted its copies of {count} of {objects} objects; the originals stay until you confirm \
         the deletes with: rhio confirm-deletes {}; to restore the copies instead, run 'rhio resync' there",
        shell::operand(subscription.destination())
    );
    Diagnostic::new(ErrorCode::DeletesHeld, message)
}

fn report(subscription: &BucketSubscription, diagnostic: &Diagnostic) {
    if subscription.notices.record(NOTICE, diagnostic) {
        subscription.status.report_error(diagnostic);
    }
}
