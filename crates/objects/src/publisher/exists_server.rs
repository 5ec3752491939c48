//! Responds to a subscriber's query whether a key exists in a published bucket.
//!
//! A subscriber sends it before it deletes an object that a new epoch (generation) of the bucket's catalog no longer
//! lists. It also sends it for an empty probe object that it has written, to detect that both nodes share a bucket.

use futures_util::future::BoxFuture;
use rhio_blobs::bucket::BucketError;
use rhio_core::object::ObjectKey;
use rhio_core::wire::CloseCode;
use rhio_net::links::Incoming;
use rhio_net::protocol::exists::{Request, Response};
use rhio_net::rpc;
use rhio_net::stream::StreamError;
use rhio_objects_proto::publisher::inventory::Observed;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;
use tokio::time::timeout;
use tracing::debug;

use super::ownership::{Ownership, classify, is_subscribed};
use crate::bucket::probe::{Overlap, is_probe};
use crate::context::Context;
use crate::publication::BucketPublication;

/// Responds to one request. A refusal or an inconclusive check resets the stream.
pub fn serve(cx: &Context, incoming: Incoming) -> BoxFuture<'_, Result<(), StreamError>> {
    Box::pin(async move {
        let Incoming { peer, mut writer, mut reader, .. } = incoming;
        let responding = async {
            let Request { bucket, key, epoch } = rpc::receive(&mut reader).await?;
            let Some(publication) = cx.registry.publication(&bucket).filter(|it| it.access_list.admits(&peer)) else {
                writer.reset(CloseCode::Refused);
                return Ok(());
            };
            // This peer's probe is looked up directly, because `check` hides the keys outside the publication's filter.
            let result = if Overlap::Same.is_probed_by(&key, &peer) {
                publication.bucket.head(&key).await.map(|probe| Some(probe.is_some()))
            } else {
                check(cx, &publication, &key, epoch).await
            };
            match result {
                Ok(None) => writer.reset(CloseCode::Unavailable),
                Ok(Some(exists)) => {
                    rpc::send(&mut writer, &Response { exists }).await?;
                    writer.finish().await;
                }
                Err(error) => {
                    debug!(parent: publication.status.span(), %key, %error, "failed to check an object for a subscriber");
                    writer.reset(CloseCode::Unavailable);
                }
            }
            Ok(())
        };
        timeout(RESPONSE_TIMEOUT, responding).await.map_err(|_| StreamError::Timeout)?
    })
}

/// Whether the object is published. `None` while the bucket appears empty, as an unmounted one does, or is a directory
/// whose drive was swapped, and while the index is unusable. Like the scanner, it reports a delete only after two HEADs without the object, with proof
/// between them that the bucket is there.
async fn check(
    cx: &Context,
    publication: &BucketPublication,
    key: &ObjectKey,
    epoch: Option<u64>,
) -> Result<Option<bool>, BucketError> {
    let first = is_published(cx, publication, key).await?;
    if first != Some(false) {
        return Ok(first);
    }
    if !has_objects(publication).await? && !publication.emptiness.is_accepted() {
        return Ok(None);
    }
    let second = is_published(cx, publication, key).await?;
    if second != Some(false) {
        return Ok(second);
    }
    let is_deleted = publication.folder.allows_delete(key).await
        && (is_probe(key) || allows_unlisted_delete(publication, key, epoch));
    Ok(is_deleted.then_some(false))
}

/// Whether a subscriber may delete its copy from `epoch`. If the bucket is a directory, this node must know which
/// drives were mounted in that epoch, because the file may be on one that is missing now.
fn allows_unlisted_delete(publication: &BucketPublication, key: &ObjectKey, epoch: Option<u64>) -> bool {
    // The folder's record is loaded before the catalog becomes visible.
    let Some(current) = publication.view().borrow().as_ref().map(|view| view.descriptor.epoch) else { return false };
    // 0.6 sends no epoch while this node's capabilities are overdue. The current epoch lacks the key, so the previous one
    // is assumed.
    let is_allowed = publication.folder.allows_unlisted_delete(key, epoch.unwrap_or(current.saturating_sub(1)));
    // At the end of a listing, the scanner reports that deletes are held, which sets the status to waiting.
    if !is_allowed && !publication.status.is_waiting() {
        publication.request_listing();
    }
    is_allowed
}

async fn has_objects(publication: &BucketPublication) -> Result<bool, BucketError> {
    let known = publication.read_inventory(|inventory| inventory.keys_after(None).next()).flatten();
    if let Some(known) = known
        && matches!(publication.bucket.head(&known).await, Ok(Some(_)))
    {
        return Ok(true);
    }
    Ok(!publication.bucket.list(None).await?.objects.is_empty())
}

/// `None` if that depends on the index, and the index is unusable.
async fn is_published(
    cx: &Context,
    publication: &BucketPublication,
    key: &ObjectKey,
) -> Result<Option<bool>, BucketError> {
    // A key outside the filter must not be disclosed.
    if !publication.filter.admits(key.as_str()) {
        return Ok(Some(false));
    }
    let object = match publication.bucket.head(key).await {
        Ok(Some(object)) => object,
        Ok(None) | Err(BucketError::Unsuitable(_)) => return Ok(Some(false)),
        Err(error) => return Err(error),
    };
    // `Foreign` objects were replicated from another node. The scanner recognises some only when it reads them.
    let observed = publication.update_inventory(|it| it.compare(key, object.size, object.modified, &object.etag.0));
    let ownership = classify(cx, publication.bucket.name(), key, &object).await;
    let is_foreign = ownership == Ownership::Foreign || observed == Some(Observed::Foreign);
    // An application wrote an adopted object, so an earlier epoch may have listed it, and it was not deleted. Not every
    // adoption sets the flag, so any replica that another node has written may be one.
    let is_unexplained = object.own_origin().is_some() && !is_subscribed(cx, publication.bucket.name(), key, &object);
    let is_published = !is_foreign || is_unexplained || publication.bucket.is_adopted(key).await?;
    Ok((observed.is_some() && publication.has_inventory()).then_some(is_published))
}
