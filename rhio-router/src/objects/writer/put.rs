//! Brings one object into a local bucket.
//!
//! An object is written whole or not at all: in one request, or as an upload in parts that is completed at the end. Its
//! bytes were verified before they were sent to the bucket, and that it has kept them is [checked](super::verify). With
//! it goes a note of its hash and author, which tells after a crash what should be there, and tells rhio's objects from
//! everybody else's: those are never touched, but that one with the very same content is adopted.

use rhio_blobs::bucket::{BucketError, Condition, Content, Etag, Labels, Object, Written};
use rhio_core::catalog::Put;
use rhio_core::catalog::landing::Before;
use rhio_core::catalog::whose::Ruling;
use rhio_core::object::ObjectKey;
use tracing::{debug, info};

use super::error::WriteError;
use super::fetcher::Fetcher;
use super::verify::{check_condition, is_kept};
use super::{multipart, multipart_checkpoint};
use crate::objects::subscription::capabilities::Vacancy;
use crate::objects::transfers::{Direction, TransferMeter};
use crate::status::diagnostic::Diagnostic;

/// Objects from this size on have their progress logged.
const LARGE: u64 = 256 * 1024 * 1024;

/// What became of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Landed {
    /// It is there, written now or by an attempt that nobody saw to its end.
    Here(Etag),
    /// It was there all the while.
    Still,
    /// Somebody else's object has the key; it is left alone.
    Conflict,
}

/// What follows from an object that has the key.
enum There {
    /// Nothing more is to be done.
    Landed(Landed),
    /// It is to be replaced.
    Older(Condition),
}

impl Fetcher {
    /// Brings an object here. `here` is the key of another object of ours that has the same content.
    pub(crate) async fn land(&self, put: &Put, before: Before, here: Option<ObjectKey>) -> Result<Landed, WriteError> {
        let (hash, author) = (put.hash.to_string(), self.subscription.author.to_string());
        let labels = Labels::of_author(put.attributes.clone(), hash, author);
        let (name, likely_name) = (self.subscription.names.expected(put), self.subscription.names.likely(put));
        let labels = Labels { modified: Some(put.modified), name, likely_name, ..labels };
        if let Some(landed) = self.mark(put, before, &labels).await? {
            return Ok(landed);
        }
        // A write that takes place only where nothing is needs no look before it, if the bucket keeps to that. Parts do: all
        // of them would be sent again for an object whose completion nobody confirmed.
        let one_request = put.size <= self.largest_put();
        let blind = one_request && self.is_blind(before);
        let mut there = if blind { None } else { self.look(&put.key, before).await? };
        let (mut tries, mut vacancy) = (if blind { 2 } else { 1 }, Vacancy::default());
        while tries > 0 {
            let condition = match there {
                None => vacancy.condition(),
                Some(object) => match self.compare(put, before, &labels, object).await? {
                    There::Landed(landed) => return Ok(landed),
                    There::Older(condition) => condition,
                },
            };
            match self.write(put, here.as_ref(), &labels, &condition).await {
                Ok(etag) => {
                    failpoint::hit("object-landed");
                    self.subscription.room.was_there(put.size);
                    // A server that is wrong about what is there may be wrong about what it has made of it.
                    if condition == Condition::None {
                        self.settle(put, &labels, &etag, true).await?;
                    }
                    return Ok(Landed::Here(etag));
                }
                // Somebody put an object there meanwhile, or it was there. Whose it is shows now.
                Err(WriteError::Bucket(BucketError::Conflict)) => {}
                Err(WriteError::Bucket(BucketError::Retained(_))) if condition == Condition::Absent => {}
                Err(error) => return Err(error),
            }
            there = self.look(&put.key, before).await?;
            match there {
                None if condition == Condition::Absent => vacancy.doubt(),
                _ => tries -= 1,
            }
        }
        match there {
            Some(object) => match self.compare(put, Before::Other, &labels, object).await? {
                There::Landed(landed) => Ok(landed),
                There::Older(_) => Err(WriteError::Again("the destination object was modified concurrently")),
            },
            None => Err(WriteError::Again("the destination object was modified concurrently")),
        }
    }

