//! Responds to a subscriber's query whether a key exists in a published bucket.
//!
//! A subscriber sends it before it deletes an object that a new epoch (generation) of the bucket's catalog no longer
//! lists. It also sends it for an empty probe object that it has written, to detect that both nodes share a bucket.

use rhio_blobs::bucket::BucketError;
use rhio_core::object::ObjectKey;
use rhio_core::objects::publisher::inventory::Observed;
use rhio_core::wire::CloseCode;
use rhio_net::links::Incoming;
use rhio_net::protocol::exists::{Request, Response};
use rhio_net::rpc;
use rhio_net::stream::StreamError;
use tokio::time::timeout;
use tracing::debug;

use super::ownership::{Ownership, classify};
use crate::objects::bucket::probe::{Overlap, is_probe};
use crate::objects::context::Context;
use crate::objects::publication::BucketPublication;
use crate::runtime::timeouts::RESPONSE_TIMEOUT;

/// Responds to one request. A refusal or an inconclusive check resets the stream.
pub async fn serve(cx: &Context, incoming: Incoming) -> Result<(), StreamError> {
    let Incoming { peer, mut writer, mut reader, .. } = incoming;
    let responding = async {
        let Request { bucket, key, epoch } = rpc::receive(&mut reader).await?;
        let Some(publication) = cx.registry.publication(&bucket).filter(|it| it.readership.admits(&peer)) else {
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
}

/// Whether the object is published. `None` while the bucket appears empty, as an unmounted one does, or is a directory
/// whose drive was swapped. Like the scanner, it reports a delete only after two HEADs without the object, with proof
/// between them that the bucket is there.
async fn check(
    cx: &Context,
    publication: &BucketPublication,
    key: &ObjectKey,
    epoch: Option<u64>,
) -> Result<Option<bool>, BucketError> {
    if is_published(cx, publication, key).await? {
        return Ok(Some(true));
    }
    if !has_objects(publication).await? {
        return Ok(None);
    }
    if is_published(cx, publication, key).await? {
        return Ok(Some(true));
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
    // Older releases send no epoch. The current epoch lacks the key, so the previous one is assumed.
    let is_allowed = publication.folder.allows_unlisted_delete(key, epoch.unwrap_or(current.saturating_sub(1)));
    // At the end of a listing, the scanner reports that deletes are held, which sets the status to waiting.
    if !is_allowed && !publication.status.is_waiting() {
        publication.request_listing();
    }
    is_allowed
}

async fn has_objects(publication: &BucketPublication) -> Result<bool, BucketError> {
    let known = publication.inventory().keys().next().cloned();
    if let Some(known) = known
        && matches!(publication.bucket.head(&known).await, Ok(Some(_)))
    {
        return Ok(true);
    }
    Ok(!publication.bucket.list(None).await?.objects.is_empty())
}

async fn is_published(cx: &Context, publication: &BucketPublication, key: &ObjectKey) -> Result<bool, BucketError> {
    // A key outside the filter must not be disclosed.
    if !publication.filter.admits(key.as_str()) {
        return Ok(false);
    }
    let object = match publication.bucket.head(key).await {
        Ok(Some(object)) => object,
        Ok(None) | Err(BucketError::Unsuitable(_)) => return Ok(false),
        Err(error) => return Err(error),
    };
    // `Foreign` objects were replicated from another node. The scanner recognises some only when it reads them.
    let observed = publication.inventory_mut().compare(key, object.size, object.modified, &object.etag.0);
    let ownership = classify(cx, publication.bucket.name(), key, &object).await;
    let is_foreign = ownership == Ownership::Foreign || matches!(observed, Observed::Foreign);
    // An application wrote an adopted object, so an earlier epoch may have listed it, and it was not deleted.
    Ok(!is_foreign || publication.bucket.is_adopted(key).await?)
}
