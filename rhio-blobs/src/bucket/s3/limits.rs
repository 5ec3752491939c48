//! The size limits of a bucket's server.

use super::{HELD, S3Bucket};
use crate::bucket::{Bucket as _, Limits};

/// Smallest part but the last, as S3 wants it.
pub(super) const MIN_PART: u64 = 5 << 20;
/// Most parts of an upload.
pub(super) const MAX_PARTS: u32 = 10_000;
/// Largest object of one request.
pub(super) const MAX_PUT: u64 = 5 << 30;

impl S3Bucket {
    pub(super) fn current_limits(&self) -> Limits {
        let max_put = if self.behavior().requires_multipart { HELD } else { MAX_PUT };
        Limits { min_part: MIN_PART, max_parts: MAX_PARTS, max_put, max_copy: MAX_PUT, held: HELD }
    }
}
