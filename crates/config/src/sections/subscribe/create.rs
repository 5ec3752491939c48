//! A subscription's `create`: a flag, or the settings in which the created stream differs from its source.

use std::collections::BTreeMap;

use rhio_core::notation::nanoseconds;
use rhio_core::settings::streams::{CreateStream, StreamSetting};
use rhio_core::subject::Filter;
use serde_json::{Value, json};

use super::variables::Variables;
use crate::key::{Key, key, keys, raw};
use crate::key_info::KeyInfo;
use crate::reader::{Item, Table};
use crate::types::{Choice, Integer, List, Raw, Text, extended};
use crate::units::{boolean, integer, size_within};
use crate::values;

keys! {
    pub KEYS;
    /// `true` [creates a missing stream](../guides/streams.md#create-the-destination) from the source's configuration. A
    /// section does so with overrides.
    CREATE: Key = raw("subscribe.nats_subjects[].create", &FLAG_OR_OVERRIDES).default_doc("`false`");
    /// The subjects that the stream captures.
    SUBJECTS: Key = raw("subscribe.nats_subjects[].create.subjects", &FILTERS)
        .default_doc("those of its entries");
}

// `subscribe.streams[].create` takes these too.
keys! {
    pub OVERRIDE_KEYS;
    /// The stream's description.
    DESCRIPTION: Key<String> = key("subscribe.nats_subjects[].create.description", &values::TEXT);
    /// Stream replicas, 1 to 5.
    NUM_REPLICAS: Key<i64> = key("subscribe.nats_subjects[].create.num_replicas", &REPLICAS)
        .default_doc("the state stream's");
    /// Lets the server enforce order. Needs NATS 2.14.
    ALLOW_BATCHED: Key<bool> = key("subscribe.nats_subjects[].create.allow_batched", &values::BOOLEAN)
        .default_doc("the source's");
    /// `limits`, `workqueue` or `interest`. Required if the source has `interest`.
    RETENTION: Key<&str> = key("subscribe.nats_subjects[].create.retention", &RETENTIONS)
        .default_doc("the source's");
    /// `file` or `memory`.
    STORAGE: Key<&str> = key("subscribe.nats_subjects[].create.storage", &STORAGES)
        .default_doc("the source's");
    /// `none` or `s2`.
    COMPRESSION: Key<&str> = key("subscribe.nats_subjects[].create.compression", &COMPRESSIONS)
        .default_doc("the source's");
    /// Which messages a full stream discards: `old` or `new`.
    DISCARD: Key<&str> = key("subscribe.nats_subjects[].create.discard", &DISCARDS)
        .default_doc("the source's; `new` for a queue");
    /// Applies `discard: new` to the limit per subject.
    DISCARD_NEW_PER_SUBJECT: Key<bool> =
        key("subscribe.nats_subjects[].create.discard_new_per_subject", &values::BOOLEAN)
        .default_doc("the source's; on for a queue");
    /// Messages to keep; -1 for no limit.
    MAX_MSGS: Key<i64> = key("subscribe.nats_subjects[].create.max_msgs", &COUNT)
        .default_doc("the source's");
    /// Messages to keep per subject; -1 for no limit.
    MAX_MSGS_PER_SUBJECT: Key<i64> = key("subscribe.nats_subjects[].create.max_msgs_per_subject", &COUNT)
        .default_doc("the source's");
    /// Size of the stream; -1 for no limit.
    MAX_BYTES: Key<i64> = key("subscribe.nats_subjects[].create.max_bytes", &STREAM_SIZE)
        .default_doc("the source's, plus rhio's headers");
    /// Size of a message with rhio's headers; -1 for no limit.
    MAX_MSG_SIZE: Key<i64> = key("subscribe.nats_subjects[].create.max_msg_size", &MESSAGE_SIZE)
        .default_doc("the source's, plus rhio's headers");
    /// How long messages are kept, such as `30d`; 0 for no limit.
    MAX_AGE: Key<i64> = key("subscribe.nats_subjects[].create.max_age", &DURATION)
        .default_doc("the source's");
    /// How long a `Nats-Msg-Id` is remembered.
    DUPLICATE_WINDOW: Key<i64> = key("subscribe.nats_subjects[].create.duplicate_window", &DURATION)
        .default_doc("the source's");
    /// Allows rollups.
    ALLOW_ROLLUP_HDRS: Key<bool> = key("subscribe.nats_subjects[].create.allow_rollup_hdrs", &values::BOOLEAN)
        .default_doc("the source's");
    /// Allows direct gets.
    ALLOW_DIRECT: Key<bool> = key("subscribe.nats_subjects[].create.allow_direct", &values::BOOLEAN)
        .default_doc("the source's");
    /// Forbids deleting messages.
    DENY_DELETE: Key<bool> = key("subscribe.nats_subjects[].create.deny_delete", &values::BOOLEAN)
        .default_doc("the source's");
    /// Forbids purges.
    DENY_PURGE: Key<bool> = key("subscribe.nats_subjects[].create.deny_purge", &values::BOOLEAN)
        .default_doc("the source's");
    /// Allows per-message TTLs. Needs NATS 2.11.
    ALLOW_MSG_TTL: Key<bool> = key("subscribe.nats_subjects[].create.allow_msg_ttl", &values::BOOLEAN)
        .default_doc("the source's");
    /// How long delete markers are kept; 0 for no markers. Needs NATS 2.11.
    SUBJECT_DELETE_MARKER_TTL: Key<i64> = key("subscribe.nats_subjects[].create.subject_delete_marker_ttl", &DURATION)
        .default_doc("the source's");
}

