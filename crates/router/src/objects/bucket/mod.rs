//! Properties and conventions of a local bucket that publications and subscriptions both depend on.

pub mod capabilities;
pub mod origin;
pub mod probe;
pub mod side_files;
pub mod verified;

use rhio_blobs::bucket::{BucketError, Denied};
use rhio_core::objects::keys::KeyPatterns;
use rhio_core::objects::markers::CommitMarkers;

/// Applies the `commit_markers` setting. A commit marker is an object, such as `_SUCCESS`, that must arrive after the
/// data written before it. Patterns replace the standard markers, so an empty list turns that ordering off.
pub fn commit_markers(patterns: Option<&KeyPatterns>) -> CommitMarkers {
    match patterns.cloned() {
        None => CommitMarkers::standard(),
        Some(patterns) if patterns.is_empty() => CommitMarkers::default(),
        Some(patterns) => CommitMarkers::matching(move |key| patterns.matches(key)),
    }
}

/// Whether the bucket's policy denies the request, as opposed to bad credentials or a wrong clock.
pub fn is_denied_by_policy(error: &BucketError) -> bool {
    matches!(error, BucketError::Forbidden { why: Denied::Permission | Denied::Unknown, .. })
}
