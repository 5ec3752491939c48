//! The sections `collections` and `validation`.

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::settings::router::PeerRef;
use rhio_core::subject::check_subject;
use rhio_crdt::{Resolver, Schema};
use serde_json::{Number, Value, json};

use super::checks;
use super::context::Context;
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Located, Table, nearest};
use crate::tree::Value as Yaml;
use crate::types::{Choice, Custom, Raw, Text, Type, array_of, nullable};
use crate::units::duration;
use crate::values;

/// Most members of a collection besides this node, and most former ones.
pub const MAX_MEMBERS: usize = 64;
/// The largest integer up to which a float is exact.
const MAX_EXACT: f64 = (1u64 << 53) as f64;

keys! {
    pub KEYS;
    /// [Collections](../guides/collections.md): records that every member can write.
    COLLECTIONS: Key = raw("collections", &Raw { expected: "a list of collections", schema: array_of });
    /// Its [name](#names), the same at every member.
    NAME: Key<String> = key("collections[].name", &COLLECTION_NAME).required();
    /// Names or public keys of up to 64 members. This node is always a member, and may be listed.
    MEMBERS: Key = raw("collections[].members", &values::PEERS);
    /// Retired sites and rotated keys. Their deltas count, but nothing is replicated with them.
    FORMER_MEMBERS: Key = raw("collections[].former_members", &values::PEERS);
    /// JSON Schema for an entity's properties: inline YAML or JSON, or a string of JSON.
    SCHEMA: Key<Value> = key("collections[].schema", &JSON_SCHEMA);
    /// The resolver of each property: `lww`, `min`, `max`, `counter`, `sum`, `union` or `all`.
    RESOLVE: Key = raw("collections[].resolve", &RESOLVERS).default_doc("`lww` for all");
    /// Enables [votes on data sets](../guides/validation.md).
    VALIDATION: Key = raw("validation", &values::SECTION);
    /// Names or public keys of up to 64 voters. This node is always a voter, and may be listed.
    VOTERS: Key = raw("validation.voters", &values::PEERS);
    /// NATS subject of this site's validator. Without it, this node votes only by command.
    SUBJECT: Key<String> = key("validation.subject", &LITERAL_SUBJECT);
    /// Timeout of one request to the validator, `100ms` to `1d`.
    TIMEOUT: Key<Duration> = key("validation.timeout", &DURATION).default("30s").default_doc("30 seconds");
}

/// An entry of `collections`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collection {
    /// The same at every member.
    pub name: String,
    /// Who writes and replicates it. This node is a member whether or not it is listed.
    pub members: Vec<PeerRef>,
    /// Nodes whose deltas count, but with which nothing is replicated.
    pub former_members: Vec<PeerRef>,
    /// A JSON Schema for an entity's properties. It compiles.
    pub schema: Option<Value>,
    /// The resolvers by property. Other properties use last-writer-wins.
    pub resolvers: BTreeMap<String, Resolver>,
}

/// The section `validation`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validation {
    /// Who votes. This node is a voter whether or not it is listed.
    pub voters: Vec<PeerRef>,
    /// Where this site's validator listens; `None`: this node votes only by command.
    pub subject: Option<String>,
    /// The timeout of one request to the validator.
    pub timeout: Duration,
}

