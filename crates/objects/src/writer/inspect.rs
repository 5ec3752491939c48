//! Inspects an existing object in the destination bucket before it is kept, overwritten or deleted. A rule from
//! [`rhio_objects_proto::writer::bucket`] either decides or names the next [`ObjectCheck`], and this file runs that check.
//!
//! The origin is the metadata with the author and hash that rhio writes with each replica. The original rhio, this
//! project's predecessor, kept the same in a separate object, the side file. After an application's copy, the origin
//! names another key (`is_elsewhere`). `is_as_written` is whether the ETag or CRC is the one that rhio recorded.

use futures_util::StreamExt;
use rhio_blobs::bucket::{Bucket, BucketError, Object};
use rhio_blobs::hashing::Hasher;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::writer::bucket::{DestinationObject, ObjectCheck, ObjectCheckResults, ObjectOrigin};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::destination::Destination;
use crate::bucket::origin_hash;
use crate::transfer::checkpoint;
use crate::transfer::error::TransferError;

/// Reading back an object of at least this size is logged.
const LOGGED_SIZE: u64 = 256 * 1024 * 1024;
/// How often an interrupted read is started before the task fails.
const READ_ATTEMPTS: usize = 2;

/// An object in the destination bucket, and what is known about it.
pub struct Inspection<'a> {
    destination: &'a Destination,
    key: &'a ObjectKey,
    object: &'a Object,
    /// The source's object. `None` for a delete.
    source: Option<&'a Put>,
    /// The content's hash, once a check has read it.
    content: Option<BlobHash>,
    pub existing: DestinationObject,
    pub evidence: ObjectCheckResults,
}

impl<'a> Inspection<'a> {
    pub fn new(destination: &'a Destination, key: &'a ObjectKey, object: &'a Object, source: Option<&'a Put>) -> Self {
        let origin = match &object.origin {
            _ if object.is_elsewhere => ObjectOrigin::OtherKey,
            None => ObjectOrigin::None,
            Some(origin) => ObjectOrigin::ThisKey {
                same_author: origin.author == destination.subscription.author.to_string(),
                same_hash: source.is_some_and(|put| origin.hash == put.hash.to_string()),
                same_attributes: source.is_some_and(|put| origin.attributes == put.attributes.digest()),
            },
        };
        let is_published = destination.cx.registry.publishes(destination.bucket().name(), key);
        let existing =
            DestinationObject { origin, size: object.size, has_written_etag: object.is_as_written, is_published };
        Self { destination, key, object, source, content: None, existing, evidence: ObjectCheckResults::default() }
    }

    /// Runs checks until `rule` has a result. A read may take hours, so `stop` ends it.
    pub async fn decide<T>(
        &mut self,
        stop: &CancellationToken,
        rule: impl Fn(&DestinationObject, &ObjectCheckResults) -> Result<T, ObjectCheck>,
    ) -> Result<T, TransferError> {
        loop {
            let check = match rule(&self.existing, &self.evidence) {
                Ok(decision) => return Ok(decision),
                Err(check) => check,
            };
            let result = self.run(check, stop).await?;
            self.evidence.record(check, result);
        }
    }

    async fn run(&mut self, check: ObjectCheck, stop: &CancellationToken) -> Result<bool, TransferError> {
        let Self { destination, key, object, .. } = *self;
        let bucket = destination.bucket();
        match check {
            ObjectCheck::IsListed => Ok(bucket.is_listed(key).await?),
            // Some servers keep the old metadata after an overwrite, so the origin may describe other content.
            ObjectCheck::KeepsStaleMetadata => Ok(bucket.keeps_stale_metadata(key).await?),
            ObjectCheck::HasUploadCheckpoint => checkpoint::exists(&destination.cx, bucket, key).await,
            ObjectCheck::MatchesOrigin => {
                let Some(hash) = origin_hash(object) else { return Ok(false) };
                if let Some(matches) = destination.hashes.get(key, &object.etag, &hash) {
                    return Ok(matches);
                }
                let reading = stop.run_until_cancelled(has_content(bucket, key, object, &hash, object.size));
                let matches = reading.await.ok_or(TransferError::Superseded)??;
                destination.hashes.insert(key, &object.etag, &hash, matches);
                Ok(matches)
            }
            ObjectCheck::MatchesSource => {
                let Some(put) = self.source.filter(|put| put.size == object.size) else { return Ok(false) };
                let reading = read_hash(bucket, key, object);
                // An object with the source's metadata is an earlier attempt's write. Readers can already see it, so it
                // is verified even if `stop` says that a newer version has superseded this one.
                let content = match self.existing.is_same_version(put.size) {
                    true => reading.await,
                    false => stop.run_until_cancelled(reading).await.ok_or(TransferError::Superseded)?,
                };
                let is_archived = matches!(content, Err(TransferError::Bucket(BucketError::Archived(_))));
                if is_archived && self.is_checksummed().await? {
                    return Ok(true);
                }
                self.content = content?;
                Ok(self.content == Some(put.hash))
            }
            ObjectCheck::MatchesSideFile => {
                stop.run_until_cancelled(self.matches_side_file()).await.ok_or(TransferError::Superseded)?
            }
        }
    }