    /// Compares what is there with what should be.
    async fn compare(&self, put: &Put, before: Before, labels: &Labels, object: Object) -> Result<There, WriteError> {
        let (bucket, strangers) = (&*self.subscription.bucket, &self.subscription.strangers);
        bucket.check_key(&put.key, put.size).await?;
        // It was read before and is somebody else's, or it has another key, too. An app's copy of one of ours has its own.
        if strangers.is_known(&put.key, &object.etag, &put.hash)
            || (object.is_elsewhere && !bucket.is_listed(&put.key).await?)
        {
            return Ok(There::Landed(Landed::Conflict));
        }
        let same = is_same(&object, put, labels);
        if same && before == Before::Same && object.is_as_written != Some(false) {
            return Ok(There::Landed(Landed::Still));
        }
        if same && is_kept(bucket, &put.key, &object, (&put.hash, put.size)).await? {
            multipart_checkpoint::abort(&self.cx, bucket, &put.key).await?;
            return Ok(There::Landed(Landed::Here(object.etag)));
        }
        match self.judge(put, &object).await? {
            Ruling::Replaced => {}
            Ruling::Spared => return Ok(There::Landed(Landed::Conflict)),
            Ruling::Own => {
                debug!(
                    parent: self.subscription.status.span(),
                    key = %put.key,
                    "an identical local object exists and stays published by this node"
                );
                return Ok(There::Landed(Landed::Still));
            }
            Ruling::Adopted => return self.adopt(put, labels, &object).await.map(There::Landed),
        }
        if !same {
            let content = object.origin.as_ref().map(|origin| &origin.hash) == labels.origin.as_ref().map(|o| &o.hash);
            // After a restart the plan cannot vouch for the content. Reading it here costs less than fetching it.
            if content
                && object.size == put.size
                && (before == Before::Content || is_kept(bucket, &put.key, &object, (&put.hash, put.size)).await?)
            {
                // Only the attributes are others.
                return self.relabel(put, labels, &object.etag).await.map(|etag| match etag {
                    Some(etag) => There::Landed(Landed::Here(etag)),
                    None => There::Older(Condition::Is(object.etag)),
                });
            }
            return Ok(There::Older(Condition::Is(object.etag)));
        }
        let wrong = match self.found(put, object).await {
            Err(error) if error.is_not_kept() => error,
            found => {
                let etag = found?;
                multipart_checkpoint::abort(&self.cx, bucket, &put.key).await?;
                return Ok(There::Landed(Landed::Here(etag)));
            }
        };
        let words = format!("failed to verify '{}': {wrong}; fetching it again", put.key);
        self.subscription.status.diagnostic(&Diagnostic::from(&wrong).with_message(words));
        multipart_checkpoint::abort(&self.cx, bucket, &put.key).await?;
        // It may be there still: not everybody may delete.
        Ok(match bucket.head(&put.key).await? {
            None => There::Older(Condition::Absent),
            Some(object) if object.own_origin().is_none() => There::Landed(Landed::Conflict),
            Some(object) => There::Older(Condition::Is(object.etag)),
        })
    }

