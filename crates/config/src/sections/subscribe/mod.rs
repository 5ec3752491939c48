//! The section `subscribe`.

pub mod buckets;
pub mod create;
pub mod subjects;

use rhio_core::settings::router::{PeerRef, Subscribe};
use serde_json::{Value, json};

use super::checks;
use super::context::Context;
use crate::key::{Key, keys, raw};
use crate::reader::{Located, Table};
use crate::types::extended;
use crate::values;

keys! {
    pub KEYS;
    SECTION: Key = raw("subscribe", &values::SECTION);
}

pub fn decode(root: &Table, context: &Context) -> Subscribe {
    let table = SECTION.section_or_empty(root);
    let buckets = buckets::LIST.items(&table);
    let subjects = subjects::LIST.items(&table);
    table.done();
    let buckets: Located<_> = buckets.iter().filter_map(|item| buckets::decode(item, context)).collect();
    let subjects: Located<_> = subjects.iter().filter_map(|item| subjects::decode(item, context)).collect();
    let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
    checks::entry_names(root.notes(), names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name))));
    checks::backup_prefixes(root.notes(), &buckets);
    checks::exclusive_streams(root.notes(), &subjects);
    checks::created_streams(root.notes(), &subjects);
    Subscribe {
        s3_buckets: checks::subscribed_buckets(root.notes(), buckets),
        nats_subjects: checks::subscribed_subjects(root.notes(), subjects, &context.keys),
    }
}

/// An entry names its author with exactly one of two keys.
fn author(table: &Table, node: &Key, public_key: &Key, context: &Context) -> Option<PeerRef> {
    match (node.item(table), public_key.item(table)) {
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

/// Adds the rule of [`author`] to an entry's schema.
fn with_author(entry: Value) -> Value {
    let has_key = json!({"required": ["public_key"]});
    extended(entry, json!({"allOf": [{"if": {"required": ["node"]}, "then": {"not": has_key}, "else": has_key}]}))
}
