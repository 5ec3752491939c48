//! The sections `collections` and `validation`.

use std::collections::BTreeMap;
use std::time::Duration;

use rhio_core::settings::router::{PeerRef, check_name};
use rhio_core::subject::check_subject;
use rhio_crdt::{Resolver, Schema};
use serde_json::Value;

use super::entries::{Context, PEERS};
use super::reader::{At, Item, Located, Table, nearest};
use super::units::duration;
use super::values::choice;
use super::{checks, json};

const NAME: &str = "a name such as \"users\": up to 40 letters, digits, '-' and '_'";
const SCHEMA: &str = "a JSON Schema, such as { type: object }";
const SUBJECT: &str = "a NATS subject without wildcards, such as \"datasets.validate\"";
/// Most members of a collection besides this node, and most former ones.
const MAX_MEMBERS: usize = 64;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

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

pub(super) fn collections(context: &Context, item: &Item) -> Vec<Collection> {
    let entries = item.list("a list of collections");
    let entries: Located<_> = entries.iter().filter_map(|item| collection(context, item)).collect();
    // JetStream keeps a stream in a folder of its name, and some file systems ignore case.
    let names: Vec<_> = entries.iter().map(|(_, entry)| Some(entry.name.to_ascii_lowercase())).collect();
    checks::entry_names(item.notes(), entries.iter().map(|(at, _)| at).zip(&names));
    entries.into_iter().map(|(_, entry)| entry).collect()
}

fn collection(context: &Context, item: &Item) -> Option<(At, Collection)> {
    let table = item.table("a collection with name and members")?;
    let name = table.require("name", NAME);
    let name = name.and_then(|item| item.parse(NAME, |text| check_name(text).map(|()| text.to_owned())));
    let members = peers(context, table.get("members"), &[]);
    let former_members = peers(context, table.get("former_members"), &members);
    let schema = table.get("schema").and_then(|item| schema(&item));
    let resolve =
        table.get("resolve").map(|item| item.entries("a resolver for each property, such as { visits: sum }"));
    let choices = Resolver::ALL.map(|resolver| (resolver.as_str(), resolver));
    let resolver = |(property, item): &(&str, Item)| {
        let resolver = choice(item, &choices)?;
        if let Some(mismatch) = schema.as_ref().and_then(|schema| mismatch(schema, property, resolver)) {
            item.warning(&mismatch);
        }
        Some(((*property).to_owned(), resolver))
    };
    let resolvers = resolve.iter().flatten().filter_map(resolver).collect();
    table.done();
    Some((item.at().clone(), Collection { name: name?, members, former_members, schema, resolvers }))
}

/// Why a resolver seems not to fit the schema's `properties`.
fn mismatch(schema: &Value, property: &str, resolver: Resolver) -> Option<String> {
    let properties = schema.get("properties")?.as_object()?;
    let Some(rules) = properties.get(property) else {
        let near = nearest(property, &properties.keys().map(String::as_str).collect::<Vec<_>>())?;
        return Some(format!("is not among the schema's properties; did you mean {near:?}?"));
    };
    let (types, needed): (&[&str], _) = match resolver {
        Resolver::Sum => (&["number", "integer"], "a number"),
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
    let (items, mut peers) = (list.list(PEERS), Vec::new());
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

fn schema(item: &Item) -> Option<Value> {
    let schema = match json::read(item) {
        Value::String(_) => {
            item.parse(SCHEMA, |text| serde_json::from_str(text).map_err(|error| format!("is not JSON ({error})")))?
        }
        inline => inline,
    };
    if let Err(error) = Schema::compile(&schema) {
        json::problem_at(item, &error.path, format!("is not a valid JSON Schema: {}", error.message));
        return None;
    }
    Some(schema)
}

pub(super) fn validation(context: &Context, table: Table) -> Validation {
    let voters = peers(context, table.get("voters"), &[]);
    let subject = table.get("subject").and_then(|item| item.parse(SUBJECT, validator_subject));
    let timeout =
        table.get("timeout").and_then(|item| item.parse("a duration from 100ms to 1d, such as 30s", duration));
    table.done();
    Validation { voters, subject, timeout: timeout.unwrap_or(DEFAULT_TIMEOUT) }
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
