//! Checkpoints multipart uploads in the state stream (rhio's own JetStream stream), so that they resume or are aborted
//! after a crash. Replication resumes; an import (a local file, an upload or a backup) is aborted.
//!
//! An upload is recorded before it is created, with the key and start time to find it by. The record is deleted only
//! when the object is verified or the upload is aborted, so no crash leaks an upload. Only parts that the bucket has
//! confirmed are reused; any other part that it lists may stem from an interrupted request.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_blobs::bucket::{Bucket, BucketError, Etag, ObjectMetadata, Part, Upload};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_nats::state::RecordHandle;
use rhio_replication::runtime::clock::now_micros;
use rhio_replication::runtime::supervisor::retry;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::error::TransferError;
use crate::bucket::{self, is_denied_by_policy};
use crate::context::Context;

/// A bucket may deny aborts for a long time.
const MAX_ABORT_BACKOFF: Duration = Duration::from_secs(300);
/// The tolerated clock skew of the bucket when an upload is found by its start time, in milliseconds.
const MAX_SKEW_MS: u64 = 60_000;
/// A record is rewritten whole, with about 30 bytes per part, so a fast upload does that at most this often.
const MAX_REWRITES: u64 = 128;
/// A part that is confirmed this long after the last one that was saved is saved too, as on a slow link.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultipartCheckpoint {
    version: u8,
    pub bucket: String,
    pub key: String,
    pub hash: BlobHash,
    pub size: u64,
    /// The source's modification time: another version may have other attributes.
    pub modified: u64,
    /// Bytes of every part but the last.
    pub part: u64,
    /// The upload id; `None` until the upload is created.
    pub id: Option<String>,
    /// When it started, in milliseconds since the Unix epoch.
    pub begun: u64,
    /// The confirmed parts by number, each with a fingerprint of its ETag.
    #[serde(default)]
    confirmed: BTreeMap<u32, String>,
    /// Every acknowledgement so far has matched a checksum. An object in an archive tier cannot be read back instead.
    #[serde(default)]
    pub checksummed: bool,
}

const VERSION: u8 = 1;

impl MultipartCheckpoint {
    fn new(bucket: &dyn Bucket, key: &ObjectKey, hash: BlobHash, size: u64, modified: u64) -> Self {
        Self {
            version: VERSION,
            bucket: bucket.name().to_owned(),
            key: key.as_str().to_owned(),
            hash,
            size,
            modified,
            part: bucket::capabilities(bucket).part_size(size),
            id: None,
            begun: now_micros() / 1000,
            confirmed: BTreeMap::new(),
            checksummed: true,
        }
    }

    /// Whether it is an import, which never resumes. Its record has a hash of all zeros in place of the content's.
    pub fn is_import(&self) -> bool {
        self.hash == BlobHash::from_bytes([0; 32])
    }

    pub fn is_of(&self, put: &Put) -> bool {
        self.hash == put.hash && self.size == put.size && self.modified == put.modified
    }

    pub fn add_confirmed(&mut self, part: &Part) {
        self.confirmed.insert(part.number, fingerprint(&part.etag));
    }

    /// Whether this part was confirmed with this ETag.
    pub fn has_confirmed(&self, part: &Part) -> bool {
        self.confirmed.get(&part.number).is_some_and(|recorded| *recorded == fingerprint(&part.etag))
    }
}

fn fingerprint(etag: &Etag) -> String {
    blake3::hash(etag.0.as_bytes()).to_hex()[..16].to_owned()
}

/// The record's name: one for each key of a bucket.
fn name(bucket: &str, key: &ObjectKey) -> String {
    blake3::hash(format!("{bucket}\n{key}").as_bytes()).to_hex()[..32].to_owned()
}

pub struct CheckpointedUpload<'a> {
    cx: &'a Context,
    bucket: &'a dyn Bucket,
    handle: RecordHandle,
    pub record: MultipartCheckpoint,
    pub id: Upload,
    /// An earlier attempt created it.
    pub is_resumed: bool,
    /// Parts that were confirmed since the record was stored.
    unsaved: u64,
    /// When this attempt last stored its parts.
    saved: Option<Instant>,
}

