//! Backs up a replicated object under the subscription's `backup_prefix` before replication replaces or deletes it.
//!
//! The latest backup has the object's key, and is overwritten only once it has a verified copy under a versioned name.
//! Every step can be repeated after a crash. Each backup has origin metadata (author and content hash), so no release
//! of rhio publishes it. Operators expire backups by date, so each is dated when it is taken, even if its content was
//! backed up before.
//!
//! The latest backup is `<prefix><key>`, and older ones are `<prefix><key>.~<hash>~`. If those names cannot be used, a
//! backup is `<prefix>.by-hash/<hash>`. Objects are copied on the server if it can, and through this process otherwise.

use std::ops::Range;

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Content, Etag, Object, ObjectMetadata, Written};
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use rhio_objects_proto::writer::bucket::is_folder_marker;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::quotas::PoolPermit;
use tracing::{debug, info, warn};

use super::destination::Destination;
use super::inspect::has_content;
use super::verify;
use crate::bucket::{self, is_denied_by_policy, origin_hash};
use crate::transfer::checkpoint::CheckpointedUpload;
use crate::transfer::error::TransferError;
use crate::transfer::multipart::{PartUploads, layout};

/// How long the retries of a replacement reuse its backup, in milliseconds.
const MAX_REUSE_MS: u64 = 3_600_000;
const BY_HASH: &str = ".by-hash";
/// The folder of the journal that `restore` replays.
pub const JOURNAL: &str = ".journal";

/// Backs up a replica that was just inspected, unless it has the same content as its replacement, whose hash is
/// `successor` (`None` for a delete). After an error, the caller must not replace or delete the replica. A newer
/// catalog entry does not cancel this, because it would need the same backup.
pub async fn keep(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    successor: Option<BlobHash>,
) -> Result<(), TransferError> {
    if destination.subscription.keys.backup_prefix.is_none() || is_folder_marker(key, object.size) {
        return Ok(());
    }
    let hash = stored_hash(destination, key, object)?;
    if successor == Some(hash) {
        return Ok(());
    }
    keep_content(destination, key, object, hash).await
}

/// The hash of a replica that was just inspected. One that the original rhio (this project's predecessor) fetched has no origin
/// metadata, so the inspection has hashed it. `hashes` caches that result, and may have dropped it since.
pub(super) fn stored_hash(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
) -> Result<BlobHash, TransferError> {
    let hash = origin_hash(object).or_else(|| destination.hashes.content(key, &object.etag));
    hash.ok_or(TransferError::Retry("the copy has to be hashed again for its backup"))
}

/// Backs up an object whose content has this hash.
pub async fn keep_content(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    hash: BlobHash,
) -> Result<(), TransferError> {
    let subscription = &destination.subscription;
    let Some(prefix) = subscription.keys.backup_prefix.as_deref() else { return Ok(()) };
    let bucket = destination.backups.as_deref().unwrap_or(destination.bucket());
    let backups = Backups { destination, bucket, names: Names { prefix, key } };
    match Box::pin(backups.store(Version { key, object, hash, backed_up: None })).await {
        Ok(Outcome::Stored) => Ok(()),
        Ok(Outcome::CorruptSource) => {
            warn!(
                parent: subscription.status.span(),
                code = "backup_skipped",
                %key,
                "the copy that is being replaced or deleted is corrupt; keeping no backup of it"
            );
            Ok(())
        }
        Err(error) => Err(failure(error)),
    }
}

/// Attributes an error to the copy of the stored version, and not to the write that needs it.
pub(super) fn failure(error: TransferError) -> TransferError {
    match error {
        TransferError::Bucket(BucketError::Conflict | BucketError::Changed) => TransferError::CONCURRENT,
        TransferError::Bucket(error) => TransferError::Backup(error),
        error => error,
    }
}

/// An object's metadata and tags.
pub async fn attributes(bucket: &dyn Bucket, key: &ObjectKey, object: &Object) -> Result<Attributes, BucketError> {
    match bucket.describe(key).await {
        // The policy does not allow reading tags.
        Err(error) if is_denied_by_policy(&error) => Ok(object.attributes.clone()),
        described => Ok(described?.ok_or(BucketError::Changed)?.attributes),
    }
}

