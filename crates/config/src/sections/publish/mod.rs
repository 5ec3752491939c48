//! The section `publish`.

pub mod buckets;
pub mod streams;
pub mod subjects;

use rhio_core::settings::patterns::is_pattern;
use rhio_core::settings::router::{PeerRef, Publish};

use super::checks;
use super::context::Context;
use crate::key::{Key, keys, raw};
use crate::reader::{Item, Located, Table};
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
    let streams = streams::LIST.items(&table);
    table.done();
    let buckets: Located<_> = buckets.iter().filter_map(|item| buckets::decode(item, context)).collect();
    let subjects: Located<_> = subjects.iter().filter_map(|item| subjects::decode(item, context)).collect();
    let streams: Located<_> = streams.iter().filter_map(|item| streams::decode(item, context)).collect();
    let names = buckets.iter().map(|(at, entry)| (at, &entry.name));
    let names = names.chain(subjects.iter().map(|(at, entry)| (at, &entry.name)));
    checks::entry_names(root.notes(), names.chain(streams.iter().map(|(at, entry)| (at, &entry.name))));
    let (bucket_patterns, buckets) = buckets.into_iter().partition(|(_, entry)| is_pattern(&entry.bucket));
    Publish {
        s3_buckets: checks::published_buckets(root.notes(), buckets),
        nats_subjects: checks::published_subjects(root.notes(), subjects),
        streams: checks::distinct_patterns(root.notes(), streams, |entry| {
            (entry.selector.pattern.clone(), entry.selector.exclude.clone(), entry.mirror)
        }),
        bucket_patterns: checks::published_buckets(root.notes(), bucket_patterns),
    }
}

/// A bare name stands for an entry in which every other key has its default.
fn entry_table<'a>(item: &Item<'a>, expected: &str) -> Option<Table<'a>> {
    if item.is_text() { Some(Table::empty(item.notes(), &item.at().key)) } else { item.table(expected) }
}

fn allow(table: &Table, key: &Key, context: &Context) -> Option<Vec<PeerRef>> {
    let peers = key.item(table)?.list(values::PEERS.expected);
    Some(peers.iter().filter_map(|item| context.peer(item)).collect())
}
