//! The entries of `subscribe.s3_buckets`.

use rhio_core::settings::router::{Deletes, Fetch, KeyPatterns, SubscribeBucket};
use serde_json::json;

use super::variables::{self, Variables};
use super::{author, with_author};
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Table};
use crate::sections::context::Context;
use crate::sections::{filters, patterns};
use crate::types::{Choice, Integer, Raw, Type, array_of, extended};
use crate::values;

const MAX_SHARD_MEMBERS: usize = 64;

keys! {
    pub KEYS;
    /// Subscribed buckets.
    pub LIST: Key = raw("subscribe.s3_buckets", &ENTRIES);
    /// As for subjects.
    NAME: Key<String> = key("subscribe.s3_buckets[].name", &values::NAME);
    /// Name or [pattern](#patterns) of the author's bucket.
    REMOTE_BUCKET: Key<String> = key("subscribe.s3_buckets[].remote_bucket", &variables::REMOTE_BUCKET).required();
    /// Destination bucket. Subscriptions that share one need disjoint local keys.
    LOCAL_BUCKET: Key<String> = key("subscribe.s3_buckets[].local_bucket", &variables::LOCAL_BUCKET)
        .default_doc("required, unless `on_demand`");
    /// Creates `local_bucket` if it is missing.
    CREATE: Key<bool> = key("subscribe.s3_buckets[].create", &values::BOOLEAN).default("false");
    /// `all` stores every object. `on_demand` follows the catalog and stores only [pinned
    /// prefixes](../guides/data-sets.md).
    FETCH: Key = raw("subscribe.s3_buckets[].fetch", &MODE_OR_SHARD).default_doc("`all`");
    /// The same as `shard`, written below `fetch`.
    FETCH_SHARD: Key = raw("subscribe.s3_buckets[].fetch.shard", &GROUP).required().default_doc("none");
    /// As `shard.among`.
    FETCH_AMONG: Key = raw("subscribe.s3_buckets[].fetch.shard.among", &MEMBERS).required();
    /// As `shard.copies`.
    FETCH_COPIES: Key = raw("subscribe.s3_buckets[].fetch.shard.copies", &COPY_COUNT).required();
    /// Stores this node's share of a [group's copies](../guides/shards.md).
    SHARD: Key = raw("subscribe.s3_buckets[].shard", &GROUP);
    /// Names or public keys of up to 64 members. A node that is not listed has no share.
    AMONG: Key = raw("subscribe.s3_buckets[].shard.among", &MEMBERS).required();
    /// How many members store each object.
    COPIES: Key = raw("subscribe.s3_buckets[].shard.copies", &COPY_COUNT).required();
    /// Replicates only the author's keys with this prefix.
    PREFIX: Key<String> = key("subscribe.s3_buckets[].prefix", &filters::PREFIX);
    /// The local key is this, followed by the author's whole key.
    LOCAL_PREFIX: Key<String> = key("subscribe.s3_buckets[].local_prefix", &filters::LOCAL_PREFIX);
    /// Folder of `local_bucket` that keeps [backups](../guides/buckets.md#backups) of what replication replaces or
    /// deletes.
    BACKUP_PREFIX: Key<String> = key("subscribe.s3_buckets[].backup_prefix", &filters::BACKUP_PREFIX);
    /// Patterns of [keys that arrive after their data](../guides/buckets.md#commit-markers); `[]` turns the ordering
    /// off.
    COMMIT_MARKERS: Key<KeyPatterns> = key("subscribe.s3_buckets[].commit_markers", &filters::PATTERNS)
        .default_doc("Spark, Delta and Iceberg");
    /// As for subjects.
    NODE: Key = raw("subscribe.s3_buckets[].node", &patterns::NODE).default_doc("required, or `public_key`");
    /// The author's public key.
    PUBLIC_KEY: Key = raw("subscribe.s3_buckets[].public_key", &values::PUBLIC_KEY).default_doc("required, or `node`");
    /// `keep` or [`follow`](../guides/buckets.md#deletes).
    DELETES: Key<Deletes> = key("subscribe.s3_buckets[].deletes", &DELETE_POLICIES).default("keep");
    /// `follow`, or [`hold`](../guides/restore.md#hold-a-mass-overwrite) a mass overwrite until it is confirmed. The
    /// default is `hold` with `backup_prefix` or `mirror`. Otherwise, only a restored source is held.
    OVERWRITES: Key<bool> = key("subscribe.s3_buckets[].overwrites", &HOLDS_OVERWRITES);
    /// Lets edits and deletes of copies [reach the originals](../guides/buckets.md#mirrors). Set it at both sites.
    MIRROR: Key<bool> = key("subscribe.s3_buckets[].mirror", &values::BOOLEAN).default("false");
    /// States that no application writes a key while rhio writes or deletes it. Needed only on a server [without
    /// conditional requests](s3.md#conditional-requests).
    EXCLUSIVE: Key<bool> = key("subscribe.s3_buckets[].exclusive", &values::BOOLEAN).default("false");
    /// Fetches [only the changed blocks](../guides/buckets.md#delta-transfer) of an object, and reads the others from
    /// the destination.
    DELTA: Key<bool> = key("subscribe.s3_buckets[].delta", &values::BOOLEAN).default("true");
    /// As for subjects.
    PAUSED: Key<bool> = key("subscribe.s3_buckets[].paused", &values::BOOLEAN).default("false");
    /// `valid` holds back objects until the [voters](../guides/validation.md) find them valid. It needs `validation`
    /// and `local_bucket`.
    REQUIRE: Key<bool> = key("subscribe.s3_buckets[].require", &Choice(&[("valid", true)])).needs_value();
}

