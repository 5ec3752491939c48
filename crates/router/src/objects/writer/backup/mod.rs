//! Backs up a replicated object under the subscription's `backup_prefix` before replication replaces or deletes it.
//!
//! The latest backup has the object's key, and is overwritten only once it has a verified copy under a versioned name.
//! Every step can be repeated after a crash. Each backup has origin metadata (author and content hash), so no release
//! publishes it. Backups expire by their date, so each is dated when it is taken, even if its content was backed up
//! before.

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Labels, Object};
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use rhio_core::objects::writer::bucket::is_folder_marker;
use tracing::{debug, info, warn};

use super::destination::Destination;
use super::inspect::has_content;
use crate::objects::bucket::is_denied_by_policy;
use crate::objects::bucket::origin::origin_hash;
use crate::objects::transfer::error::TransferError;
use crate::runtime::clock::now_millis;
use copier::Copier;
use names::Names;

mod copier;
mod names;

/// How long the retries of a replacement reuse its backup, in milliseconds.
const MAX_REUSE_MS: u64 = 3_600_000;

/// Backs up a replica that was just inspected, unless its `successor` has the same content. After an error it must stay.
///
/// A newer catalog entry does not cancel this, because it would need the same backup.
pub async fn keep(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    successor: Option<BlobHash>,
) -> Result<(), TransferError> {
    let Destination { subscription, hashes, .. } = destination;
    let Some(prefix) = subscription.keys.backup_prefix.as_deref() else { return Ok(()) };
    if is_folder_marker(key, object.size) {
        return Ok(());
    }
    // An object that the original rhio (this project's predecessor) fetched has no origin metadata, so it was hashed
    // before.
    let hash = origin_hash(object).or_else(|| hashes.content(key, &object.etag));
    let hash = hash.ok_or(TransferError::Retry("the replica has to be hashed again for its backup"))?;
    if successor == Some(hash) {
        return Ok(());
    }
    let bucket = destination.backups.as_deref().unwrap_or(destination.bucket());
    let backups = Backups { destination, bucket, names: Names { prefix, key } };
    match Box::pin(backups.store(Version { key, object, hash, backed_up: None })).await {
        Ok(Outcome::Stored) => Ok(()),
        Ok(Outcome::CorruptSource) => {
            warn!(
                parent: subscription.status.span(),
                code = "backup_skipped",
                %key,
                "the replica that is being replaced or deleted is corrupt; keeping no backup of it"
            );
            Ok(())
        }
        Err(TransferError::Bucket(BucketError::Conflict | BucketError::Changed)) => Err(TransferError::CONCURRENT),
        Err(TransferError::Bucket(error)) => Err(TransferError::Backup(error)),
        Err(error) => Err(error),
    }
}

/// Whether another name may work. A lifecycle rule may have archived or locked an earlier backup.
fn is_name_unusable(error: &TransferError) -> bool {
    matches!(
        error,
        TransferError::Bucket(BucketError::Unsuitable(_) | BucketError::Archived(_) | BucketError::Retained(_))
    )
}

fn name_in_use(name: &ObjectKey) -> TransferError {
    BucketError::Unsuitable(format!("'{name}' has other content")).into()
}

/// A replica or an earlier backup, with the hash that it should have.
#[derive(Clone, Copy)]
struct Version<'a> {
    key: &'a ObjectKey,
    object: &'a Object,
    hash: BlobHash,
    /// The date of an earlier backup. A folder can keep it when that backup is moved aside.
    backed_up: Option<u64>,
}

enum Outcome {
    Stored,
    /// The version does not have its hash, so no copy of it can be verified.
    CorruptSource,
}

/// The backups of one key.
struct Backups<'a> {
    destination: &'a Destination,
    bucket: &'a dyn Bucket,
    names: Names<'a>,
}