    async fn write(
        &self,
        put: &Put,
        here: Option<&ObjectKey>,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Etag, WriteError> {
        let bucket = &*self.subscription.bucket;
        let mut condition = condition.clone();
        if let Some(here) = here
            && put.size > 0
        {
            match self.copy(put, here, labels, &condition).await {
                Ok(Some(etag)) => return Ok(etag),
                Ok(None) => {}
                // A copy that went wrong, and was deleted.
                Err(error) if error.is_not_kept() => condition = Condition::Absent,
                Err(error) => return Err(error),
            }
        }
        if let Some(refused) = &self.refused {
            return Err(WriteError::Refused(refused.clone()));
        }
        let provider = self.subscription.provider();
        let progress = self.cx.store.transfers.begin(Direction::Receive, bucket.name(), &put.key, put.size, provider);
        if put.size >= LARGE {
            info!(
                parent: self.subscription.status.span(),
                code = "object_fetching",
                key = %put.key,
                size = put.size,
                "fetching a large object"
            );
        }
        let whole = match put.size <= self.largest_put() {
            true => self.write_whole(put, labels, &condition, &progress).await,
            false => Err(BucketError::NotAtOnce("the object is too large for a single PUT".to_owned()).into()),
        };
        let written = match whole {
            Err(WriteError::Bucket(BucketError::NotAtOnce(reason))) => {
                debug!(parent: self.subscription.status.span(), key = %put.key, reason, "using a multipart upload");
                let landed = multipart::land(self, put, labels, &condition, &progress).await;
                self.subscription.speed.learn(&progress.report());
                return landed.inspect(|_| progress.done());
            }
            whole => whole?,
        };
        self.subscription.speed.learn(&progress.report());
        self.subscription.names.compare(put, &written);
        // What the server calls it is the checksum of what it was sent: then there is no need to look.
        let etag = match written.checked {
            true => written.what,
            false => self.settle(put, labels, &written.what, false).await?,
        };
        progress.done();
        Ok(etag)
    }

    /// The largest object that is written in one request.
    fn largest_put(&self) -> u64 {
        self.subscription.speed.largest_put().min(self.subscription.bucket.limits().max_put)
    }

    async fn write_whole(
        &self,
        put: &Put,
        labels: &Labels,
        condition: &Condition,
        progress: &TransferMeter,
    ) -> Result<Written<Etag>, WriteError> {
        let _room = self.room(put.size).await?;
        let (content, watch) = self.fetch(put, 0..put.size, progress).await?;
        let stored = self.put_whole(put, content, labels, condition).await;
        stored.map_err(|error| watch.explain(error))
    }

    /// Writes an object in one request. The first time it is found out with a small one whether the bucket keeps to
    /// conditions: written once more where nothing must be, it must be refused. If it is not, nothing has changed.
    async fn put_whole(
        &self,
        put: &Put,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let bucket = &*self.subscription.bucket;
        let trial = match condition {
            Condition::Absent => self.subscription.conditions.begin_trial(put.size),
            _ => None,
        };
        let Some(trial) = trial else { return bucket.put(&put.key, content, labels, condition).await };
        let bytes = content.collect().await?;
        let written = bucket.put(&put.key, Content::from_bytes(bytes.clone()), labels, condition).await?;
        match bucket.put(&put.key, Content::from_bytes(bytes), labels, condition).await {
            Err(BucketError::Conflict) => {
                trial.end(true);
                Ok(written)
            }
            Ok(again) => {
                debug!(
                    parent: self.subscription.status.span(),
                    "bucket ignores If-None-Match; sending a HEAD before each write"
                );
                trial.end(false);
                Ok(again)
            }
            Err(_) => Ok(written),
        }
    }

    /// Copies the content of another object that is here. `None` when that does not do.
    async fn copy(
        &self,
        put: &Put,
        here: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Option<Etag>, WriteError> {
        let bucket = &*self.subscription.bucket;
        if here == &put.key || put.size > bucket.limits().max_copy {
            return Ok(None);
        }
        let Some(source) = bucket.head(here).await? else { return Ok(None) };
        let same = source.own_origin().is_some_and(|origin| origin.hash == put.hash.to_string());
        // An app may have written over it and kept the note.
        if !same || source.size != put.size || !self.is_true(here, &source).await? {
            return Ok(None);
        }
        check_condition(bucket, &put.key, condition).await?;
        match bucket.copy((here, &source.etag), &put.key, labels, condition).await {
            Ok(written) => {
                let etag = match written.checked {
                    true => written.what,
                    false => self.settle(put, labels, &written.what, false).await?,
                };
                self.subscription.copied.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                debug!(
                    parent: self.subscription.status.span(),
                    key = %put.key,
                    from = %here,
                    "copied the object from a local key with the same content"
                );
                Ok(Some(etag))
            }
            Err(error @ BucketError::Conflict) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Deletes an object that the author has deleted, if it is still the one that was brought here.
    pub(crate) async fn remove(&self, key: &ObjectKey) -> Result<(), WriteError> {
        let bucket = &*self.subscription.bucket;
        let there = match bucket.head(key).await {
            // Nothing has ever been under a key that the bucket does not take.
            Err(BucketError::Unsuitable(_)) => None,
            there => there?,
        };
        let Some(object) = there else {
            bucket.forget(key).await;
            return Ok(());
        };
        if self.is_the_authors(key, &object).await? {
            // What the author has put again may stay. Later it is too late: the server may delete what comes after it.
            if self.stop.is_cancelled() {
                return Err(WriteError::Superseded);
            }
            bucket.delete_version(key, &object.etag).await?;
            failpoint::hit("object-removed");
        }
        Ok(())
    }
}

/// Whether what is there is this very version, with these attributes.
fn is_same(object: &Object, put: &Put, labels: &Labels) -> bool {
    object.own_origin() == labels.origin.as_ref() && object.size == put.size
}
