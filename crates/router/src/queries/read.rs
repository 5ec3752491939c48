//! Streams an object's content to a client of the API or the S3 gateway, from the local bucket, the block cache or
//! peers. The content is verified against the BLAKE3 hash in the catalog.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use rhio_api::{CommandError, ErrorKind};
use rhio_objects::reader::{CacheStats, RequestedObject};
use rhio_objects::validation::Verdict;
use rhio_replication::runtime::timeouts::RESPONSE_TIMEOUT;

use super::catalog::CatalogObject;
use crate::Router;

impl Router {
    /// Streams a range of an object from the local bucket or from peers, verified against its hash. Returns once the
    /// first bytes are verified, which includes the time that a peer needs to rehash the object. Dropping the stream
    /// cancels the read. Refuses an object that `require: valid` holds back.
    pub async fn read(
        &self,
        object: &CatalogObject,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, CommandError>>, CommandError> {
        self.require_valid(object).await?;
        self.read_unvalidated(object, range).await
    }

    /// Like [`read`](Self::read), whatever the object's verdict, for those who vote on it.
    pub async fn read_unvalidated(
        &self,
        object: &CatalogObject,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, CommandError>>, CommandError> {
        self.reads.open(&self.contexts.objects, wanted(object, &range)?, range).await
    }

    /// Like [`read`](Self::read), with the block cache and readahead for objects that are not local.
    pub async fn read_cached(
        self: &Arc<Self>,
        object: &CatalogObject,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, CommandError>>, CommandError> {
        if object.is_local {
            return self.read(object, range).await;
        }
        self.require_valid(object).await?;
        let wanted = wanted(object, &range)?;
        self.read_ahead(&wanted, &range);
        self.reads.open_cached(&self.contexts.objects, wanted, range).await
    }

    /// Fails for an object that is not stored here, if a subscription with `require: valid` covers it and its verdict
    /// is not known to be valid.
    async fn require_valid(&self, object: &CatalogObject) -> Result<(), CommandError> {
        let cx = &self.contexts.objects;
        let key = &object.key;
        let Some(hash) = object.hash.filter(|_| !object.is_local) else { return Ok(()) };
        let is_screened = cx.registry.subscriptions().iter().any(|entry| {
            entry.requires_valid
                && entry.author == object.author
                && entry.remote == object.bucket
                && key.as_str().starts_with(entry.keys.prefix.as_str())
        });
        if !is_screened {
            return Ok(());
        }
        let unknown = |why: &str| CommandError::unavailable(format!("the verdict on '{key}' is unavailable: {why}"));
        let source = cx.validation.verdicts.borrow().clone();
        let source = source.ok_or_else(|| unknown("validation has not started"))?;
        let found = tokio::time::timeout(RESPONSE_TIMEOUT, source.verdicts(vec![hash])).await;
        let found = found.map_err(|_| unknown("timed out"))?.map_err(|why| unknown(&why))?;
        let why = match found.first() {
            Some(Verdict::Valid) => return Ok(()),
            Some(Verdict::Invalid) => "it was voted invalid",
            Some(Verdict::Undecided) | None => "it has no verdict yet",
        };
        let reason = format!("'{key}' is held back by require: valid, because {why} (rhio votes {hash})");
        Err(CommandError::new(ErrorKind::Forbidden, reason))
    }

    pub fn is_author_online(&self, object: &CatalogObject) -> bool {
        let cx = &self.contexts.objects;
        object.author == cx.me || cx.replication.links.get(&object.author).is_some()
    }

    pub fn cache_stats(&self) -> CacheStats {
        self.reads.cache_stats()
    }

    /// Whether this node publishes the object, and a HEAD request confirms that the bucket still has this version.
    pub async fn is_in_bucket(&self, object: &CatalogObject) -> bool {
        let cx = &self.contexts.objects;
        let publication = cx.registry.publication(&object.bucket).filter(|_| object.author == cx.me);
        let Some(publication) = publication else { return false };
        let head = tokio::time::timeout(RESPONSE_TIMEOUT, publication.bucket.head(&object.key)).await;
        let Ok(Ok(Some(stored))) = head else { return false };
        // The catalog's current entry must have the requested hash, and the size and ETag that the HEAD returned.
        let is_listed = publication.read_inventory(|inventory| {
            let listed = inventory.get(&object.key).filter(|listed| object.hash == Some(listed.hash()));
            listed.is_some_and(|listed| listed.is_version_at_any_time(stored.size, &stored.etag.0))
        });
        is_listed == Some(true)
    }
}

/// Checks that the object has content, and that the range is within it.
pub(super) fn wanted(object: &CatalogObject, range: &Range<u64>) -> Result<RequestedObject, CommandError> {
    let CatalogObject { author, ref bucket, ref key, size, is_local, .. } = *object;
    let Some(hash) = object.hash else {
        let reason = format!("the author cannot read '{key}'; run 'rhio status' on the author");
        return Err(CommandError::unavailable(reason));
    };
    if range.start > range.end || range.end > size {
        let reason = format!("the range is outside '{key}', which has {size} bytes");
        return Err(CommandError::new(ErrorKind::InvalidRange, reason));
    }
    Ok(RequestedObject { author, bucket: bucket.clone(), key: key.clone(), hash, size, is_local })
}
