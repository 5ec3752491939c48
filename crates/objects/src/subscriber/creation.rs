//! Creates the destination bucket of a subscription with `create`, also after it was deleted.
//!
//! Other subscriptions into that bucket may never see it missing, and S3 has no generation that would reveal the new
//! bucket. So each creation first records a generation in the state stream, which invalidates their checkpoints.

use std::sync::atomic::Ordering;

use rhio_blobs::bucket::BucketError;
use rhio_core::log::operation::Operation;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tracing::info;

use super::error::SubscribeError;
use crate::context::Context;
use crate::folder_root;
use crate::subscription::BucketSubscription;

fn subject(bucket: &str) -> StateSubject {
    StateSubject::Generation(blake3::hash(format!("created {bucket}").as_bytes()).to_hex().to_string())
}

/// `None` if this node has never tried to create the bucket.
pub async fn generation(cx: &Context, bucket: &str) -> Result<Option<String>, StateError> {
    Ok(cx.state.record(&subject(bucket)).await?.1)
}

/// Checks the destination bucket, and creates it if the subscription may.
pub async fn ensure(cx: &Context, subscription: &BucketSubscription) -> Result<(), SubscribeError> {
    match subscription.bucket.check().await {
        checked if !subscription.create => return Ok(checked?),
        Err(BucketError::Missing(_)) if let Some(_permit) = subscription.control.permit() => {
            create(cx, subscription).await?;
        }
        checked => checked?,
    }
    // This records the directory's identity. An error matters only to the next creation, which reports it.
    let _ = folder_root::check(cx).await;
    Ok(())
}

async fn create(cx: &Context, subscription: &BucketSubscription) -> Result<(), SubscribeError> {
    let name = subscription.bucket.name();
    let _creating = cx.registry.creating.lock().await;
    match subscription.bucket.check().await {
        Err(BucketError::Missing(_)) => {}
        checked => return Ok(checked?),
    }
    folder_root::check(cx).await.map_err(SubscribeError::NotCreated)?;
    if was_source(cx, name).await? {
        let message = format!(
            "bucket '{name}' was deleted, and is not created again because this node has published it; restore it \
             first, or subscribers that follow deletes may lose their copies"
        );
        return Err(SubscribeError::NotCreated(Diagnostic::new(ErrorCode::BucketNotCreated, message)));
    }
    cx.state.put_record(&subject(name), &format!("created {:016x}", fastrand::u64(..))).await?;
    for other in cx.registry.subscriptions().iter().filter(|other| other.bucket.name() == name) {
        other.has_new_bucket.store(true, Ordering::SeqCst);
    }
    let prefix = format!("{}{}", subscription.keys.local_prefix, subscription.keys.prefix);
    cx.store.buckets().create(name, &prefix).await.map_err(SubscribeError::NotCreated)?;
    info!(parent: subscription.status.span(), code = "bucket_created", "created the destination bucket");
    Ok(())
}

/// Whether this node has published the bucket, other than as a copy that it created and that has no objects of its own.
async fn was_source(cx: &Context, bucket: &str) -> Result<bool, StateError> {
    // The catalog of such a copy has one entry, which ends its first listing.
    let max_entries = u64::from(generation(cx, bucket).await?.is_some());
    for log in cx.state.bucket_logs(cx.me, bucket).await? {
        let Some(last) = cx.state.last(&cx.state.own_subject(log.id())).await? else { continue };
        let total = last.operations(&cx.state)?.last().map(Operation::after);
        if total.is_some_and(|total| total.items > max_entries || total.bytes > 0) {
            return Ok(true);
        }
    }
    Ok(false)
}