/// Also returns the place at which conflicts with other entries are reported.
pub fn decode(item: &Item, context: &Context) -> Option<(At, SubscribeBucket)> {
    let table = item.table("a bucket with remote_bucket, local_bucket, and node or public_key")?;
    let name = NAME.get(&table);
    let variables = Variables::of_bucket(&table, &NODE, &REMOTE_BUCKET);
    let remote_bucket = variables.bucket(&table, &REMOTE_BUCKET);
    let fetch = fetch(&table, context);
    let is_catalog_only = is_catalog_only(&table, fetch.as_ref());
    let local_bucket = variables.bucket(&table, &LOCAL_BUCKET);
    let create = CREATE.value(&table);
    if is_catalog_only && create {
        CREATE.problem(&table, "has no bucket to create, expected a \"local_bucket\"".into());
    }
    let author = author(&table, &NODE, &PUBLIC_KEY, context);
    let deletes = DELETES.value(&table);
    let prefix = PREFIX.value(&table);
    let local_prefix = LOCAL_PREFIX.value(&table);
    let commit_markers = COMMIT_MARKERS.get(&table);
    if is_catalog_only && !local_prefix.is_empty() {
        table.problem("has a \"local_prefix\" but no \"local_bucket\", expected both or neither".into());
    }
    let backup_prefix = BACKUP_PREFIX.get(&table);
    if is_catalog_only && backup_prefix.is_some() {
        BACKUP_PREFIX.problem(&table, "needs a bucket for the backups, expected a \"local_bucket\"".into());
    } else if context.archives_objects && backup_prefix.is_some() {
        let message = "cannot copy archived objects, expected another s3.storage_class, or bucket versioning instead";
        BACKUP_PREFIX.problem(&table, message.into());
    }
    for item in [PREFIX, LOCAL_PREFIX, BACKUP_PREFIX].iter().filter_map(|key| key.item(&table)) {
        variables.check_text(&item);
    }
    if local_bucket.is_some() {
        check_separate_destinations(&table, &variables);
    }
    let requires_valid = REQUIRE.value(&table);
    if requires_valid && !context.has_validation {
        REQUIRE.problem(&table, "needs voters, expected a \"validation\" section".into());
    } else if requires_valid && is_catalog_only {
        let message = "applies to the objects that a subscription stores, expected a \"local_bucket\"";
        REQUIRE.problem(&table, message.into());
    }
    let mirror = MIRROR.value(&table);
    if mirror && fetch.as_ref().is_some_and(|fetch| *fetch != Fetch::All) {
        MIRROR.problem(&table, "needs every object, expected \"fetch: all\" and no shard".into());
    } else if mirror && !local_prefix.is_empty() {
        MIRROR.problem(&table, "needs the same keys at both sites, expected no \"local_prefix\"".into());
    }
    let hold_overwrites = OVERWRITES.get(&table);
    let exclusive = EXCLUSIVE.value(&table);
    let delta = DELTA.value(&table);
    let paused = PAUSED.value(&table);
    let at = LOCAL_BUCKET.at(&table);
    table.done();
    let entry = SubscribeBucket {
        name,
        pattern: None,
        remote_bucket: remote_bucket?,
        local_bucket: if is_catalog_only { None } else { Some(local_bucket?) },
        create,
        fetch: fetch?,
        author: author?,
        deletes,
        hold_overwrites,
        mirror,
        exclusive,
        prefix,
        local_prefix,
        backup_prefix,
        requires_valid,
        delta,
        commit_markers,
        paused,
    };
    Some((at, entry))
}