impl<'a> CheckpointedUpload<'a> {
    /// Resumes the upload of this version, or creates one.
    pub async fn open(
        cx: &'a Context,
        bucket: &'a dyn Bucket,
        put: &Put,
        metadata: &ObjectMetadata,
    ) -> Result<Self, TransferError> {
        let (handle, stored) = cx.state.upload(&name(bucket.name(), &put.key)).await?;
        if let Some(record) = stored.and_then(|bytes| read(&bytes)) {
            let can_complete = bucket::capabilities(bucket).allows_part_size(put.size, record.part);
            match &record.id {
                Some(id) if record.is_of(put) && can_complete => {
                    let id = Upload { key: put.key.clone(), id: id.clone() };
                    return Ok(Self { cx, bucket, handle, record, id, is_resumed: true, unsaved: 0, saved: None });
                }
                _ => abandon(bucket, &record).await?,
            }
        }
        let record = MultipartCheckpoint::new(bucket, &put.key, put.hash, put.size, put.modified);
        let upload = Self::begin(cx, bucket, handle, record, metadata).await?;
        failpoint::hit("upload-noted");
        Ok(upload)
    }

    /// Creates the upload of an import, which is aborted after a crash.
    pub async fn import(
        cx: &'a Context,
        bucket: &'a dyn Bucket,
        key: &ObjectKey,
        size: u64,
        metadata: &ObjectMetadata,
    ) -> Result<Self, TransferError> {
        abort(cx, bucket, key).await?;
        let (handle, _) = cx.state.upload(&name(bucket.name(), key)).await?;
        let record = MultipartCheckpoint::new(bucket, key, BlobHash::from_bytes([0; 32]), size, 0);
        let upload = Self::begin(cx, bucket, handle, record, metadata).await?;
        failpoint::hit("import-begun");
        Ok(upload)
    }

    async fn begin(
        cx: &'a Context,
        bucket: &'a dyn Bucket,
        mut handle: RecordHandle,
        mut record: MultipartCheckpoint,
        metadata: &ObjectMetadata,
    ) -> Result<Self, TransferError> {
        let key = ObjectKey::new(record.key.clone()).map_err(|error| BucketError::Unsuitable(error.to_string()))?;
        write(cx, &mut handle, &record).await?;
        failpoint::hit("upload-intended");
        let id = bucket.begin_sized(&key, metadata, record.part).await?;
        failpoint::hit("upload-begun");
        record.id = Some(id.id.clone());
        write(cx, &mut handle, &record).await?;
        Ok(Self { cx, bucket, handle, record, id, is_resumed: false, unsaved: 0, saved: None })
    }

    /// Records a confirmed part. A large, fast upload stores the record only every few parts.
    pub async fn confirm(&mut self, part: &Part) -> Result<(), TransferError> {
        self.record.add_confirmed(part);
        self.unsaved += 1;
        let parts = self.record.size.div_ceil(self.record.part.max(1));
        let is_due = self.saved.is_none_or(|saved| saved.elapsed() >= SAVE_INTERVAL);
        if is_due || self.unsaved >= parts.div_ceil(MAX_REWRITES).max(1) {
            write(self.cx, &mut self.handle, &self.record).await?;
            self.unsaved = 0;
            self.saved = Some(Instant::now());
        }
        Ok(())
    }

    /// Records whether the acknowledgement of a part or of the completion has matched a checksum.
    pub async fn record_checksum(&mut self, matches: bool) -> Result<(), TransferError> {
        if self.record.checksummed && !matches {
            self.record.checksummed = false;
            write(self.cx, &mut self.handle, &self.record).await?;
        }
        Ok(())
    }

    /// Deletes the record, once the outcome is known.
    pub async fn forget(&mut self) -> Result<(), TransferError> {
        Ok(self.cx.state.drop_record(&mut self.handle).await?)
    }

    pub async fn abort(&mut self) -> Result<(), TransferError> {
        self.bucket.abort(&self.id).await?;
        self.forget().await
    }

    /// Ends an upload that never resumes: deletes its record if it is complete, and aborts it otherwise.
    pub async fn end(&mut self, is_complete: bool) -> Result<(), TransferError> {
        if is_complete { self.forget().await } else { self.abort().await }
    }
}

fn read(bytes: &[u8]) -> Option<MultipartCheckpoint> {
    let record: Option<MultipartCheckpoint> = serde_json::from_slice(bytes).ok();
    let known = record.filter(|record| record.version == VERSION);
    if known.is_none() {
        warn!(
            code = "upload_record_invalid",
            "cannot parse a multipart upload record in the state stream; check the buckets for incomplete multipart \
             uploads and abort them manually"
        );
    }
    known
}