/// Whether the object under `name` has this version's content. A match is cached, because the replacement may be retried.
async fn is_copy(
    destination: &Destination,
    bucket: &dyn Bucket,
    version: Version<'_>,
    name: &ObjectKey,
    found: &Object,
) -> Result<bool, TransferError> {
    let Version { object, hash, .. } = version;
    let hashes = &destination.hashes;
    let has_same_etag = origin_hash(found) == Some(hash) && found.size == object.size && found.etag == object.etag;
    if has_same_etag || hashes.content(name, &found.etag) == Some(hash) {
        return Ok(true);
    }
    let matches = has_content(bucket, name, found, &hash, object.size).await?;
    hashes.insert(name, &found.etag, &hash, matches);
    Ok(matches)
}

/// Whether another name may work. A lifecycle rule may have archived or locked an earlier backup.
pub(super) fn is_name_unusable(error: &TransferError) -> bool {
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
    /// The date of an earlier backup. A bucket that is a local folder can keep it when that backup is moved aside.
    backed_up: Option<u64>,
}

pub(super) enum Outcome {
    Stored,
    /// The version does not have its hash, so no copy of it can be verified.
    CorruptSource,
}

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
        let is_copy = is_copy(self.destination, self.bucket, version, name, &found).await?;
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
        let copier = Copier { destination, bucket, from, object, to, metadata: self.metadata(version).await? };
        copier.run_verified(hash, &condition).await
    }

    /// The version's metadata and tags, and its origin.
    async fn metadata(&self, version: Version<'_>) -> Result<ObjectMetadata, BucketError> {
        let attributes = attributes(self.bucket, version.key, version.object).await?;
        let author = self.destination.subscription.author.to_string();
        let hash = version.hash.to_string();
        if !self.destination.cx.store.buckets().are_folders() {
            let modified = Some(version.object.modified);
            return Ok(ObjectMetadata { modified, ..ObjectMetadata::of_author(attributes, hash, author) });
        }
        // In a folder, `mtime` would become the backup's date.
        let undated = attributes.iter().filter(|(name, _)| *name != MTIME_ATTRIBUTE);
        let undated = Attributes::keep(undated.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(ObjectMetadata { modified: version.backed_up, ..ObjectMetadata::of_author(undated, hash, author) })
    }
}

pub(super) struct Copier<'a> {
    pub destination: &'a Destination,
    pub bucket: &'a dyn Bucket,
    pub from: &'a ObjectKey,
    pub object: &'a Object,
    pub to: &'a ObjectKey,
    /// The copy's metadata and tags.
    pub metadata: ObjectMetadata,
}