/// Subscriptions need disjoint local keys, so a pattern with one destination could replicate only its first match.
fn check_separate_destinations(table: &Table, variables: &Variables) {
    let Some(variable) = variables.innermost() else { return };
    let has_variable = |key: &Key<String>| key.item(table).is_some_and(|item| item.raw_text().contains(variable));
    if ![LOCAL_BUCKET, LOCAL_PREFIX, PREFIX].iter().any(has_variable) {
        let message = format!(
            "is one destination for all matches, expected {variable} in it, or a local_prefix such as \"{variable}/\""
        );
        LOCAL_BUCKET.problem(table, message);
    }
}

/// Whether the entry stores no objects. Reports a `local_bucket` that is needed and missing.
fn is_catalog_only(table: &Table, fetch: Option<&Fetch>) -> bool {
    match (LOCAL_BUCKET.item(table), fetch) {
        (None, Some(Fetch::OnDemand)) => true,
        (None, Some(_)) => {
            let expected = format!("{}; only \"fetch: on_demand\" needs none", values::BUCKET.expected);
            table.missing(LOCAL_BUCKET.name(), &expected);
            false
        }
        // After an error in `fetch`, it is unknown whether the bucket is needed.
        (None, None) | (Some(_), _) => false,
    }
}

/// `shard` stands beside `fetch`, or inside it.
fn fetch(table: &Table, context: &Context) -> Option<Fetch> {
    let mode = FETCH.item(table);
    let group = SHARD.item(table);
    let is_on_demand = match mode {
        None => false,
        Some(mode) if mode.is_text() || group.is_some() => IS_ON_DEMAND.parse_item(&mode)?,
        Some(nested) => {
            let nested = nested.table(MODE_OR_SHARD.expected)?;
            let group = FETCH_SHARD.item(&nested);
            nested.done();
            return shard(&group?, &FETCH_AMONG, &FETCH_COPIES, context);
        }
    };
    match group {
        // Every member stores its share, and reads the rest on demand.
        Some(group) => shard(&group, &AMONG, &COPIES, context),
        None if is_on_demand => Some(Fetch::OnDemand),
        None => Some(Fetch::All),
    }
}

fn shard(item: &Item, members: &Key, copies: &Key, context: &Context) -> Option<Fetch> {
    let table = item.table(GROUP.expected)?;
    let members = members.item(&table);
    let copies = copies.item(&table);
    table.done();
    let members = members?;
    let items = members.list(MEMBERS.expected);
    if !(1..=MAX_SHARD_MEMBERS).contains(&items.len()) {
        return members.reject(format!("has {} members, expected 1 to {MAX_SHARD_MEMBERS}", items.len()));
    }
    let mut among = Vec::new();
    for item in &items {
        let member = context.peer(item)?;
        if among.iter().any(|other| context.is_same(other, &member)) {
            return item.reject(format!("\"{member}\" is already a member, expected each node once"));
        }
        among.push(member);
    }
    let copies = copies?.number(1, among.len() as u64, "a number of copies, at most one per member,")?;
    Some(Fetch::Shard { among, copies: copies as usize })
}

const DELETE_POLICIES: Choice<Deletes> = Choice(&[("keep", Deletes::Keep), ("follow", Deletes::Follow)]);
const HOLDS_OVERWRITES: Choice<bool> = Choice(&[("follow", false), ("hold", true)]);
const IS_ON_DEMAND: Choice<bool> = Choice(&[("all", false), ("on_demand", true)]);
const GROUP: Raw = Raw { expected: "a section with among and copies", schema: |children| children };
const COPY_COUNT: Integer = Integer("a number of copies", 1, MAX_SHARD_MEMBERS as u64);

const MEMBERS: Raw = Raw {
    schema: |children| {
        let limits = json!({"minItems": 1, "maxItems": MAX_SHARD_MEMBERS, "uniqueItems": true});
        extended((values::PEERS.schema)(children), limits)
    },
    ..values::PEERS
};

const MODE_OR_SHARD: Raw = Raw {
    expected: "all, on_demand, or a section with shard",
    schema: |children| json!({"oneOf": [{"enum": IS_ON_DEMAND.names()}, children]}),
};

const ENTRIES: Raw = Raw {
    expected: "a list of buckets",
    schema: |entry| {
        let on_demand = json!({
            "required": ["fetch"],
            "properties": {"fetch": {"const": "on_demand"}},
            "not": {"required": ["shard"]},
        });
        array_of(extended(with_author(entry), json!({"if": on_demand, "else": {"required": ["local_bucket"]}})))
    },
};