    /// Whether an archived replica has the source's content. Its origin proves that unless the object was overwritten.
    async fn is_checksummed(&self) -> Result<bool, TransferError> {
        Ok(matches!(self.existing.origin, ObjectOrigin::ThisKey { same_hash: true, .. })
            && self.object.is_as_written == Some(true)
            && !self.destination.bucket().keeps_stale_metadata(self.key).await?)
    }

    async fn matches_side_file(&self) -> Result<bool, TransferError> {
        let Self { destination, key, object, .. } = *self;
        let source = (destination.subscription.author, destination.subscription.remote.as_str());
        let side_file = destination.side_files.read(key).await?;
        let Some(side_file) = side_file.filter(|file| file.source(key, object.size) == Some(source)) else {
            return Ok(false);
        };
        let content = match self.content.or_else(|| destination.hashes.content(key, &object.etag)) {
            None => read_hash(destination.bucket(), key, object).await?,
            known => known,
        };
        let Some(hash) = content else { return Ok(false) };
        // Cache the hash: a write that conflicts with this object is retried, and must not read it each time.
        destination.hashes.insert_match(key, &object.etag, &hash);
        Ok(side_file.has_hash(&hash))
    }
}

pub async fn has_content(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &Object,
    hash: &BlobHash,
    size: u64,
) -> Result<bool, TransferError> {
    Ok(object.size == size && read_hash(bucket, key, object).await? == Some(*hash))
}

/// Reads an object, and returns its hash. `None` if the content cannot be hashed.
async fn read_hash(bucket: &dyn Bucket, key: &ObjectKey, object: &Object) -> Result<Option<BlobHash>, TransferError> {
    let size = object.size;
    if size >= LOGGED_SIZE {
        info!(
            code = "object_verifying",
            bucket = bucket.name(),
            %key,
            size,
            "reading back a large object to verify it"
        );
    } else {
        debug!(bucket = bucket.name(), %key, size, "reading back an object to verify it");
    }
    let mut failure = String::new();
    for _ in 0..READ_ATTEMPTS {
        match hash_of(bucket, key, object).await {
            Ok(found) => return Ok(found),
            Err(BucketError::Changed) => {
                return Err(TransferError::Retry("the object changed while it was being verified"));
            }
            // If the server is down, the next request reports that.
            Err(BucketError::Body(reason)) => failure = reason,
            Err(error) => return Err(error.into()),
        }
    }
    let reason = format!("failed to read back the stored object: {failure}");
    Err(BucketError::Unavailable { bucket: bucket.name().to_owned(), reason }.into())
}

async fn hash_of(bucket: &dyn Bucket, key: &ObjectKey, object: &Object) -> Result<Option<BlobHash>, BucketError> {
    let mut content = bucket.read(key, &object.etag, 0..object.size).await?;
    let mut hasher = Hasher::new(std::io::sink());
    while let Some(chunk) = content.body.next().await {
        let chunk = chunk.map_err(|error| BucketError::Body(error.0))?;
        if hasher.update(&chunk).is_err() {
            return Ok(None);
        }
    }
    Ok(hasher.finish().ok().map(|hashed| hashed.hash))
}