impl Copier<'_> {
    /// Copies an object whose content has this hash, and verifies the copy.
    pub async fn run_verified(&self, hash: BlobHash, condition: &Condition) -> Result<Outcome, TransferError> {
        let Self { destination, bucket, from, object, to, .. } = *self;
        let written = Box::pin(self.run(condition)).await?;
        let lost = || BucketError::NotKept(format!("'{to}' is missing or corrupt after a successful write"));
        let copy = bucket.head(to).await?.ok_or_else(lost)?;
        let is_written = copy.etag == written.what;
        if (is_written && written.checked && copy.size == object.size) || self.is_copy(hash, &copy).await? {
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

    /// Whether `found`, the object under the copy's key, has the content with this hash.
    pub async fn is_copy(&self, hash: BlobHash, found: &Object) -> Result<bool, TransferError> {
        let version = Version { key: self.from, object: self.object, hash, backed_up: None };
        is_copy(self.destination, self.bucket, version, self.to, found).await
    }

    /// The result is `checked` if the server has confirmed that both objects are equal.
    pub async fn run(&self, condition: &Condition) -> Result<Written<Etag>, TransferError> {
        verify::precondition(self.bucket, self.to, condition).await?;
        match self.attempt(condition).await {
            // Some versioned buckets take a deleted object for an existing one.
            Err(TransferError::Bucket(BucketError::Conflict)) if *condition == Condition::Absent => {
                verify::precondition(self.bucket, self.to, condition).await?;
                self.attempt(&Condition::AbsentWithoutHeader).await
            }
            result => result,
        }
    }

    async fn attempt(&self, condition: &Condition) -> Result<Written<Etag>, TransferError> {
        let bucket = self.bucket;
        let size = self.object.size;
        let capabilities = bucket::capabilities(bucket);
        if size <= capabilities.max_copy {
            match bucket.copy((self.from, &self.object.etag), self.to, &self.metadata, condition).await {
                Ok(written) => return Ok(written),
                Err(error @ (BucketError::Conflict | BucketError::Changed)) => return Err(error.into()),
                Err(error) => {
                    let span = self.destination.subscription.status.span();
                    debug!(parent: span, key = %self.from, %error, "server-side copy failed; streaming the object");
                }
            }
        }
        let what = if size <= capabilities.buffered_part_size(size).min(capabilities.max_put) {
            let (content, _memory) = self.read(0..size).await?;
            bucket.put(self.to, content, &self.metadata, condition).await?.what
        } else {
            self.multipart(condition).await?
        };
        Ok(Written { what, checked: false })
    }

    /// `import` begins an upload that never resumes. If interrupted, it is aborted by the retry or at the next start.
    async fn multipart(&self, condition: &Condition) -> Result<Etag, TransferError> {
        let cx = &self.destination.cx;
        let mut upload = CheckpointedUpload::import(cx, self.bucket, self.to, self.object.size, &self.metadata).await?;
        let result = self.upload_parts(&upload, condition).await;
        let ended = upload.end(result.is_ok()).await;
        result.and_then(|etag| ended.map(|()| etag))
    }

    async fn upload_parts(
        &self,
        upload: &CheckpointedUpload<'_>,
        condition: &Condition,
    ) -> Result<Etag, TransferError> {
        // One part is in flight at a time, and there are no parts from an earlier attempt.
        let mut uploads = PartUploads::new(1, Vec::new());
        for (number, range) in layout(self.object.size, upload.record.part) {
            uploads.ready().await?;
            uploads.start(async move {
                let offset = range.start;
                let (content, _memory) = self.read(range).await?;
                Ok::<_, TransferError>(self.bucket.put_part(&upload.id, number, offset, content).await?)
            });
        }
        let parts = uploads.finish().await?.what;
        verify::precondition(self.bucket, self.to, condition).await?;
        Ok(self.bucket.complete(&upload.id, &parts, condition).await?.what)
    }

    /// Opens a range, and reserves the memory that writing it takes. A write buffers at most `max_buffered` bytes.
    async fn read(&self, range: Range<u64>) -> Result<(Content, PoolPermit), TransferError> {
        let Destination { cx, reserved, .. } = self.destination;
        let cost = (range.end - range.start).min(self.bucket.limits().max_buffered);
        let memory = cx.store.reserve_memory(reserved, cost).await.ok_or(TransferError::Stopped)?;
        Ok((self.bucket.read(self.from, &self.object.etag, range).await?, memory))
    }
}

/// Where a backup of this version may be, in the order in which a version passes through those keys.
pub fn locations(prefix: &str, key: &ObjectKey, hash: &BlobHash) -> Vec<ObjectKey> {
    let names = Names { prefix, key };
    names.latest().into_iter().chain(names.versioned(hash)).collect()
}

/// Where the versions of one local key go. Names that would be too long are left out.
struct Names<'a> {
    prefix: &'a str,
    key: &'a ObjectKey,
}

impl Names<'_> {
    /// The key of the version that was replaced or deleted last.
    fn latest(&self) -> Option<ObjectKey> {
        // An author's key must not be able to block the last resort, or to reach the journal.
        let is_reserved = matches!(self.key.as_str().split('/').next(), Some(BY_HASH | JOURNAL));
        ObjectKey::new(format!("{}{}", self.prefix, self.key)).ok().filter(|_| !is_reserved)
    }

    /// The keys for any other version, in order of preference.
    fn versioned(&self, hash: &BlobHash) -> Vec<ObjectKey> {
        let hash = hash.to_string();
        let suffixed = self.latest().map(|latest| format!("{latest}.~{hash:.16}~"));
        let by_hash = format!("{}{BY_HASH}/{hash}", self.prefix);
        suffixed.into_iter().chain([by_hash]).filter_map(|name| ObjectKey::new(name).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::MAX_KEY_LEN;

    use super::*;

    fn all(key: &str) -> Vec<String> {
        let key = ObjectKey::new(key).unwrap();
        let names = Names { prefix: ".old/", key: &key };
        let versioned = names.versioned(&BlobHash::from_bytes([0xab; 32]));
        names.latest().iter().chain(&versioned).map(ToString::to_string).collect()
    }

    #[test]
    fn every_key_has_a_backup_name() {
        let by_hash = format!(".old/.by-hash/{}", "ab".repeat(32));
        assert_eq!(all("d/k"), [".old/d/k", ".old/d/k.~abababababababab~", by_hash.as_str()]);
        let longest = "k".repeat(MAX_KEY_LEN);
        for key in [".by-hash", ".by-hash/k", ".journal/k", longest.as_str()] {
            assert_eq!(all(key), [by_hash.as_str()]);
        }
        let long = "k".repeat(MAX_KEY_LEN - 5);
        assert_eq!(all(&long), [format!(".old/{long}"), by_hash]);
    }
}
