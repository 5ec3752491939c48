//! The size limits of S3 writes. They are lowered when the server rejects a request as too large.
//! [`BucketError::NeedsMultipart`] then tells the caller to retry with a multipart upload, or with smaller parts.

use crate::bucket::s3::client::DetectedBehavior;
use crate::bucket::s3::config::WriteOptions;
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::{BucketError, Limits, ServerBehavior};

/// S3's minimum size of every part but the last, in bytes.
const MIN_PART: u64 = 5 << 20;
pub(super) const MAX_PARTS: u32 = 10_000;
/// The lower part limit of some providers, such as Scaleway.
pub(super) const REDUCED_MAX_PARTS: u32 = 1_000;
/// The maximum size of a single PUT, part or copy, in bytes.
pub(crate) const MAX_PUT: u64 = 5 << 30;
/// Content up to this many bytes is buffered in memory, so that its checksum can be sent in a header.
pub(super) const MAX_BUFFERED: u64 = 16 << 20;

pub(crate) fn current(behavior: &ServerBehavior, options: &WriteOptions) -> Limits {
    // A streamed PUT or a copy has no CRC, so it may have to be read back, which an archive (Glacier) forbids.
    let is_archive = options.needs_restore();
    let max_copy = if is_archive { 0 } else { MAX_PUT };
    let max_put = if behavior.requires_multipart || is_archive { MAX_BUFFERED } else { MAX_PUT };
    let max_put = max_put.min(behavior.max_body.unwrap_or(MAX_PUT));
    let max_parts = if behavior.limits_part_count { REDUCED_MAX_PARTS } else { MAX_PARTS };
    Limits { min_part: MIN_PART, max_parts, max_put, max_copy, max_buffered: MAX_BUFFERED }
}

/// Rejects an object that is too large for one request of this S3 operation.
pub(crate) fn check_size(len: u64, operation: &str) -> Result<(), BucketError> {
    if len > MAX_PUT {
        let reason = format!("{len} bytes exceed the size limit of a single {operation} request");
        return Err(BucketError::Unsuitable(reason));
    }
    Ok(())
}

/// Handles a 413 for a body of `len` bytes. The limit never falls below the smallest part, so that requests are still
/// sent, and succeed once the server's limit is raised.
pub(super) fn body_too_large(detected: &DetectedBehavior, len: u64, rejection: &ErrorResponse) -> BucketError {
    let reason = format!("the server rejected a request body of {len} bytes: {}", rejection.reason());
    let limit = (len.next_power_of_two() / 2).max(MIN_PART);
    let mut behavior = detected.behavior();
    behavior.max_body = Some(behavior.max_body.map_or(limit, |known| known.min(limit)));
    if len > MIN_PART {
        return BucketError::NeedsMultipart(reason);
    }
    BucketError::Unsuitable(format!(
        "{reason}; S3 parts cannot be smaller than 5 MiB, so raise the body size limit of the server or its proxy \
         (nginx: client_max_body_size)"
    ))
}
