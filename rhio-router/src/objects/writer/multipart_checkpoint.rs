//! What is noted of an upload in parts while it is under way.
//!
//! The invariant: an upload is noted in the state stream before a part of it is written, and the note goes only when what
//! it became is known to be right, or when the upload is aborted. So after any crash the note leads to the upload, and
//! nothing is left behind. In the moment between the bucket's giving an upload its name and the noting of that name a
//! crash leaves an upload without one: the intention, noted before, says under which key and since when to look for it.
//!
//! The note also says which parts the bucket has confirmed. What else a bucket lists may be what is left of a request
//! that broke off.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rhio_blobs::bucket::{Bucket, BucketError, Etag, Labels, Limits, Part, Upload};
use rhio_core::catalog::Put;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::error::WriteError;
use crate::objects::context::Context;
use crate::objects::subscription::capabilities::PART;
use crate::runtime::clock::now_micros;
use crate::runtime::supervisor::retry;

use rhio_nats::state::Note;

/// A bucket may deny aborts for a long time.
const MAX_ABORT_BACKOFF: Duration = Duration::from_secs(300);
/// Parts begin at a multiple of this, so that each is a run of whole chunk groups.
const ALIGN: u64 = 1024 * 1024;
/// How exact a bucket's clock is expected to be, in milliseconds, when an upload without a name is looked for.
const CLOCK: u64 = 60_000;
/// How often the parts of one upload are noted at most: a note has about 30 bytes for each, and all of them each time.
const NOTED: u64 = 64;

/// What is noted of an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultipartCheckpoint {
    /// Format version.
    version: u8,
    /// The local bucket.
    pub bucket: String,
    /// The object.
    pub key: String,
    /// The content.
    pub hash: BlobHash,
    /// Its bytes.
    pub size: u64,
    /// When the author's bucket had it written: another version may have other attributes.
    pub modified: u64,
    /// Bytes of every part but the last.
    pub part: u64,
    /// What the bucket calls the upload; `None` while it is about to be begun.
    pub id: Option<String>,
    /// When it was begun, in milliseconds since the Unix epoch.
    pub begun: u64,
    /// The parts that the bucket has confirmed, by number, each with a fingerprint of what it calls the part.
    #[serde(default)]
    confirmed: BTreeMap<u32, String>,
}

const VERSION: u8 = 1;

impl MultipartCheckpoint {
    /// What is intended, before it has begun.
    fn new(bucket: &dyn Bucket, key: &ObjectKey, (hash, size, modified): (BlobHash, u64, u64)) -> Self {
        Self {
            version: VERSION,
            bucket: bucket.name().to_owned(),
            key: key.as_str().to_owned(),
            hash,
            size,
            modified,
            part: part_size(size, &bucket.limits()),
            id: None,
            begun: now_micros() / 1000,
            confirmed: BTreeMap::new(),
        }
    }

    /// Whether it is about a file that this very process imports.
    pub fn is_running_import(&self, cx: &Context) -> bool {
        self.is_import() && self.begun >= cx.started
    }

    /// Whether it is about a file that is imported: nothing goes on with that after a crash.
    pub fn is_import(&self) -> bool {
        self.hash == BlobHash::from_bytes([0; 32])
    }

    /// Whether it is about this version of an object.
    pub fn is_of(&self, put: &Put) -> bool {
        self.hash == put.hash && self.size == put.size && self.modified == put.modified
    }

    /// Whether the bucket has confirmed a part to us, and it is still the one.
    pub(crate) fn has_confirmed(&self, part: &Part) -> bool {
        self.confirmed.get(&part.number).is_some_and(|noted| *noted == fingerprint(&part.etag))
    }
}

fn fingerprint(etag: &Etag) -> String {
    blake3::hash(etag.0.as_bytes()).to_hex()[..16].to_owned()
}

/// Bytes of each part of an object.
pub fn part_size(size: u64, limits: &Limits) -> u64 {
    let least = size.div_ceil(u64::from(limits.max_parts).max(1));
    PART.max(limits.min_part).max(least).next_multiple_of(ALIGN)
}

/// The name of an upload's note: one for each object of a bucket.
fn name(bucket: &str, key: &ObjectKey) -> String {
    blake3::hash(format!("{bucket}\n{key}").as_bytes()).to_hex()[..32].to_owned()
}

