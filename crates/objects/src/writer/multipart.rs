//! Replicates a large object with a multipart upload, whose parts are downloaded and uploaded concurrently. Each
//! confirmed part is checkpointed, so the upload resumes after a crash.
//!
//! Of the bucket's errors, `NeedsMultipart` means that a part exceeds a limit of the server, and `NotKept` that the server
//! has lost or corrupted data that it acknowledged. `checked` means that the server has confirmed a checksum.

use std::collections::BTreeMap;
use std::ops::Range;

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, ObjectMetadata, Part, Upload, Written};
use rhio_objects_proto::writer::bucket::{BucketCapabilities, WriteAttempts};
use tokio::sync::Mutex;
use tracing::{debug, info};

use super::fetcher::Fetcher;
use super::{adoption, verify};
use crate::store::transfers::TransferMeter;
use crate::transfer::checkpoint::CheckpointedUpload;
use crate::transfer::error::TransferError;
use crate::transfer::multipart::{PartUploads, layout};

/// Parts of one object that are in flight, so that downloads and uploads overlap.
const CONCURRENT_PARTS: usize = 4;

/// Starts again with another part size when the server turns out to have a lower limit.
pub async fn upload(
    content: &Fetcher<'_>,
    metadata: &ObjectMetadata,
    condition: &Condition,
    meter: &TransferMeter,
) -> Result<Etag, TransferError> {
    let Fetcher { destination, put, .. } = *content;
    let mut rejected = Vec::new();
    loop {
        let upload = CheckpointedUpload::open(&destination.cx, destination.bucket(), put, metadata).await?;
        rejected.push(upload.record.part);
        let reason = match run(content, upload, condition, meter).await {
            Err(TransferError::Bucket(BucketError::NeedsMultipart(reason))) => reason,
            result => return result,
        };
        let part = destination.subscription.capabilities().part_size(put.size);
        if rejected.contains(&part) {
            let reason = format!("{reason}; no part size fits the server's limits on body size and part count");
            return Err(BucketError::Unsuitable(reason).into());
        }
        let span = destination.subscription.status.span();
        debug!(parent: span, key = %put.key, reason, part, "restarting the multipart upload with another part size");
    }
}

async fn run(
    content: &Fetcher<'_>,
    mut upload: CheckpointedUpload<'_>,
    condition: &Condition,
    meter: &TransferMeter,
) -> Result<Etag, TransferError> {
    let Fetcher { destination, put, .. } = *content;
    let bucket = destination.bucket();
    let span = destination.subscription.status.span();
    content.resume.parts(&upload.id).iter().for_each(|part| upload.record.add_confirmed(part));
    let stored = match stored_parts(bucket, &upload).await {
        Err(BucketError::NoUpload) => {
            upload.forget().await?;
            return Err(TransferError::Retry("the multipart upload no longer exists"));
        }
        stored => stored?,
    };
    let resumed_at: u64 = stored.values().map(|part| part.size).sum();
    meter.resume(resumed_at);
    if resumed_at > 0 {
        info!(
            parent: span,
            code = "upload_resumed",
            key = %put.key,
            size = put.size,
            there = resumed_at,
            "resuming multipart upload"
        );
    }
    if let Err(error) = bucket.reserve(&upload.id, put.size).await {
        // It may hold the space that smaller objects need.
        upload.abort().await?;
        return Err(error.into());
    }
    let parts = match upload_parts(content, &mut upload, stored, meter).await {
        Err(error @ TransferError::Bucket(BucketError::NeedsMultipart(_) | BucketError::NotKept(_))) => {
            upload.abort().await?;
            return Err(error);
        }
        parts => parts?,
    };
    let written = complete(bucket, &mut upload, &parts, condition).await?;
    upload.record_checksum(written.checked).await?;
    if upload.record.checksummed && adoption::is_archive(bucket) {
        Box::pin(record_verified(content, &written.what)).await?;
    }
    failpoint::hit("upload-completed");
    let etag = match verify_upload(content, &upload, written.what).await {
        // Any part may be the corrupt one.
        Err(error) if error.is_lost_by_bucket() => {
            upload.abort().await?;
            return Err(error);
        }
        verified => verified?,
    };
    failpoint::hit("upload-checked");
    info!(
        parent: span,
        code = "upload_completed",
        key = %put.key,
        size = put.size,
        fetched = (put.size - resumed_at).saturating_sub(meter.reused()),
        reused = meter.reused(),
        bytes_per_second = meter.report().rate as u64,
        "replicated a large object"
    );
    upload.forget().await?;
    Ok(etag)
}