impl Backups<'_> {
    async fn store(&self, version: Version<'_>) -> Result<Outcome, TransferError> {
        if let Some(name) = self.names.latest() {
            match self.store_latest(version, &name).await {
                Err(error) if is_name_unusable(&error) => {}
                result => return result,
            }
        }
        let outcome = self.store_versioned(version).await?;
        // A name under `.by-hash` does not show the key.
        info!(
            parent: self.destination.subscription.status.span(),
            code = "backup_renamed",
            key = %version.key,
            hash = %version.hash,
            "cannot use the object's key under 'backup_prefix'; naming the backup by its hash"
        );
        Ok(outcome)
    }

    /// Moves the previous backup aside first.
    async fn store_latest(&self, version: Version<'_>, name: &ObjectKey) -> Result<Outcome, TransferError> {
        let found = self.bucket.head(name).await?;
        if let Some(object) = &found
            && let Some(hash) = origin_hash(object)
            && hash != version.hash
        {
            let previous = Version { key: name, object, hash, backed_up: Some(object.modified) };
            return match self.store_versioned(previous).await? {
                Outcome::Stored => self.write(version, name, Condition::Is(object.etag.clone())).await,
                Outcome::CorruptSource => Err(name_in_use(name)),
            };
        }
        self.store_at(version, name).await
    }

    async fn store_versioned(&self, version: Version<'_>) -> Result<Outcome, TransferError> {
        let mut failure = TransferError::Bucket(BucketError::Unsuitable("'backup_prefix' is too long".to_owned()));
        for name in self.names.versioned(&version.hash) {
            match self.store_at(version, &name).await {
                Err(error) if is_name_unusable(&error) => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    /// Overwrites nothing but a corrupt or earlier backup of the same version.
    async fn store_at(&self, version: Version<'_>, name: &ObjectKey) -> Result<Outcome, TransferError> {
        let Some(found) = self.bucket.head(name).await? else {
            self.bucket.check_nested(name).await?;
            return self.write(version, name, Condition::Absent).await;
        };
        let is_copy = self.is_copy(version, name, &found).await?;
        let is_current =
            found.modified > version.object.modified && now_millis().saturating_sub(found.modified) < MAX_REUSE_MS;
        if is_copy && is_current {
            return Ok(Outcome::Stored);
        }
        if origin_hash(&found) != Some(version.hash) {
            return Err(name_in_use(name));
        }
        // An intact backup is copied onto itself, because the replica may be corrupt.
        let source = if is_copy { Version { key: name, object: &found, ..version } } else { version };
        self.write(source, name, Condition::Is(found.etag.clone())).await
    }

    /// Copies a version, and verifies the copy.
    async fn write(
        &self,
        version: Version<'_>,
        to: &ObjectKey,
        condition: Condition,
    ) -> Result<Outcome, TransferError> {
        let destination = self.destination;
        let bucket = self.bucket;
        let Version { key: from, object, hash, .. } = version;
        let copier = Copier { destination, bucket, from, object, to, labels: self.labels(version).await? };
        let written = Box::pin(copier.run(&condition)).await?;
        let lost = || BucketError::NotKept(format!("'{to}' is missing or corrupt after a successful write"));
        let copy = bucket.head(to).await?.ok_or_else(lost)?;
        let is_written = copy.etag == written.what;
        if (is_written && written.checked && copy.size == object.size) || self.is_copy(version, to, &copy).await? {
            return Ok(Outcome::Stored);
        }
        // If deletes are denied, the retry overwrites it.
        if is_written && let Err(error) = bucket.delete_version(to, &copy.etag).await {
            let span = destination.subscription.status.span();
            debug!(parent: span, key = %to, %error, "failed to delete a corrupt backup");
        }
        let is_intact = has_content(bucket, from, object, &hash, object.size).await?;
        if is_intact { Err(lost().into()) } else { Ok(Outcome::CorruptSource) }
    }

    /// The version's metadata and tags, and its origin.
    async fn labels(&self, version: Version<'_>) -> Result<Labels, BucketError> {
        let attributes = match self.bucket.describe(version.key).await {
            // The policy does not allow reading tags.
            Err(error) if is_denied_by_policy(&error) => version.object.attributes.clone(),
            described => described?.ok_or(BucketError::Changed)?.attributes,
        };
        let author = self.destination.subscription.author.to_string();
        let hash = version.hash.to_string();
        if !self.destination.cx.store.buckets().are_folders() {
            return Ok(Labels {
                modified: Some(version.object.modified),
                ..Labels::of_author(attributes, hash, author)
            });
        }
        // In a folder, `mtime` would become the backup's date.
        let undated = attributes.iter().filter(|(name, _)| *name != MTIME_ATTRIBUTE);
        let undated = Attributes::keep(undated.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(Labels { modified: version.backed_up, ..Labels::of_author(undated, hash, author) })
    }

    /// Whether the object under `name` has this version's content. A match is cached, because the replacement may be retried.
    async fn is_copy(&self, version: Version<'_>, name: &ObjectKey, found: &Object) -> Result<bool, TransferError> {
        let Version { object, hash, .. } = version;
        let hashes = &self.destination.hashes;
        let has_same_etag = origin_hash(found) == Some(hash) && found.size == object.size && found.etag == object.etag;
        if has_same_etag || hashes.content(name, &found.etag) == Some(hash) {
            return Ok(true);
        }
        let matches = has_content(self.bucket, name, found, &hash, object.size).await?;
        hashes.insert(name, &found.etag, &hash, matches);
        Ok(matches)
    }
}
