//! Deletes this node's objects whose copies the other site's applications have deleted.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rhio_core::object::ObjectKey;
use rhio_core::objects::subscriber::transfer_plan::Deletes;
use rhio_core::shell;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::Count;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::timeout;

use crate::integrity::query_with_log;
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

pub async fn run(destination: &Destination, mirror: &MirrorState) -> Infallible {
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
    if subscription.deletes == Deletes::Keep {
        return DeletesResponse::Kept;
    }
    let is_due = cx.registry.role().takes_successors() && has_stored(subscription, request.after).await;
    let publication = cx.registry.publication(subscription.bucket.name()).filter(|it| is_due && it.is_complete());
    let Some((publication, _permit)) = publication.zip(subscription.control.permit()) else {
        return DeletesResponse::Later;
    };
    let Some(own) = publication.read_inventory(|inventory| inventory.len()) else { return DeletesResponse::Later };
    let objects = own + subscription.stored().messages as usize;
    if !mirror.guard.lock().admit(request.originals.len(), request.remaining, objects, now_millis()) {
        report(subscription, &held(subscription, request.remaining, objects));
        return DeletesResponse::Later;
    }
    let deletes = stream::iter(request.originals).map(|original| delete(destination, &publication, original));
    let results: Vec<_> = deletes.buffer_unordered(MAX_CONCURRENT).collect().await;
    publication.request_listing();
    match results.into_iter().find_map(Result::err) {
        Some(failure) => {
            report(subscription, &failure);
            DeletesResponse::Later
        }
        None => {
            subscription.notices.clear(NOTICE);
            DeletesResponse::Applied
        }
    }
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
