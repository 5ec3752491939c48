//! Reads the `commit_markers` setting of a publication or subscription.

use rhio_core::objects::keys::KeyPatterns;
use rhio_core::objects::markers::CommitMarkers;

/// Patterns replace the standard markers, so an empty list turns ordering off.
pub fn commit_markers(patterns: Option<&KeyPatterns>) -> CommitMarkers {
    match patterns.cloned() {
        None => CommitMarkers::standard(),
        Some(patterns) if patterns.is_empty() => CommitMarkers::default(),
        Some(patterns) => CommitMarkers::matching(move |key| patterns.matches(key)),
    }
}
