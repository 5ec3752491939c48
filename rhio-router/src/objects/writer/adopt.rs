//! Objects that are there already, and become what the author says they are.
//!
//! Whose an object is decides what rhio may do with it: [`rhio_core::catalog::whose`] has the rule, this looks for it.
//!
//! The mark of a folder, an empty object whose key ends with a slash, has the same content whoever put it there. Not every
//! server keeps notes with it, so it is the author's without one.

use bytes::Bytes;
use rhio_blobs::bucket::{BucketError, Condition, Content, Etag, Labels, Object};
use rhio_core::catalog::Put;
use rhio_core::catalog::landing::Before;
use rhio_core::catalog::whose::{self, Occupant, Ruling};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tracing::{debug, info};

use super::error::WriteError;
use super::fetcher::Fetcher;
use super::multipart_checkpoint;
use super::put::Landed;
use super::verify::is_kept;

/// An object that has the key of one of the author's.
struct AtKey<'a> {
    landing: &'a Fetcher,
    put: &'a Put,
    object: &'a Object,
}

impl Occupant for AtKey<'_> {
    type Error = WriteError;

    async fn is_brought(&self) -> Result<bool, WriteError> {
        self.landing.is_true(&self.put.key, self.object).await
    }

    async fn is_alike(&self) -> Result<bool, WriteError> {
        let Self { landing, put, object } = self;
        let strangers = &landing.subscription.strangers;
        if object.size != put.size || strangers.is_known(&put.key, &object.etag, &put.hash) {
            return Ok(false);
        }
        let is_alike = landing.has(&put.key, object, (&put.hash, put.size)).await?;
        if !is_alike {
            strangers.note(&put.key, &object.etag, &put.hash);
        }
        Ok(is_alike)
    }

    fn is_published(&self) -> bool {
        self.landing.cx.registry.publication(self.landing.subscription.bucket.name()).is_some()
    }
}

/// Whether it is the mark of a folder.
fn is_mark(key: &ObjectKey, size: u64) -> bool {
    size == 0 && key.as_str().ends_with('/')
}

impl Fetcher {
    /// Whether an object bears a note of rhio's and is what that says. Where notes stay when an app writes over the object, or
    /// the app has kept them, only the content tells. What is left of an upload of ours is ours, whatever it is.
    pub(super) async fn is_true(&self, key: &ObjectKey, object: &Object) -> Result<bool, WriteError> {
        let (bucket, subscription) = (&*self.subscription.bucket, &self.subscription);
        let Some(origin) = object.own_origin() else { return Ok(false) };
        let is_sure = object.is_as_written == Some(true) && !bucket.outlived_by_labels(key).await?;
        if is_sure || multipart_checkpoint::is_noted(&self.cx, bucket, key).await? {
            return Ok(true);
        }
        let Ok(hash) = origin.hash.parse::<BlobHash>() else { return Ok(false) };
        if subscription.proven.is_known(key, &object.etag, &hash) {
            return Ok(true);
        }
        if subscription.strangers.is_known(key, &object.etag, &hash) {
            return Ok(false);
        }
        let is_true = self.has(key, object, (&hash, object.size)).await?;
        let known = if is_true { &subscription.proven } else { &subscription.strangers };
        known.note(key, &object.etag, &hash);
        Ok(is_true)
    }

    /// Reads an object to see whether it has this content: hash and size. That may take hours, and ends when nobody wants to
    /// know any more.
    async fn has(&self, key: &ObjectKey, object: &Object, content: (&BlobHash, u64)) -> Result<bool, WriteError> {
        let reading = is_kept(&*self.subscription.bucket, key, object, content);
        self.stop.run_until_cancelled(reading).await.unwrap_or(Err(WriteError::Superseded))
    }

    /// Puts an object there if it is the mark of a folder: there is nothing in one that could be written over. `None` for any
    /// other.
    pub(super) async fn mark(&self, put: &Put, before: Before, labels: &Labels) -> Result<Option<Landed>, WriteError> {
        if !is_mark(&put.key, put.size) {
            return Ok(None);
        }
        let bucket = &*self.subscription.bucket;
        let there = bucket.head(&put.key).await?;
        if there.as_ref().is_some_and(|object| object.size > 0) {
            return Ok(Some(Landed::Conflict));
        }
        if there.is_some() && (before == Before::Same || self.cx.registry.publication(bucket.name()).is_some()) {
            return Ok(Some(Landed::Still));
        }
        let written = bucket.put(&put.key, Content::from_bytes(Bytes::new()), labels, &Condition::None).await?;
        Ok(Some(Landed::Here(written.what)))
    }

    /// Whether an object goes when the author deletes its own.
    pub(super) async fn is_the_authors(&self, key: &ObjectKey, object: &Object) -> Result<bool, WriteError> {
        match object.own_origin() {
            Some(origin) => {
                Ok(origin.author == self.subscription.author.to_string() && self.is_true(key, object).await?)
            }
            None => {
                let own = self.cx.registry.publication(self.subscription.bucket.name()).is_some();
                Ok(object.origin.is_none() && is_mark(key, object.size) && !own)
            }
        }
    }

    /// What becomes of an object that has the key, and is not what the author says now.
    pub(super) async fn judge(&self, put: &Put, object: &Object) -> Result<Ruling, WriteError> {
        whose::judge(&AtKey { landing: self, put, object }).await
    }

    /// Makes somebody else's object with the very same content the author's.
    pub(super) async fn adopt(&self, put: &Put, labels: &Labels, object: &Object) -> Result<Landed, WriteError> {
        Ok(match self.relabel(put, labels, &object.etag).await? {
            Some(etag) => {
                info!(
                    parent: self.subscription.status.span(),
                    code = "object_adopted",
                    key = %put.key,
                    "an identical object already exists in the destination bucket; marked it as replicated"
                );
                Landed::Here(etag)
            }
            // It can't be marked. It is what it should be all the same.
            None => Landed::Still,
        })
    }

    /// Gives an object that has the right content, for certain, the author's note and attributes. `None` when the bucket
    /// can't do that.
    pub(crate) async fn relabel(&self, put: &Put, labels: &Labels, etag: &Etag) -> Result<Option<Etag>, WriteError> {
        let bucket = &*self.subscription.bucket;
        if put.size > bucket.limits().max_copy {
            return Ok(None);
        }
        // Onto itself.
        match bucket.copy((&put.key, etag), &put.key, labels, &Condition::Is(etag.clone())).await {
            Ok(written) => self.settle(put, labels, &written.what, written.checked).await.map(Some),
            Err(BucketError::Conflict | BucketError::Changed) => {
                Err(WriteError::Again("the destination object was modified concurrently"))
            }
            Err(error) if error.is_general() => Err(error.into()),
            Err(error) => {
                debug!(
                    parent: self.subscription.status.span(),
                    key = %put.key,
                    %error,
                    "failed to update object metadata in place"
                );
                Ok(None)
            }
        }
    }
}