/// Records that checksums have verified this version, because later attempts cannot read an archived object.
async fn record_verified(content: &Fetcher<'_>, etag: &Etag) -> Result<(), TransferError> {
    let Fetcher { destination, put, .. } = *content;
    let found = destination.bucket().head(&put.key).await?;
    if let Some(object) = found.filter(|object| object.etag == *etag && object.size == put.size)
        && let Some(origin) = object.own_origin()
    {
        adoption::record(&destination.cx, destination.bucket(), &put.key, &object, origin).await?;
    }
    Ok(())
}

/// A resumed upload is read back if it can be: a part that an earlier attempt had in flight may be stored late, over
/// one that was confirmed since.
async fn verify_upload(
    content: &Fetcher<'_>,
    upload: &CheckpointedUpload<'_>,
    etag: Etag,
) -> Result<Etag, TransferError> {
    let Fetcher { destination, put, .. } = *content;
    let checked = upload.record.checksummed;
    if checked && upload.is_resumed {
        match verify::by_head(destination, put, Written { what: etag.clone(), checked: false }).await {
            Err(TransferError::Bucket(BucketError::Archived(_))) => {}
            verified => return verified,
        }
    }
    verify::by_head(destination, put, Written { what: etag, checked }).await
}

/// The parts that need not be sent again.
async fn stored_parts(
    bucket: &dyn Bucket,
    upload: &CheckpointedUpload<'_>,
) -> Result<BTreeMap<u32, Part>, BucketError> {
    if !upload.is_resumed {
        return Ok(BTreeMap::new());
    }
    let record = &upload.record;
    let sizes: BTreeMap<u32, u64> =
        layout(record.size, record.part).map(|(number, range)| (number, range.end - range.start)).collect();
    let is_valid = |part: &Part| sizes.get(&part.number) == Some(&part.size) && record.has_confirmed(part);
    Ok(bucket.parts(&upload.id).await?.into_iter().filter(is_valid).map(|part| (part.number, part)).collect())
}

/// Uploads the missing parts, and returns all parts in order.
async fn upload_parts(
    content: &Fetcher<'_>,
    upload: &mut CheckpointedUpload<'_>,
    stored: BTreeMap<u32, Part>,
    meter: &TransferMeter,
) -> Result<Vec<Part>, TransferError> {
    let parts = layout(content.put.size, upload.record.part);
    let mut missing: Vec<_> = parts.filter(|(number, _)| !stored.contains_key(number)).collect();
    // The last part goes first, so that a server's limit on the part count shows before the others are transferred.
    if missing.last().is_some_and(|(number, _)| BucketCapabilities::probes_part_count(u64::from(*number))) {
        missing.rotate_right(1);
    }
    let id = upload.id.clone();
    let upload = Mutex::new(upload);
    let mut uploads = PartUploads::new(CONCURRENT_PARTS, stored.into_values().collect());
    for (number, range) in missing {
        uploads.ready().await?;
        uploads.start(upload_part(content, &id, &upload, number, range, meter));
    }
    Ok(uploads.finish().await?.what)
}

async fn upload_part(
    content: &Fetcher<'_>,
    id: &Upload,
    upload: &Mutex<&mut CheckpointedUpload<'_>>,
    number: u32,
    range: Range<u64>,
    meter: &TransferMeter,
) -> Result<Written<Part>, TransferError> {
    let destination = content.destination;
    let offset = range.start;
    let part = content.pipe(range, meter, |body| destination.bucket().put_part(id, number, offset, body)).await?;
    failpoint::hit("part-stored");
    let mut upload = upload.lock().await;
    upload.record_checksum(part.checked).await?;
    content.resume.record_part(id, &part.what);
    upload.confirm(&part.what).await?;
    failpoint::hit("part-noted");
    Ok(part)
}

async fn complete(
    bucket: &dyn Bucket,
    upload: &mut CheckpointedUpload<'_>,
    parts: &[Part],
    condition: &Condition,
) -> Result<Written<Etag>, TransferError> {
    let id = &upload.id;
    let mut attempts = WriteAttempts::new(true);
    let completed = loop {
        let condition = if attempts.requires_absent() { condition } else { &Condition::AbsentWithoutHeader };
        let completed = match verify::precondition(bucket, &id.key, condition).await {
            Ok(()) => bucket.complete(id, parts, condition).await,
            Err(error) => Err(error),
        };
        match completed {
            Err(BucketError::Conflict) if *condition == Condition::Absent && bucket.head(&id.key).await?.is_none() => {
                attempts.rejected_spuriously();
            }
            completed => break completed,
        }
    };
    match completed {
        Err(BucketError::NoUpload) => {
            // A response may have been lost. The retry's HEAD shows whether the object exists.
            upload.forget().await?;
            Err(TransferError::Retry("the multipart upload disappeared before it was completed"))
        }
        Err(error @ (BucketError::Conflict | BucketError::Changed | BucketError::NotKept(_))) => {
            upload.abort().await?;
            Err(error.into())
        }
        completed => Ok(completed?),
    }
}
