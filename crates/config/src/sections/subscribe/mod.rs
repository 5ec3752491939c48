//! The section `subscribe`.

pub mod buckets;
pub mod create;
pub mod streams;
pub mod subjects;
mod variables;

use rhio_core::settings::patterns::is_pattern;
use rhio_core::settings::router::{PeerRef, Subscribe, WriteOptions};
use serde_json::{Value, json};

use super::context::Context;
use super::{checks, patterns};
use crate::key::{Key, keys, raw};
use crate::reader::{Located, Table};
use crate::types::{Type, extended};
use crate::values;

keys! {
    pub KEYS;
    SECTION: Key = raw("subscribe", &values::SECTION);
}

pub fn decode(root: &Table, context: &Context) -> Subscribe {
    let table = SECTION.section_or_empty(root);
    let buckets = buckets::LIST.items(&table);
    let subjects = subjects::LIST.items(&table);
    let streams = streams::LIST.items(&table);
    table.done();
    let buckets: Located<_> = buckets.iter().filter_map(|item| buckets::decode(item, context)).collect();
    let subjects: Located<_> = subjects.iter().filter_map(|item| subjects::decode(item, context)).collect();
    let streams: Located<_> = streams.iter().filter_map(|item| streams::decode(item, context)).collect();
    let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
    let names = names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name)));
    checks::entry_names(root.notes(), names.chain(streams.iter().map(|(at, entry)| (at, &entry.name))));
    let (bucket_patterns, buckets): (Located<_>, _) =
        buckets.into_iter().partition(|(_, entry)| is_node_pattern(&entry.author) || is_pattern(&entry.remote_bucket));
    checks::backup_prefixes(root.notes(), &buckets);
    checks::exclusive_streams(root.notes(), &subjects);
    checks::created_streams(root.notes(), &subjects);
    let subjects = checks::subscribed_subjects(root.notes(), subjects, &context.keys);
    let (subject_patterns, nats_subjects) = subjects.into_iter().partition(|entry| is_node_pattern(&entry.author));
    Subscribe {
        s3_buckets: checks::subscribed_buckets(root.notes(), buckets),
        nats_subjects,
        streams: checks::distinct_patterns(root.notes(), streams, |entry| {
            (context.resolve(&entry.author), entry.selector.pattern.clone(), entry.selector.exclude.clone())
        }),
        subject_patterns,
        bucket_patterns: checks::distinct_patterns(root.notes(), bucket_patterns, |entry| {
            (context.resolve(&entry.author), entry.remote_bucket.clone(), entry.prefix.clone(), entry.destination())
        }),
    }
}

fn is_node_pattern(author: &PeerRef) -> bool {
    matches!(author, PeerRef::Name(name) if is_pattern(name))
}

/// An entry names its author with exactly one of two keys.
fn author(table: &Table, node: &Key, public_key: &Key, context: &Context) -> Option<PeerRef> {
    match (node.item(table), public_key.item(table)) {
        (Some(node), None) if is_pattern(node.raw_text()) => patterns::NODE.parse_item(&node),
        (Some(node), None) => context.peer(&node),
        (None, Some(key)) => {
            let expected = format!("{}; a name belongs under \"node\"", values::PUBLIC_KEY.expected);
            key.parse(&expected, values::PUBLIC_KEY.parse).map(PeerRef::Key)
        }
        (Some(node), Some(_)) => node.reject("is set together with \"public_key\", expected only one of them".into()),
        (None, None) => {
            table.problem(format!("has no \"public_key\" and no \"node\", expected {}", values::PEER.expected));
            None
        }
    }
}

fn write_options(
    table: &Table,
    exclusive: &Key<bool>,
    deduplicate: &Key<bool>,
    strict_order: &Key<bool>,
) -> Option<WriteOptions> {
    let writes = WriteOptions {
        exclusive: exclusive.value(table),
        deduplicate: deduplicate.value(table),
        strict_order: strict_order.value(table),
    };
    if writes.exclusive && writes.deduplicate {
        let message = "is set together with \"exclusive\", expected only one of them: \"exclusive\" if nothing else \
                       writes to the stream, otherwise \"deduplicate\"";
        deduplicate.problem(table, message.into());
        return None;
    }
    Some(writes)
}

/// Adds the rule of [`author`] to an entry's schema.
fn with_author(entry: Value) -> Value {
    let has_key = json!({"required": ["public_key"]});
    extended(entry, json!({"allOf": [{"if": {"required": ["node"]}, "then": {"not": has_key}, "else": has_key}]}))
}
