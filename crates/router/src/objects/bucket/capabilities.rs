//! Converts the limits and quirks that a bucket's client has detected into the input for choosing a write strategy.

use rhio_blobs::bucket::Bucket;
use rhio_core::objects::writer::bucket::BucketCapabilities;

/// `conditional_put` and `matching_etags` stay `None`: a subscription detects them when it writes.
pub fn of(bucket: &dyn Bucket) -> BucketCapabilities {
    let limits = bucket.limits();
    let server = bucket.behavior();
    BucketCapabilities {
        max_put: limits.max_put,
        max_copy: limits.max_copy,
        min_part: limits.min_part,
        max_parts: limits.max_parts,
        max_body: server.max_body,
        max_buffered: Some(limits.held).filter(|bytes| *bytes > 0),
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
