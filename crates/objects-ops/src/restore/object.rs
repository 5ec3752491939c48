//! Restores one version: finds its content among the copy and the backups, and writes it under a free key.

use std::sync::Arc;

use anyhow::{Result, anyhow, bail, ensure};
use futures_util::{StreamExt, TryStreamExt};
use rhio_api::CommandError;
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Object, ObjectMetadata};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::writer::bucket::is_folder_marker;

use crate::import::source::Source;
use crate::import::upload;
use rhio_objects::bucket::origin_hash;
use rhio_objects::context::Context;
use rhio_objects::store::transfers::Direction;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::inspect::has_content;
use rhio_objects::writer::{aside, backup};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written,
    /// The target has this content already.
    Existing,
    /// The version has vanished at the author, and has no copy here.
    Deleted,
}

pub struct Restorer<'a> {
    pub cx: &'a Context,
    pub subscription: &'a BucketSubscription,
    pub backup_prefix: &'a str,
    /// The subscription's bucket, with its backups.
    pub source: Arc<dyn Bucket>,
    pub target: Arc<dyn Bucket>,
    pub target_prefix: &'a str,
    pub is_dry_run: bool,
}

impl Restorer<'_> {
    /// The error says why the object is missing from the target.
    pub async fn restore(&self, put: &Put) -> Result<Outcome> {
        let key = ObjectKey::new(format!("{}{}", self.target_prefix, put.key))?;
        ensure!(!self.cx.store.is_backup(self.target.name(), key.as_str()), "'{key}' is under a 'backup_prefix'");
        if let Some(object) = self.target.head(&key).await? {
            let is_equal = object.size == put.size
                && (put.size == 0 || has_content(&*self.target, &key, &object, &put.hash, put.size).await?);
            ensure!(is_equal, "'{key}' exists with other content, and is not overwritten");
            return Ok(Outcome::Existing);
        }
        self.target.check_key(&key, put.size).await?;
        if put.size == 0 {
            return self.write(put, &key, None).await.map(|()| Outcome::Written);
        }
        let local = self.subscription.keys.local(&put.key)?;
        let mut failure = None;
        for from in self.locations(local, put) {
            let Some(object) = self.find(&from, put).await? else { continue };
            match self.write(put, &key, Some((&from, &object))).await {
                Ok(()) => return Ok(Outcome::Written),
                Err(error) => failure = Some(error.context(format!("failed to copy '{from}'"))),
            }
        }
        Err(failure.unwrap_or_else(|| anyhow!("no backup has this version; it has expired, or has not arrived")))
    }

    /// Like [`restore`](Self::restore), for a version that the author may have deleted before it arrived.
    pub async fn restore_if_stored(&self, put: &Put) -> Result<Outcome> {
        let Ok(local) = self.subscription.keys.local(&put.key) else { return Ok(Outcome::Deleted) };
        for from in self.locations(local, put) {
            let Some(object) = self.find(&from, put).await? else { continue };
            if origin_hash(&object).is_some() || has_content(&*self.source, &from, &object, &put.hash, put.size).await?
            {
                return self.restore(put).await;
            }
        }
        Ok(Outcome::Deleted)
    }

    /// Where the version of a local key may be.
    fn locations(&self, local: ObjectKey, put: &Put) -> Vec<ObjectKey> {
        let backups = backup::locations(self.backup_prefix, &local, &put.hash);
        let aside = aside::locations(&self.subscription.keys, &local, &put.hash);
        [local].into_iter().chain(backups).chain(aside).collect()
    }

    /// The object at one of those locations, unless its metadata shows other content.
    async fn find(&self, from: &ObjectKey, put: &Put) -> Result<Option<Object>> {
        let found = match self.source.head(from).await {
            Err(BucketError::Unsuitable(_)) => None,
            found => found?,
        };
        Ok(found.filter(|it| it.size == put.size && origin_hash(it).is_none_or(|it| it == put.hash)))
    }

    /// The object becomes visible only if its content has the author's hash. It gets no origin, so it is this site's own.
    async fn write(&self, put: &Put, key: &ObjectKey, from: Option<(&ObjectKey, &Object)>) -> Result<()> {
        if self.is_dry_run {
            let Some((from, object)) = from else { return Ok(()) };
            ensure!(has_content(&*self.source, from, object, &put.hash, put.size).await?, "it has other content");
            return Ok(());
        }
        let Some(_permit) = self.cx.store.upload_permit(Some(put.size)).await else { bail!("rhio is shutting down") };
        let body = match from {
            Some((from, object)) => {
                let content = self.source.read(from, &object.etag, 0..put.size).await?;
                content.body.map_err(|error| CommandError::unavailable(error.to_string())).boxed()
            }
            None => futures_util::stream::empty().boxed(),
        };
        let wrong_size = CommandError::conflict("it has another size");
        let source = Source { body, size: Some(put.size), hash: Some(put.hash), wrong_size };
        let metadata = ObjectMetadata {
            attributes: put.attributes.clone(),
            modified: Some(put.modified),
            ..ObjectMetadata::default()
        };
        let meter = self.cx.store.transfers.begin(Direction::Import, self.target.name(), key, put.size, None);
        // Some servers take a folder for an object that exists.
        let condition = if is_folder_marker(key, put.size) { Condition::None } else { Condition::Absent };
        let stored = upload::store(self.cx, &self.target, key, source, &metadata, &condition, &meter).await;
        stored.map_err(|error| anyhow!(error.reason))?;
        meter.done();
        failpoint::hit("object-restored");
        Ok(())
    }
}
