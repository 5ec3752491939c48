//! The entries of `publish.s3_buckets`.

use rhio_core::settings::router::{KeyFilter, KeyPatterns, PublishBucket};
use serde_json::json;

use super::{SUBSCRIBERS, allow, entry_table};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Table};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Raw, array_of};
use crate::values;

keys! {
    pub KEYS;
    /// Published buckets. An entry may also be just the name.
    pub LIST: Key = raw("publish.s3_buckets", &ENTRIES);
    /// As for subjects.
    NAME: Key<String> = key("publish.s3_buckets[].name", &values::NAME);
    /// Name or [pattern](#patterns) of the source bucket.
    BUCKET: Key<String> = key("publish.s3_buckets[].bucket", &patterns::BUCKET).required();
    /// Publishes only keys with this [prefix](../guides/buckets.md#prefixes-and-filters).
    PREFIX: Key<String> = key("publish.s3_buckets[].prefix", &filters::PREFIX).needs_value();
    /// [Patterns](../guides/buckets.md#prefixes-and-filters) of keys that are not published.
    EXCLUDE: Key<KeyPatterns> = key("publish.s3_buckets[].exclude", &filters::PATTERNS);
    /// Patterns of [keys that are published after their data](../guides/buckets.md#commit-markers); `[]` turns the
    /// ordering off.
    COMMIT_MARKERS: Key<KeyPatterns> = key("publish.s3_buckets[].commit_markers", &filters::PATTERNS)
        .default_doc("Spark, Delta and Iceberg");
    /// As for subjects.
    ALLOW: Key = raw("publish.s3_buckets[].allow", &values::PEERS).default_doc("per `access`").nobody_if_empty();
    /// As for subjects.
    MAX_DIRECT: Key<u32> = key("publish.s3_buckets[].max_direct", &SUBSCRIBERS).default("8");
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, PublishBucket)> {
    let table = entry_table(item, "the name of a bucket, or bucket and allow")?;
    let name = NAME.get(&table);
    let bucket = if item.is_text() { BUCKET.decode(item) } else { BUCKET.get(&table) };
    let allow = allow(&table, &ALLOW, context);
    let max_direct = MAX_DIRECT.value(&table);
    let filter = filter(&table);
    let commit_markers = COMMIT_MARKERS.get(&table);
    table.done();
    let entry = PublishBucket { name, pattern: None, bucket: bucket?, filter, commit_markers, allow, max_direct };
    Some((item.at().clone(), entry))
}

/// A publication's `prefix` and `exclude`.
fn filter(table: &Table) -> KeyFilter {
    let prefix = PREFIX.value(table);
    if let Some(item) = PREFIX.item(table).filter(|item| item.is_text() && item.raw_text().is_empty()) {
        item.warning("is empty, so the whole bucket is published; set or remove it");
    }
    let exclude = EXCLUDE.value(table);
    for pattern in exclude.outside(&prefix) {
        table.warning(&format!(
            "the exclude pattern {pattern:?} matches no key with the prefix {prefix:?}; a pattern with a '/' starts at the \
             bucket's root, so begin it with the prefix"
        ));
    }
    KeyFilter { prefix, exclude }
}

const ENTRIES: Raw = Raw {
    expected: "a list of buckets",
    schema: |entry| array_of(json!({"if": {"type": "string"}, "then": (patterns::BUCKET.schema)(), "else": entry})),
};
