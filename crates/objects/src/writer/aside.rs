//! Copies a replica to another key of the subscription's scope before its own key is reused. Unlike a backup, that copy is
//! outside `backup_prefix`, and has the object's own time. Keys are local ones.

use std::time::Duration;

use rhio_blobs::bucket::{BucketError, Condition, Object, ObjectMetadata};
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use rhio_objects_proto::moves;

use super::backup::{self, Copier, Outcome};
use super::destination::Destination;
use crate::subscription::keys::KeyMap;
use crate::transfer::error::TransferError;

/// The folder, at the start of the scope, of the replicas that are [`Cause::Replaced`].
const REPLACED: &str = ".rhio-replaced/";

/// Why a replica is set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The author may have moved it.
    Moved,
    /// Its folder has a new `_SUCCESS`, or the source has gone back to an older version.
    Replaced,
}

pub fn replaced_folder(keys: &KeyMap) -> String {
    format!("{}{REPLACED}", keys.scope())
}

/// A key's place in the [`replaced_folder`].
pub fn replaced_key(keys: &KeyMap, key: &ObjectKey) -> String {
    format!("{}{}", replaced_folder(keys), key.as_str().strip_prefix(&keys.scope()).unwrap_or(key.as_str()))
}

/// The keys for a version, in order of preference. The last one is short enough for any bucket.
fn names(keys: &KeyMap, key: &ObjectKey, hash: &BlobHash, cause: Cause, time: Option<&str>) -> Vec<ObjectKey> {
    let suffix = moves::second_key("", hash, time);
    let names = match cause {
        Cause::Moved => [moves::second_key(key.as_str(), hash, time), format!("{}{hash}{suffix}", keys.scope())],
        // The suffix comes last, so that no pattern such as `**/*.parquet` matches.
        Cause::Replaced => [replaced_key(keys, key) + &suffix, format!("{}{hash}{suffix}", replaced_folder(keys))],
    };
    names.into_iter().filter_map(|name| ObjectKey::new(name).ok()).collect()
}

/// Where else this content may be. `key` may be a second key that is not in use yet.
pub fn locations(keys: &KeyMap, key: &ObjectKey, hash: &BlobHash) -> Vec<ObjectKey> {
    let first_key = moves::first_key(key.as_str(), hash).and_then(|key| ObjectKey::new(key).ok());
    let aside = [Cause::Moved, Cause::Replaced].into_iter().flat_map(|cause| names(keys, key, hash, cause, None));
    // A second key with a time has the content of the one without.
    let untimed =
        first_key.iter().flat_map(|first| names(keys, first, hash, Cause::Moved, None)).filter(|name| name != key);
    first_key.iter().cloned().chain(untimed).chain(aside).collect()
}

/// When the source wrote the object, in milliseconds since the Unix epoch.
pub fn source_millis(object: &Object) -> u64 {
    mtime_millis(object).unwrap_or(object.modified)
}

pub(super) fn mtime_millis(object: &Object) -> Option<u64> {
    let time = Duration::try_from_secs_f64(object.attributes.get(MTIME_ATTRIBUTE)?.parse().ok()?).ok()?;
    u64::try_from(time.saturating_add(Duration::from_micros(500)).as_millis()).ok()
}

/// When the source wrote the object, as the value of `mtime`.
fn source_time(object: &Object) -> String {
    let stored = object.attributes.get(MTIME_ATTRIBUTE).map(str::to_owned);
    stored.unwrap_or_else(|| format!("{}.{:03}", object.modified / 1000, object.modified % 1000))
}

/// The object's metadata and tags, its time and its origin.
pub(super) async fn metadata(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    hash: BlobHash,
) -> Result<ObjectMetadata, BucketError> {
    let attributes = backup::attributes(destination.bucket(), key, object).await?;
    let others = attributes.iter().filter(|(name, _)| *name != MTIME_ATTRIBUTE);
    let others = others.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let attributes = Attributes::keep(others.chain([(MTIME_ATTRIBUTE.to_owned(), source_time(object))]));
    Ok(ObjectMetadata::of_author(attributes, hash.to_string(), destination.subscription.author.to_string()))
}

/// Stores a verified copy, and returns its key. It can be repeated after a crash, and overwrites no other content. After an
/// error, the caller must not replace or delete the replica.
pub async fn keep(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    cause: Cause,
) -> Result<ObjectKey, TransferError> {
    let hash = backup::stored_hash(destination, key, object)?;
    Box::pin(store(destination, key, object, hash, cause)).await.map_err(backup::failure)
}

async fn store(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    hash: BlobHash,
    cause: Cause,
) -> Result<ObjectKey, TransferError> {
    // No catalog entry stands for this write, so it bypasses the journal of writes in flight.
    let bucket = &*destination.subscription.bucket;
    let keys = &destination.subscription.keys;
    let metadata = metadata(destination, key, object, hash).await?;
    let time = source_time(object);
    let digits = moves::time_digits(&time);
    let plain = names(keys, key, &hash, cause, None).into_iter().map(|name| (name, false));
    let timed = names(keys, key, &hash, cause, Some(&digits)).into_iter().map(|name| (name, true));
    let mut candidates: Vec<_> = plain.enumerate().chain(timed.enumerate()).collect();
    candidates.sort_by_key(|(preference, _)| *preference);
    for (_, (name, has_time)) in candidates {
        let copier = Copier { destination, bucket, from: key, object, to: &name, metadata: metadata.clone() };
        // A logger may write the same content twice, and each write counts.
        let is_same_write = |found: &Object| has_time || cause == Cause::Replaced || source_time(found) == time;
        match store_at(&copier, hash, is_same_write).await {
            Ok(true) => return Ok(name),
            Err(error) if !backup::is_name_unusable(&error) => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    Err(BucketError::Unsuitable("it has no usable second key, or is archived".to_owned()).into())
}

/// Returns `false` if another object has the name.
async fn store_at(
    copier: &Copier<'_>,
    hash: BlobHash,
    is_same_write: impl Fn(&Object) -> bool,
) -> Result<bool, TransferError> {
    let Copier { bucket, to, object, .. } = *copier;
    if let Some(found) = bucket.head(to).await? {
        return Ok(is_same_write(&found) && copier.is_copy(hash, &found).await?);
    }
    bucket.check_key(to, object.size).await?;
    match copier.run_verified(hash, &Condition::Absent).await? {
        Outcome::Stored => Ok(true),
        Outcome::CorruptSource => {
            Err(BucketError::NotKept("it is damaged and may be the only copy; rename or delete it".to_owned()).into())
        }
    }
}
