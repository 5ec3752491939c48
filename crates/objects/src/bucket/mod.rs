//! Properties and conventions of a local bucket that publications and subscriptions both depend on.
//!
//! An object's origin metadata distinguishes the copies that rhio has written from the objects of local applications.

pub(crate) mod leftovers;
pub mod probe;
pub(crate) mod side_files;
pub mod tags;
pub(crate) mod verified;

use rhio_blobs::bucket::{Bucket, BucketError, Denied, Object};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::keys::KeyPatterns;
use rhio_objects_proto::markers::CommitMarkers;
use rhio_objects_proto::writer::bucket::BucketCapabilities;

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

/// `conditional_put` and `matching_etags` stay `None`: a subscription detects them when it writes.
pub fn capabilities(bucket: &dyn Bucket) -> BucketCapabilities {
    let limits = bucket.limits();
    let server = bucket.behavior();
    BucketCapabilities {
        max_put: limits.max_put,
        max_copy: limits.max_copy,
        min_part: limits.min_part,
        max_parts: limits.max_parts,
        max_body: server.max_body,
        max_buffered: Some(limits.max_buffered).filter(|bytes| *bytes > 0),
        configured_part: server.part_size,
        conditional_put: None,
        rejects_conditions: server.rejects_conditions,
        requires_unquoted_etags: server.requires_unquoted_etags,
        rejects_optional_headers: server.rejects_optional_headers,
        matching_etags: None,
        part_crc: server.verifies_part_crc,
        normalizes_keys: server.normalizes_keys,
        hides_nested_keys: server.hides_nested_keys,
        keeps_stale_metadata: server.keeps_stale_metadata,
        rejects_attributes: server.rejects_attributes,
        lists_without_etags: server.lists_without_etags,
        broken_list_tokens: server.broken_list_tokens,
        transcodes_gzip: server.transcodes_gzip,
        rejects_conditional_get: server.rejects_conditional_get,
        unreadable_tags: server.unreadable_tags,
    }
}

/// The hash in the object's origin, unless rhio recorded that for another key, as when an application has copied the
/// object. An application may also have overwritten the content and kept the metadata.
pub fn origin_hash(object: &Object) -> Option<BlobHash> {
    object.own_origin()?.hash.parse().ok()
}

pub fn is_replica_of(object: &Object, author: &PublicKey) -> bool {
    object.own_origin().is_some_and(|origin| origin.author == author.to_string())
}
