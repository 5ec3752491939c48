//! The entries of `subscribe.streams`.

use rhio_core::patterns::MAX_SOURCES;
use rhio_core::settings::router::{ConsumerPatterns, CreateStream, SubscribeStreams, WriteOptions};

use super::{author, create, with_author, write_options};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Table};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Integer, Raw, array_of};
use crate::values;

keys! {
    pub KEYS;
    /// Whole streams, KV buckets and object stores, each into a stream of the same name.
    pub LIST: Key = raw("subscribe.streams", &ENTRIES);
    /// As for subjects.
    NAME: Key<String> = key("subscribe.streams[].name", &values::NAME);
    /// As for subjects.
    NODE: Key = raw("subscribe.streams[].node", &patterns::NODE).default_doc("required, or `public_key`");
    /// The author's public key.
    PUBLIC_KEY: Key = raw("subscribe.streams[].public_key", &values::PUBLIC_KEY).default_doc("required, or `node`");
    /// Name or [pattern](#patterns) of streams in the author's `publish.streams`.
    MATCH: Key = raw("subscribe.streams[].match", &patterns::STREAM).required();
    /// Up to 256 names or patterns of streams that are left out.
    EXCLUDE: Key = raw("subscribe.streams[].exclude", &patterns::STREAMS);
    /// The most streams that it replicates, 1 to 4096. Copies whose source is gone count too.
    MAX_STREAMS: Key<usize> = key("subscribe.streams[].max_streams", &STREAM_COUNT).default("1000");
    /// Missing streams are always created. A section overrides the source's settings, with the keys of
    /// `subscribe.nats_subjects[].create` except `subjects`.
    CREATE: Key = raw("subscribe.streams[].create", &create::TRUE_OR_OVERRIDES).default_doc("`true`");
    /// As for subjects.
    EXCLUSIVE: Key<bool> = key("subscribe.streams[].exclusive", &values::BOOLEAN).default("false");
    /// As for subjects.
    DEDUPLICATE: Key<bool> = key("subscribe.streams[].deduplicate", &values::BOOLEAN).default("false");
    /// As for subjects.
    STRICT_ORDER: Key<bool> = key("subscribe.streams[].strict_order", &values::BOOLEAN).default("false");
    /// As for subjects.
    PAUSED: Key<bool> = key("subscribe.streams[].paused", &values::BOOLEAN).default("false");
    /// As for subjects.
    CONSUMERS: Key<ConsumerPatterns> = key("subscribe.streams[].consumers", &filters::CONSUMER_PATTERNS);
    /// Makes each local stream a [mirror](../guides/mirrors.md), with the source's sequences, timestamps and settings.
    /// Needs `nats.leaf_endpoint`, and `mirror` in the publication.
    MIRROR: Key<bool> = key("subscribe.streams[].mirror", &values::BOOLEAN).default("false");
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, SubscribeStreams)> {
    let table = item.table("a section with match, and node or public_key")?;
    let name = NAME.get(&table);
    let author = author(&table, &NODE, &PUBLIC_KEY, context);
    let selector = patterns::selector(&table, MATCH.item(&table), &EXCLUDE, context, true);
    let max_streams = MAX_STREAMS.value(&table);
    let create = CREATE.item(&table).and_then(|item| create::decode_overrides(&item)).unwrap_or_default();
    let writes = write_options(&table, &EXCLUSIVE, &DEDUPLICATE, &STRICT_ORDER);
    let paused = PAUSED.value(&table);
    let consumers = CONSUMERS.value(&table);
    let mirror = MIRROR.value(&table);
    if mirror {
        check_mirror(&table, &create, writes, context);
    }
    table.done();
    let entry = SubscribeStreams {
        name,
        author: author?,
        selector: selector?,
        max_streams,
        create,
        writes: writes?,
        consumers,
        paused,
        mirror,
    };
    Some((item.at().clone(), entry))
}

/// The overrides that leave a mirror's contents equal to its source's.
const MIRROR_OVERRIDES: [&str; 3] = ["compression", "description", "num_replicas"];

fn check_mirror(table: &Table, create: &CreateStream, writes: Option<WriteOptions>, context: &Context) {
    if !context.has_leaf_endpoint {
        let message = "needs \"nats.leaf_endpoint\"; add a `leafnodes { ... }` block with a login to each NATS server \
                       at this site (docs/guides/mirrors.md), and set \"nats.leaf_endpoint\" to those ports";
        MIRROR.problem(table, message.into());
    }
    if writes != Some(WriteOptions::default()) {
        let message = "is set together with \"exclusive\", \"deduplicate\" or \"strict_order\"; remove those, because a \
                       mirror always has each message once and in order";
        MIRROR.problem(table, message.into());
    }
    if let Some(key) = create.overrides.keys().find(|key| !MIRROR_OVERRIDES.contains(key)) {
        let allowed = MIRROR_OVERRIDES.join(", ");
        CREATE.problem(
            table,
            format!("overrides \"{key}\", which a mirror takes from its source; expected only {allowed}"),
        );
    }
}

const ENTRIES: Raw = Raw { expected: "a list of streams", schema: |entry| array_of(with_author(entry)) };
const STREAM_COUNT: Integer = Integer("a number of streams", 1, MAX_SOURCES as u64);
