//! The entries of `publish.s3_buckets`.

use std::time::Duration;

use rhio_core::receipts::limits::MAX_NODES;
use rhio_core::settings::router::{KeyFilter, KeyPatterns, MoveRule, PeerRef, PublishBucket};
use serde_json::json;

use super::{SUBSCRIBERS, allow, entry_table};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Table};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Integer, Raw, Text, array_of, extended};
use crate::{units, values};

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
    /// Publishes only keys that match one of these [patterns](../guides/buckets.md#prefixes-and-filters).
    INCLUDE: Key<KeyPatterns> = key("publish.s3_buckets[].include", &filters::PATTERNS).needs_value().default_doc("all");
    /// Patterns of keys that are not published, even if `include` matches them.
    EXCLUDE: Key<KeyPatterns> = key("publish.s3_buckets[].exclude", &filters::PATTERNS);
    /// Patterns of [keys that are published after their data](../guides/buckets.md#commit-markers); `[]` turns the
    /// ordering off.
    COMMIT_MARKERS: Key<KeyPatterns> = key("publish.s3_buckets[].commit_markers", &filters::PATTERNS)
        .default_doc("Spark, Delta and Iceberg");
    /// As for subjects.
    ALLOW: Key = raw("publish.s3_buckets[].allow", &values::PEERS).default_doc("per `access`").nobody_if_empty();
    /// As for subjects.
    MAX_DIRECT: Key<u32> = key("publish.s3_buckets[].max_direct", &SUBSCRIBERS).default("8");
    /// [Deletes each original](../guides/move.md) once other nodes store it.
    MOVE: Key = raw("publish.s3_buckets[].move", &RULE);
    /// Names or public keys of the subscribers whose copies count.
    MOVE_NODES: Key = raw("publish.s3_buckets[].move.nodes", &NODES).required();
    /// How many of them must store an object.
    MOVE_COPIES: Key = raw("publish.s3_buckets[].move.copies", &COPY_COUNT).needs_value().default_doc("all");
    /// How long after its last modification an original stays.
    MIN_AGE: Key<Duration> = key("publish.s3_buckets[].move.min_age", &AGE).needs_value().default("0s");
    /// States that no application writes a key while rhio writes or moves it. Needed only on a server [without
    /// conditional requests](s3.md#conditional-requests).
    EXCLUSIVE: Key<bool> = key("publish.s3_buckets[].exclusive", &values::BOOLEAN).default("false");
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, PublishBucket)> {
    let table = entry_table(item, "the name of a bucket, or bucket and allow")?;
    let name = NAME.get(&table);
    let bucket = if item.is_text() { BUCKET.decode(item) } else { BUCKET.get(&table) };
    let allow = allow(&table, &ALLOW, context);
    let max_direct = MAX_DIRECT.value(&table);
    let moves = MOVE.item(&table).and_then(|item| move_rule(&item, allow.as_deref(), context));
    let filter = KeyFilter { has_moves: moves.is_some(), ..filter(&table) };
    let commit_markers = COMMIT_MARKERS.get(&table);
    let exclusive = EXCLUSIVE.value(&table);
    table.done();
    let entry = PublishBucket {
        name,
        pattern: None,
        bucket: bucket?,
        filter,
        commit_markers,
        allow,
        max_direct,
        moves,
        exclusive,
    };
    Some((item.at().clone(), entry))
}

/// A publication's `prefix`, `include` and `exclude`.
fn filter(table: &Table) -> KeyFilter {
    let prefix = PREFIX.value(table);
    if let Some(item) = PREFIX.item(table).filter(|item| item.is_text() && item.raw_text().is_empty()) {
        item.warning("is empty, so the whole bucket is published; set or remove it");
    }
    let include = INCLUDE.get(table);
    if include.as_ref().is_some_and(KeyPatterns::is_empty) {
        INCLUDE.problem(table, "has no valid pattern, expected at least one".into());
    }
    let filter =
        KeyFilter { prefix, include: include.unwrap_or_default(), exclude: EXCLUDE.value(table), has_moves: false };
    let prefix = &filter.prefix;
    let mismatch = |pattern| {
        format!(
            "{pattern:?} matches no key with the prefix {prefix:?}; a pattern with a '/' starts at the bucket's root, so \
             begin it with the prefix"
        )
    };
    for pattern in filter.include.outside(prefix) {
        table.warning(&format!("the include pattern {}", mismatch(pattern)));
    }
    for pattern in filter.exclude.outside(prefix) {
        EXCLUDE.problem(table, mismatch(pattern));
    }
    filter
}

fn move_rule(item: &Item, allow: Option<&[PeerRef]>, context: &Context) -> Option<MoveRule> {
    let table = item.table(RULE.expected)?;
    let listed = MOVE_NODES.item(&table);
    let copies = MOVE_COPIES.item(&table);
    let min_age = MIN_AGE.value(&table);
    table.done();
    let listed = listed?;
    let items = listed.list(NODES.expected);
    if !(1..=MAX_NODES).contains(&items.len()) {
        return listed.reject(format!("has {} nodes, expected 1 to {MAX_NODES}", items.len()));
    }
    let mut nodes = Vec::new();
    for item in &items {
        let node = context.peer(item)?;
        if nodes.iter().any(|other| context.is_same(other, &node)) {
            return item.reject(format!("\"{node}\" is already listed, expected each node once"));
        }
        if allow.is_some_and(|allow| !allow.iter().any(|other| context.is_same(other, &node))) {
            item.warning("is not in \"allow\", so it can store no object");
        }
        nodes.push(node);
    }
    let copies = match copies {
        Some(copies) => copies.number(1, nodes.len() as u64, "a number of copies, at most one per node,")? as usize,
        None => nodes.len(),
    };
    Some(MoveRule { nodes, copies, min_age })
}

const RULE: Raw = Raw { expected: "a section with nodes", schema: |children| children };
const COPY_COUNT: Integer = Integer("a number of copies", 1, MAX_NODES as u64);

const NODES: Raw = Raw {
    schema: |children| {
        extended((values::PEERS.schema)(children), json!({"minItems": 1, "maxItems": MAX_NODES, "uniqueItems": true}))
    },
    ..values::PEERS
};

const AGE: Text<Duration> = Text {
    expected: "a duration from 1s to 3650d, such as 1h, or 0",
    parse: units::validity,
    schema: values::string_or_integer,
};

const ENTRIES: Raw = Raw {
    expected: "a list of buckets",
    schema: |entry| array_of(json!({"if": {"type": "string"}, "then": (patterns::BUCKET.schema)(), "else": entry})),
};
