//! Reports that an on-demand subscription has lost its pins, the key prefixes that the operator chose to store locally.
//! That happens if rhio's JetStream state stream is lost while rhio is not running.
//!
//! Only the bucket can show it: it has objects from the author that the state knows nothing about. A search that finds
//! none records an empty set of pins, so it runs once.

use std::future::pending;
use std::time::Duration;

use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{sleep, timeout};

use crate::bucket::is_replica_of;
use crate::subscription::BucketSubscription;
use crate::subscription::pins::NOTICE;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Runs beside the subscription's worker, and is dropped with it.
pub async fn run(destination: &Destination) -> ! {
    let subscription = &destination.subscription;
    if subscription.takes_pins() {
        tokio::select! {
            biased;
            () = subscription.pins.recorded() => subscription.notices.clear(NOTICE),
            never = check_with_retries(destination) => match never {},
        }
    }
    pending().await
}

async fn check_with_retries(destination: &Destination) -> ! {
    let subscription = &destination.subscription;
    // Waits for the author's whole catalog of objects. Until then the subscription's status shows what it waits for.
    let _ = subscription.handover.caught_up.subscribe().wait_for(Option::is_some).await;
    let mut changes = subscription.queries.changes();
    while subscription.queries.read(TransferPlan::is_complete).await != Some(true) {
        let _ = changes.changed().await;
    }
    while let Err(error) = check(destination).await {
        let message = format!("failed to check for lost pins: {error}; retrying");
        subscription.status.report_error(&Diagnostic::from(&error).with_message(message));
        sleep(RETRY_INTERVAL).await;
    }
    pending().await
}

async fn check(destination: &Destination) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    // A checkpoint with stored objects shows that the state is intact, as after a change from `fetch: all`.
    if read(subscription, TransferPlan::stored_objects).await? == 0
        && let Some(key) = find_replica(subscription).await?
    {
        let message = format!("the pins are lost: replicated objects such as '{key}' no longer follow the author");
        let diagnostic = Diagnostic::new(ErrorCode::PinsLost, message);
        subscription.notices.record(NOTICE, &diagnostic);
        subscription.status.report_error(&diagnostic);
        return Ok(());
    }
    Ok(subscription.pins.update(&cx.state, |_| ()).await?)
}

/// A key of the catalog whose local object came from the author.
async fn find_replica(subscription: &BucketSubscription) -> Result<Option<ObjectKey>, TransferError> {
    let BucketSubscription { bucket, keys, author, .. } = subscription;
    let mut token = None;
    loop {
        let page = bucket.list(token.as_deref()).await?;
        let mut stored: Vec<_> = page.objects.iter().filter_map(|object| keys.remote(object.key.as_str())).collect();
        let in_catalog = move |plan: &TransferPlan| {
            stored.retain(|key| plan.live_object(key).is_some());
            stored
        };
        for key in read(subscription, in_catalog).await? {
            let object = bucket.head(&keys.local(&key)?).await?;
            if object.is_some_and(|object| is_replica_of(&object, author)) {
                return Ok(Some(key));
            }
        }
        token = page.next;
        if token.is_none() {
            return Ok(None);
        }
    }
}

async fn read<T: Send + 'static>(
    subscription: &BucketSubscription,
    query: impl FnOnce(&TransferPlan) -> T + Send + 'static,
) -> Result<T, TransferError> {
    let response = timeout(RESPONSE_TIMEOUT, subscription.queries.read(query)).await;
    response.ok().flatten().ok_or(TransferError::Retry("the subscription is loading its catalog"))
}