/// An upload that is noted.
pub(crate) struct Noted {
    note: Note,
    record: MultipartCheckpoint,
    upload: Upload,
    /// It was begun by an earlier attempt.
    resumed: bool,
    /// Parts that were confirmed since it was written.
    unwritten: u64,
}

impl Noted {
    /// The upload of an object: the one that an earlier attempt began, or a new one.
    pub(crate) async fn open(
        cx: &Context,
        bucket: &dyn Bucket,
        put: &Put,
        labels: &Labels,
    ) -> Result<Self, WriteError> {
        let (note, noted) = cx.state.upload(&name(bucket.name(), &put.key)).await?;
        if let Some(record) = noted.and_then(|bytes| read(&bytes)) {
            let part = part_size(put.size, &bucket.limits());
            match &record.id {
                Some(id) if record.is_of(put) && record.part == part => {
                    let upload = Upload { key: put.key.clone(), id: id.clone() };
                    return Ok(Self { note, record, upload, resumed: true, unwritten: 0 });
                }
                _ => abandon(bucket, &record).await?,
            }
        }
        let record = MultipartCheckpoint::new(bucket, &put.key, (put.hash, put.size, put.modified));
        let begun = Self::begin(cx, bucket, note, record, labels).await?;
        failpoint::hit("upload-noted");
        Ok(begun)
    }

    /// The upload of a file that is read just now: it can be aborted after a crash, and is never gone on with.
    pub(crate) async fn import(
        cx: &Context,
        bucket: &dyn Bucket,
        key: &ObjectKey,
        size: u64,
        labels: &Labels,
    ) -> Result<Self, WriteError> {
        abort(cx, bucket, key).await?;
        let (note, _) = cx.state.upload(&name(bucket.name(), key)).await?;
        let record = MultipartCheckpoint::new(bucket, key, (BlobHash::from_bytes([0; 32]), size, 0));
        let begun = Self::begin(cx, bucket, note, record, labels).await?;
        failpoint::hit("import-begun");
        Ok(begun)
    }

    async fn begin(
        cx: &Context,
        bucket: &dyn Bucket,
        mut note: Note,
        mut record: MultipartCheckpoint,
        labels: &Labels,
    ) -> Result<Self, WriteError> {
        let key = ObjectKey::new(record.key.clone()).map_err(|error| BucketError::Unsuitable(error.to_string()))?;
        write(cx, &mut note, &record).await?;
        failpoint::hit("upload-intended");
        let upload = bucket.begin(&key, labels).await?;
        failpoint::hit("upload-begun");
        record.id = Some(upload.id.clone());
        write(cx, &mut note, &record).await?;
        Ok(Self { note, record, upload, resumed: false, unwritten: 0 })
    }

    /// The upload.
    pub(crate) fn upload(&self) -> &Upload {
        &self.upload
    }

    /// What is noted of it.
    pub(crate) fn record(&self) -> &MultipartCheckpoint {
        &self.record
    }

    /// Whether it was begun by an earlier attempt.
    pub(crate) fn is_resumed(&self) -> bool {
        self.resumed
    }

    /// Notes that the bucket has confirmed a part; of many parts, not each at once.
    pub(crate) async fn confirm(&mut self, cx: &Context, part: &Part) -> Result<(), WriteError> {
        self.record.confirmed.insert(part.number, fingerprint(&part.etag));
        self.unwritten += 1;
        let parts = self.record.size.div_ceil(self.record.part.max(1));
        if self.unwritten >= parts.div_ceil(2 * NOTED).max(1) {
            write(cx, &mut self.note, &self.record).await?;
            self.unwritten = 0;
        }
        Ok(())
    }

    /// The upload is over, and what it became is known.
    pub(crate) async fn forget(&mut self, cx: &Context) -> Result<(), WriteError> {
        forget(cx, &mut self.note).await
    }