pub fn decode(entry: &Table, variables: &Variables) -> Option<CreateStream> {
    let item = CREATE.item(entry)?;
    if item.is_text() {
        return item.parse(FLAG_OR_OVERRIDES.expected, boolean)?.then(CreateStream::default);
    }
    let table = item.table(FLAG_OR_OVERRIDES.expected)?;
    let items = SUBJECTS.items(&table);
    let checked = items.iter().inspect(|item| variables.check_text(item));
    let subjects = checked.filter_map(|item| FILTERS.of.parse_item(item)).collect();
    let create = CreateStream { subjects, overrides: overrides(&table), ..CreateStream::default() };
    table.done();
    Some(create)
}

/// Decodes [`TRUE_OR_OVERRIDES`].
pub fn decode_overrides(item: &Item) -> Option<CreateStream> {
    if item.is_text() {
        return item.parse(TRUE_OR_OVERRIDES.expected, |text| match boolean(text)? {
            true => Ok(CreateStream::default()),
            false => Err("is not supported, because this entry always creates its missing streams"),
        });
    }
    let table = item.table(TRUE_OR_OVERRIDES.expected)?;
    let create = CreateStream { overrides: overrides(&table), ..CreateStream::default() };
    table.done();
    Some(create)
}

fn overrides(table: &Table) -> BTreeMap<&'static str, StreamSetting> {
    let mut overrides = BTreeMap::new();
    for key in [
        NUM_REPLICAS,
        MAX_MSGS,
        MAX_MSGS_PER_SUBJECT,
        MAX_BYTES,
        MAX_MSG_SIZE,
        MAX_AGE,
        DUPLICATE_WINDOW,
        SUBJECT_DELETE_MARKER_TTL,
    ] {
        overrides.extend(key.get(table).map(|number| (key.name(), StreamSetting::Number(number))));
    }
    for key in [RETENTION, STORAGE, COMPRESSION, DISCARD] {
        overrides.extend(key.get(table).map(|policy| (key.name(), StreamSetting::Text(policy.to_owned()))));
    }
    for key in [
        ALLOW_BATCHED,
        DISCARD_NEW_PER_SUBJECT,
        ALLOW_ROLLUP_HDRS,
        ALLOW_DIRECT,
        DENY_DELETE,
        DENY_PURGE,
        ALLOW_MSG_TTL,
    ] {
        overrides.extend(key.get(table).map(|flag| (key.name(), StreamSetting::Flag(flag))));
    }
    overrides.extend(DESCRIPTION.get(table).map(|text| (DESCRIPTION.name(), StreamSetting::Text(text))));
    overrides
}

const FLAG_OR_OVERRIDES: Raw = Raw {
    expected: "true, false, or a section with stream settings such as num_replicas",
    schema: |children| extended(children, json!({"type": ["boolean", "object"]})),
};

/// The `create` of whole streams, which keep their source's subjects.
pub const TRUE_OR_OVERRIDES: Raw = Raw {
    expected: "true, or a section with stream settings such as num_replicas",
    schema: |section| {
        let described =
            |key: &KeyInfo| extended(key.syntax.schema(Value::Null), json!({"description": key.description}));
        let properties: Value = OVERRIDE_KEYS.iter().map(|key| (key.name(), described(key))).collect();
        extended(section, json!({"type": ["boolean", "object"], "not": {"const": false}, "properties": properties}))
    },
};

const FILTERS: List<Filter> = List { expected: "a list of subjects", of: &values::SUBJECT };
const REPLICAS: Integer = Integer("a number of replicas", 1, 5);
const RETENTIONS: Choice<&str> = Choice(&[("limits", "limits"), ("workqueue", "workqueue"), ("interest", "interest")]);
const STORAGES: Choice<&str> = Choice(&[("file", "file"), ("memory", "memory")]);
const COMPRESSIONS: Choice<&str> = Choice(&[("none", "none"), ("s2", "s2")]);
const DISCARDS: Choice<&str> = Choice(&[("old", "old"), ("new", "new")]);

const COUNT: Text<i64> = Text {
    expected: "a number of messages, or -1 for no limit",
    parse: |text| limit(text, integer(text, 0, u64::MAX)),
    schema: || json!({"type": "integer", "minimum": -1}),
};

const STREAM_SIZE: Text<i64> = Text {
    expected: "a size such as 10Gi, or -1 for no limit",
    parse: |text| limit(text, size_within(text, 0..=u128::MAX)),
    schema: values::string_or_integer,
};

const MESSAGE_SIZE: Text<i64> = Text {
    expected: "a size below 2Gi, or -1 for no limit",
    parse: |text| limit(text, size_within(text, 0..=i32::MAX as u128)),
    schema: values::string_or_integer,
};

const DURATION: Text<i64> =
    Text { expected: "a duration such as 2m or 30d, or 0", parse: duration, schema: values::string_or_integer };

fn limit(text: &str, parsed: Result<u64, &'static str>) -> Result<i64, &'static str> {
    match text {
        "-1" => Ok(-1),
        _ => i64::try_from(parsed.map_err(|_| "is not a valid limit")?).map_err(|_| "is out of range"),
    }
}

/// A bare number means seconds in this file and nanoseconds to JetStream, so it is refused.
fn duration(text: &str) -> Result<i64, &'static str> {
    match nanoseconds(text)? {
        1.. if !text.ends_with(char::is_alphabetic) => Err("has no unit"),
        nanos => i64::try_from(nanos).map_err(|_| "is out of range"),
    }
}
