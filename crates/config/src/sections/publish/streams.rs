//! The entries of `publish.streams`.

use rhio_core::settings::router::{ConsumerPatterns, PublishStreams};
use serde_json::json;

use super::{allow, entry_table};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Raw, array_of};
use crate::values;

keys! {
    pub KEYS;
    /// Whole streams, KV buckets and object stores. An entry may also be just its `match`.
    pub LIST: Key = raw("publish.streams", &ENTRIES);
    /// As for subjects.
    NAME: Key<String> = key("publish.streams[].name", &values::NAME);
    /// Name or [pattern](#patterns) of the source streams.
    MATCH: Key = raw("publish.streams[].match", &patterns::STREAM).required();
    /// Up to 256 names or patterns of streams that are left out.
    EXCLUDE: Key = raw("publish.streams[].exclude", &patterns::STREAMS);
    /// As for subjects.
    ALLOW: Key = raw("publish.streams[].allow", &values::PEERS).default_doc("per `access`").nobody_if_empty();
    /// As for subjects.
    CONSUMERS: Key<ConsumerPatterns> = key("publish.streams[].consumers", &filters::CONSUMER_PATTERNS);
    /// Publishes the streams for [mirrors](../guides/mirrors.md), instead of copies: every kind of stream, with the
    /// messages that other nodes have replicated into it. Removes nothing from a queue.
    MIRROR: Key<bool> = key("publish.streams[].mirror", &values::BOOLEAN).default("false");
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, PublishStreams)> {
    let table = entry_table(item, "a stream name or pattern, or a section with match")?;
    let name = NAME.get(&table);
    let pattern = if item.is_text() { Some(item.clone()) } else { MATCH.item(&table) };
    let selector = patterns::selector(&table, pattern, &EXCLUDE, context, false);
    let allow = allow(&table, &ALLOW, context);
    let consumers = CONSUMERS.value(&table);
    let mirror = MIRROR.value(&table);
    table.done();
    Some((item.at().clone(), PublishStreams { name, selector: selector?, allow, consumers, mirror }))
}

const ENTRIES: Raw = Raw {
    expected: "a list of streams",
    schema: |entry| array_of(json!({"if": {"type": "string"}, "then": (patterns::STREAM.schema)(), "else": entry})),
};