    /// The upload is not to be completed.
    pub(crate) async fn abort(&mut self, cx: &Context, bucket: &dyn Bucket) -> Result<(), WriteError> {
        bucket.abort(&self.upload).await?;
        self.forget(cx).await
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

async fn write(cx: &Context, note: &mut Note, record: &MultipartCheckpoint) -> Result<(), WriteError> {
    let bytes = serde_json::to_vec(record).unwrap_or_default();
    Ok(cx.state.write_note(note, Bytes::from(bytes)).await?)
}

async fn forget(cx: &Context, note: &mut Note) -> Result<(), WriteError> {
    Ok(cx.state.drop_note(note).await?)
}

/// Aborts what a note tells of.
async fn abandon(bucket: &dyn Bucket, record: &MultipartCheckpoint) -> Result<(), BucketError> {
    let Ok(key) = ObjectKey::new(record.key.clone()) else { return Ok(()) };
    if let Some(id) = &record.id {
        debug!(bucket = bucket.name(), %key, "aborting an obsolete multipart upload");
        return bucket.abort(&Upload { key, id: id.clone() }).await;
    }
    for listed in bucket.uploads(&key).await? {
        if listed.upload.key == key && listed.begun.saturating_add(CLOCK) >= record.begun {
            bucket.abort(&listed.upload).await?;
        }
    }
    Ok(())
}

/// Whether an upload of one object is noted: what is there may be what became of it.
pub(crate) async fn is_noted(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<bool, WriteError> {
    Ok(cx.state.upload(&name(bucket.name(), key)).await?.1.is_some())
}

/// Aborts the upload of one object, if there is one.
pub(crate) async fn abort(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<(), WriteError> {
    let (mut note, noted) = cx.state.upload(&name(bucket.name(), key)).await?;
    let Some(noted) = noted else { return Ok(()) };
    if let Some(record) = read(&noted) {
        abandon(bucket, &record).await?;
    }
    forget(cx, &mut note).await
}

/// Aborts the uploads that no worker will resume, such as those of imports that a crash interrupted.
pub async fn abort_orphans(cx: &Context) {
    let is_resumable = |record: &MultipartCheckpoint| {
        record.is_running_import(cx) || (!record.is_import() && cx.store.is_destination(&record.bucket))
    };
    retry("failed to abort incomplete multipart uploads", MAX_ABORT_BACKOFF, || sweep(cx, is_resumable)).await;
}

/// Aborts every noted upload that is not `wanted`.
///
/// # Errors
/// When the state stream or a bucket does not answer; what is left is noted still.
pub async fn sweep(cx: &Context, wanted: impl Fn(&MultipartCheckpoint) -> bool) -> Result<(), WriteError> {
    for noted in cx.state.uploads().await? {
        let Some(record) = read(&noted).filter(|record| !wanted(record)) else { continue };
        let (Some(bucket), Ok(key)) = (cx.store.bucket(&record.bucket), ObjectKey::new(record.key.clone())) else {
            continue;
        };
        abort(cx, &*bucket, &key).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits =
        Limits { min_part: 5 << 20, max_parts: 10_000, max_put: 5 << 30, max_copy: 5 << 30, held: 0 };

    #[test]
    fn parts_are_never_too_many_and_begin_where_groups_do() {
        for size in [1, PART - 1, PART, PART + 1, 3 * PART, 80_000 * PART, 5 << 40] {
            let part = part_size(size, &LIMITS);
            assert!(size.div_ceil(part) <= 10_000 && part.is_multiple_of(ALIGN));
        }
    }

    #[test]
    fn only_a_part_that_was_confirmed_and_is_the_same_counts() {
        let part = |number, etag: &str| Part { number, size: 1, etag: Etag(etag.into()) };
        let text =
            r#"{"version":1,"bucket":"b","key":"k","hash":"HASH","size":9,"modified":0,"part":4,"id":"i","begun":0}"#;
        let mut record = read(text.replace("HASH", &"00".repeat(32)).as_bytes()).expect("a note from before");
        assert!(!record.has_confirmed(&part(1, "a")));
        record.confirmed.insert(1, fingerprint(&Etag("a".into())));
        let again = read(&serde_json::to_vec(&record).unwrap()).unwrap();
        assert!(again.has_confirmed(&part(1, "a")));
        assert!(!again.has_confirmed(&part(1, "b")) && !again.has_confirmed(&part(2, "a")));
    }

    #[test]
    fn the_note_of_the_largest_upload_fits_into_a_message() {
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