pub fn decode(root: &Table, context: &Context) -> Vec<Collection> {
    let entries: Located<_> = COLLECTIONS.items(root).iter().filter_map(|item| collection(item, context)).collect();
    // JetStream keeps a stream in a folder of its name, and some file systems ignore case.
    let names: Vec<_> = entries.iter().map(|(_, entry)| Some(entry.name.to_ascii_lowercase())).collect();
    checks::entry_names(root.notes(), entries.iter().map(|(at, _)| at).zip(&names));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

pub fn decode_validation(root: &Table, context: &Context) -> Option<Validation> {
    let table = VALIDATION.section(root)?;
    let validation = Validation {
        voters: peers(context, VOTERS.item(&table), &[]),
        subject: SUBJECT.get(&table),
        timeout: TIMEOUT.value(&table),
    };
    table.done();
    Some(validation)
}

fn collection(item: &Item, context: &Context) -> Option<(At, Collection)> {
    let table = item.table("a collection with name and members")?;
    let name = NAME.get(&table);
    let members = peers(context, MEMBERS.item(&table), &[]);
    let former_members = peers(context, FORMER_MEMBERS.item(&table), &members);
    let schema = SCHEMA.get(&table);
    let resolvers = RESOLVE.item(&table).map(|item| resolvers(&item, schema.as_ref())).unwrap_or_default();
    table.done();
    Some((item.at().clone(), Collection { name: name?, members, former_members, schema, resolvers }))
}

fn resolvers(section: &Item, schema: Option<&Value>) -> BTreeMap<String, Resolver> {
    let choices = Resolver::ALL.map(|resolver| (resolver.as_str(), resolver));
    let mut resolvers = BTreeMap::new();
    for (property, item) in section.entries(RESOLVERS.expected) {
        let Some(resolver) = Choice(&choices).parse_item(&item) else { continue };
        if let Some(mismatch) = schema.and_then(|schema| mismatch(schema, property, resolver)) {
            item.warning(&mismatch);
        }
        resolvers.insert(property.to_owned(), resolver);
    }
    resolvers
}

/// Why a resolver seems not to fit the schema's `properties`.
fn mismatch(schema: &Value, property: &str, resolver: Resolver) -> Option<String> {
    let properties = schema.get("properties")?.as_object()?;
    let Some(rules) = properties.get(property) else {
        let near = nearest(property, &properties.keys().map(String::as_str).collect::<Vec<_>>())?;
        return Some(format!("is not among the schema's properties; did you mean {near:?}?"));
    };
    let (types, needed): (&[&str], _) = match resolver {
        Resolver::Counter | Resolver::Sum => (&["number", "integer"], "a number"),
        Resolver::Union => (&["array"], "an array"),
        _ => return None,
    };
    let declared = rules.get("type")?;
    let allowed = declared.as_array().map_or(std::slice::from_ref(declared), Vec::as_slice);
    let fits = allowed.iter().filter_map(Value::as_str).any(|name| types.contains(&name));
    (!fits)
        .then(|| format!("{resolver} needs {needed}, but the schema's type is {declared}, so every value is refused"))
}

/// A list of distinct nodes, none of which is among `others`.
fn peers(context: &Context, list: Option<Item>, others: &[PeerRef]) -> Vec<PeerRef> {
    let Some(list) = list else { return Vec::new() };
    let items = list.list(values::PEERS.expected);
    let mut peers = Vec::new();
    if items.len() > MAX_MEMBERS {
        list.problem(format!("has {} nodes, expected at most {MAX_MEMBERS}", items.len()));
        return peers;
    }
    for item in &items {
        let Some(peer) = context.peer(item) else { continue };
        if others.iter().chain(&peers).any(|other| context.is_same(other, &peer)) {
            item.problem(format!("\"{peer}\" is already listed, expected each node once"));
        }
        peers.push(peer);
    }
    peers
}

const COLLECTION_NAME: Text<String> =
    Text { expected: "a name such as \"users\": up to 40 letters, digits, '-' and '_'", ..values::NAME };

const JSON_SCHEMA: Custom<Value> = Custom {
    expected: "a JSON Schema, such as { type: object }",
    parse: schema,
    schema: || json!({"type": ["object", "boolean", "string", "null"]}),
};

const RESOLVERS: Raw = Raw {
    expected: "a resolver for each property, such as { visits: counter }",
    schema: |_| nullable(json!({"additionalProperties": {"enum": Resolver::ALL.map(Resolver::as_str)}})),
};

const LITERAL_SUBJECT: Text<String> = Text {
    expected: "a NATS subject without wildcards, such as \"datasets.validate\"",
    parse: validator_subject,
    schema: values::SUBJECT.schema,
};

const DURATION: Text<Duration> =
    Text { expected: "a duration from 100ms to 1d, such as 30s", parse: duration, schema: values::string_or_integer };

fn schema(item: &Item, expected: &str) -> Option<Value> {
    let schema = match to_json(item) {
        Value::String(_) => {
            item.parse(expected, |text| serde_json::from_str(text).map_err(|error| format!("is not JSON ({error})")))?
        }
        inline => inline,
    };
    if let Err(error) = Schema::compile(&schema) {
        problem_at(item, &error.path, format!("is not a valid JSON Schema: {}", error.message));
        return None;
    }
    Some(schema)
}

fn validator_subject(text: &str) -> Result<String, &'static str> {
    if check_subject(text.as_bytes()).is_err() || text.split('.').any(|token| ["*", ">"].contains(&token)) {
        Err("is not a literal subject")
    } else if text.starts_with('$') || ["rhio.", "rhio-deltas."].iter().any(|prefix| text.starts_with(prefix)) {
        Err("belongs to rhio or to NATS")
    } else {
        Ok(text.to_owned())
    }
}

/// Reads a part of the configuration as JSON. Unquoted booleans and decimal numbers keep their type.
fn to_json(item: &Item) -> Value {
    match item.value() {
        Yaml::Null => Value::Null,
        Yaml::Text { text, plain: false } => text.as_str().into(),
        Yaml::Text { text, plain: true } => scalar(text),
        Yaml::List(_) => item.list("a list").iter().map(to_json).collect(),
        Yaml::Map(_) => item.entries("a section").iter().map(|(key, value)| (*key, to_json(value))).collect(),
    }
}

fn scalar(text: &str) -> Value {
    match text {
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => number(text).map_or_else(|| text.into(), Value::Number),
    }
}

/// Helm writes 1000000 as `1e+06`. Both must give the same schema, because members compare its digest.
fn number(text: &str) -> Option<Number> {
    let float = || match text.parse::<f64>().ok()? {
        whole if whole.fract() == 0.0 && whole.abs() <= MAX_EXACT => Some((whole as i64).into()),
        other => Number::from_f64(other),
    };
    text.parse::<i64>().map(Number::from).or_else(|_| text.parse::<u64>().map(Number::from)).ok().or_else(float)
}

/// Reports a problem at the deepest value that a JSON pointer leads to.
fn problem_at(item: &Item, pointer: &str, message: String) {
    let Some(rest) = pointer.strip_prefix('/') else { return item.problem(message) };
    let (token, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let token = token.replace("~1", "/").replace("~0", "~");
    let child = match item.value() {
        Yaml::List(_) => token.parse().ok().and_then(|index| item.list("a list").into_iter().nth(index)),
        Yaml::Map(_) => item.entries("a section").into_iter().find(|(key, _)| *key == token).map(|(_, value)| value),
        Yaml::Null | Yaml::Text { .. } => None,
    };
    match child {
        Some(child) => problem_at(&child, rest, message),
        None => item.problem(message),
    }
}
