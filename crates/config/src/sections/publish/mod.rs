//! The section `publish`.

pub mod buckets;
pub mod subjects;

use rhio_core::settings::router::{PeerRef, Publish};

use super::checks;
use super::context::Context;
use crate::key::{Key, keys, raw};
use crate::reader::{Located, Table};
use crate::types::Integer;
use crate::values;

keys! {
    pub KEYS;
    SECTION: Key = raw("publish", &values::SECTION);
}

const SUBSCRIBERS: Integer = Integer("a number of subscribers", 1, 1024);

pub fn decode(root: &Table, context: &Context) -> Publish {
    let table = SECTION.section_or_empty(root);
    let buckets = buckets::LIST.items(&table);
    let subjects = subjects::LIST.items(&table);
    table.done();
    let buckets: Located<_> = buckets.iter().filter_map(|item| buckets::decode(item, context)).collect();
    let subjects: Located<_> = subjects.iter().filter_map(|item| subjects::decode(item, context)).collect();
    let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
    checks::entry_names(root.notes(), names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name))));
    Publish {
        s3_buckets: checks::published_buckets(root.notes(), buckets),
        nats_subjects: checks::published_subjects(root.notes(), subjects),
    }
}

fn allow(table: &Table, key: &Key, context: &Context) -> Option<Vec<PeerRef>> {
    let peers = key.item(table)?.list(values::PEERS.expected);
    Some(peers.iter().filter_map(|item| context.peer(item)).collect())
}