async fn write(cx: &Context, handle: &mut RecordHandle, record: &MultipartCheckpoint) -> Result<(), TransferError> {
    let bytes = serde_json::to_vec(record).unwrap_or_default();
    Ok(cx.state.update_raw_record(handle, Bytes::from(bytes)).await?)
}

/// Aborts the upload that a record names.
async fn abandon(bucket: &dyn Bucket, record: &MultipartCheckpoint) -> Result<(), BucketError> {
    let Ok(key) = ObjectKey::new(record.key.clone()) else { return Ok(()) };
    if let Some(id) = &record.id {
        debug!(bucket = bucket.name(), %key, "aborting an obsolete multipart upload");
        return bucket.abort(&Upload { key, id: id.clone() }).await;
    }
    let uploads = match bucket.uploads(&key).await {
        // A policy for a prefix cannot grant this listing. An upload whose ID was never recorded has no parts.
        Err(error) if is_denied_by_policy(&error) => Vec::new(),
        uploads => uploads?,
    };
    for listed in uploads {
        if listed.upload.key == key && listed.begun.saturating_add(MAX_SKEW_MS) >= record.begun {
            bucket.abort(&listed.upload).await?;
        }
    }
    Ok(())
}

/// Whether a key has a record. The object under it may then be the result of that upload.
pub async fn exists(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<bool, TransferError> {
    Ok(cx.state.upload(&name(bucket.name(), key)).await?.1.is_some())
}

pub async fn abort(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<(), TransferError> {
    let (mut handle, stored) = cx.state.upload(&name(bucket.name(), key)).await?;
    let Some(stored) = stored else { return Ok(()) };
    if let Some(record) = read(&stored) {
        abandon(bucket, &record).await?;
    }
    Ok(cx.state.drop_record(&mut handle).await?)
}

/// Aborts the uploads that no worker will resume, such as those of imports that a crash interrupted.
pub fn abort_orphans(cx: &Context) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let is_resumable = |record: &MultipartCheckpoint| {
            if record.is_import() {
                // An import never resumes, but one of this process may still be running.
                return record.begun >= cx.started;
            }
            cx.store.has_destination(&record.bucket, |prefix| record.key.starts_with(prefix))
        };
        retry("failed to abort incomplete multipart uploads", MAX_ABORT_BACKOFF, || sweep(cx, is_resumable)).await;
    })
}

/// Aborts every recorded upload that is not `wanted`. After an error the remaining records stay.
pub async fn sweep(cx: &Context, wanted: impl Fn(&MultipartCheckpoint) -> bool) -> Result<(), TransferError> {
    for stored in cx.state.uploads().await? {
        let Some(record) = read(&stored).filter(|record| !wanted(record)) else { continue };
        // The empty prefix opens the whole bucket. If that fails, the error is logged and the record stays.
        let Some(bucket) = cx.store.bucket_in(&record.bucket, "") else { continue };
        let Ok(key) = ObjectKey::new(record.key) else { continue };
        abort(cx, &*bucket, &key).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_reused_only_with_its_confirmed_etag() {
        let part = |number, etag: &str| Part { number, size: 1, etag: Etag(etag.into()) };
        let text =
            r#"{"version":1,"bucket":"b","key":"k","hash":"HASH","size":9,"modified":0,"part":4,"id":"i","begun":0}"#;
        let mut record = read(text.replace("HASH", &"00".repeat(32)).as_bytes()).expect("a record without parts");
        assert!(!record.has_confirmed(&part(1, "a")) && !record.checksummed);
        record.confirmed.insert(1, fingerprint(&Etag("a".into())));
        let again = read(&serde_json::to_vec(&record).unwrap()).unwrap();
        assert!(again.has_confirmed(&part(1, "a")));
        assert!(!again.has_confirmed(&part(1, "b")) && !again.has_confirmed(&part(2, "a")));
    }

    #[test]
    fn the_checkpoint_of_the_largest_upload_fits_into_a_message() {
        let mut record = read(
            format!(
                r#"{{"version":1,"bucket":"b","key":"k","hash":"{}","size":9,"modified":0,"part":4,"id":"i","begun":0}}"#,
                "00".repeat(32)
            )
            .as_bytes(),
        )
        .unwrap();
        record.confirmed = (1..=10_000).map(|number| (number, fingerprint(&Etag(number.to_string())))).collect();
        assert!(serde_json::to_vec(&record).unwrap().len() < 300_000);
    }
}
