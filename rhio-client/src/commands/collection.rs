//! The `collection` command: its arguments, and the subcommands that read and write entities.

use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use rhio_core::text::{visible, visible_json};
use serde::Serialize;
use serde_json::{Value, json};

use super::console::{Console, Failure, to_json};
use super::entity::{Address, Assignment, Conditions, Input, Key, assignment};
use super::erase::Erase;
use super::export::Export;
use super::import::Import;
use super::ls::{short_name, whole_seconds};
use crate::collections::{Client, CollectionInfo, Delta, DeltaOp, Listed, Listing, Properties, Query};

const WRITE_HELP: &str = "\
JSON is the properties themselves, or the API's body with \"properties\" (and \"add\" for patch), so
the output of `get` can be written back. An object with no fields but those, \"id\" and \"version\"
counts as such a body. In JSON, \"remove\" and \"merge\" are property names; use patch's options.

A transient failure is retried with the same idempotency key, so the write is applied once.

Examples:
  rhio collection create users --id ada '{\"name\": \"Ada\"}'
  rhio collection patch users ada --set city=London --add visits=1 --add tags=math
  rhio collection patch users ada --remove tags=math
  rhio collection put users ada --if-match VERSION < ada.json";

/// The options of `ls` that need a collection.
const ENTITY_OPTIONS: [&str; 8] = ["prefix", "author", "at", "limit", "cursor", "view", "lossless", "expand"];

/// The subcommands of `collection`.
#[derive(Clone, Debug, Subcommand)]
pub enum Collection {
    /// List this node's collections, or the entities of one with their properties
    #[command(visible_alias = "list")]
    Ls(Entities),
    /// Print the id of each entity
    Ids(Ids),
    /// Print an entity and its version as JSON
    Get(Get),
    /// Create an entity and print its id; fails if it exists
    #[command(after_help = WRITE_HELP)]
    Create(Create),
    /// Create or replace an entity; removes the properties that are not given
    #[command(after_help = WRITE_HELP)]
    Put(Put),
    /// Change some properties of an entity, or create it
    #[command(after_help = WRITE_HELP)]
    Patch(Patch),
    /// Delete an entity
    Delete(Delete),
    /// List or count the signed changes
    Deltas(Deltas),
    /// Erase an entity's values and history at every member
    Erase(Erase),
    /// Create or replace entities from JSON Lines
    Import(Import),
    /// Print the entities as JSON Lines
    Export(Export),
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
struct Filter {
    /// Use only the deltas of this member: a name or a public key
    #[arg(long, value_name = "NODE")]
    author: Option<String>,

    /// Use only the deltas up to this time, such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
struct Paging {
    /// Stop after this many, and print the cursor to continue from
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroUsize>,

    /// Continue a listing that --limit stopped
    #[arg(long, allow_hyphen_values = true)]
    cursor: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ViewName {
    Resolved,
    Lossless,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
struct View {
    /// One value per property, or every live value with its author and time [default: resolved]
    #[arg(long)]
    view: Option<ViewName>,

    /// Short for --view lossless
    #[arg(long, conflicts_with = "view")]
    lossless: bool,

    /// Replace each {"$ref": ID} by the entity that it names
    #[arg(long)]
    expand: bool,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Ids {
    /// The collection's name
    collection: String,

    #[command(flatten)]
    selection: Selection,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
struct Selection {
    /// List only the ids that start with this
    #[arg(long)]
    prefix: Option<String>,

    #[command(flatten)]
    filter: Filter,

    #[command(flatten)]
    paging: Paging,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(group = ArgGroup::new("entities").args(ENTITY_OPTIONS).multiple(true).requires("collection"))]
pub struct Entities {
    /// The collection whose entities to list
    collection: Option<String>,

    #[command(flatten)]
    selection: Selection,

    #[command(flatten)]
    view: View,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Get {
    #[command(flatten)]
    address: Address,

    #[command(flatten)]
    view: View,

    #[command(flatten)]
    filter: Filter,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Create {
    /// The collection's name
    collection: String,

    /// The entity's id [default: generated]
    #[arg(long)]
    id: Option<String>,

    #[command(flatten)]
    input: Input,

    #[command(flatten)]
    key: Key,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Put {
    #[command(flatten)]
    address: Address,

    #[command(flatten)]
    input: Input,

    #[command(flatten)]
    conditions: Conditions,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Patch {
    #[command(flatten)]
    put: Put,

    /// Add a number to a counter or sum property, or an element or a JSON array to a union property; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    add: Vec<Assignment>,

    /// Remove an element, or those of a JSON array, from a union property; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    remove: Vec<Assignment>,

    /// Merge objects into the current values (RFC 7396) instead of replacing them
    #[arg(long)]
    merge: bool,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Delete {
    #[command(flatten)]
    address: Address,

    #[command(flatten)]
    conditions: Conditions,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Deltas {
    /// The collection's name
    collection: String,

    /// Only the deltas of this entity
    id: Option<String>,

    /// Print only their number
    #[arg(long, conflicts_with_all = ["limit", "cursor"])]
    count: bool,

    #[command(flatten)]
    filter: Filter,

    #[command(flatten)]
    paging: Paging,
}

impl Filter {
    fn query(self) -> Query {
        Query { author: self.author, at: self.at, ..Query::new() }
    }
}

impl Paging {
    fn apply(self, query: Query) -> Query {
        Query { limit: self.limit.map(NonZeroUsize::get), cursor: self.cursor, ..query }
    }
}

impl Selection {
    fn query(self) -> Query {
        self.paging.apply(Query { prefix: self.prefix, ..self.filter.query() })
    }
}

impl View {
    fn is_lossless(&self) -> bool {
        self.lossless || self.view == Some(ViewName::Lossless)
    }
}

impl Collection {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        let mut console = Console::new(json);
        let outcome = self.execute(client, &mut console).await;
        console.finish(outcome)
    }

    async fn execute(self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        let open = |name: &str| client.collection::<Properties>(name);
        let text = match self {
            Self::Ls(Entities { collection: None, .. }) => {
                let collections = client.collections().await?;
                if console.json {
                    to_json(&json!({ "collections": collections }))
                } else if collections.is_empty() {
                    console.note("note", "no collections");
                    return Ok(());
                } else {
                    collections.iter().map(collection_line).collect::<Vec<_>>().join("\n")
                }
            }
            Self::Ids(Ids { collection: name, selection }) => {
                let query = selection.query();
                return list(console, "ids", open(&name).ids(query), |id| visible(id.as_bytes())).await;
            }
            Self::Ls(Entities { collection: Some(name), selection, view }) => {
                let query = Query { expand: view.expand, ..selection.query() };
                return match view.is_lossless() {
                    true => list(console, "entities", open(&name).list_lossless(query), entity_line).await,
                    false => list(console, "entities", open(&name).list(query), entity_line).await,
                };
            }
            Self::Get(Get { address: Address { collection, id }, view, filter }) => {
                let query = Query { expand: view.expand, ..filter.query() };
                match view.is_lossless() {
                    true => document(console, &open(&collection).get_lossless(&id, &query).await?),
                    false => document(console, &open(&collection).get_with(&id, &query).await?),
                }
            }
            Self::Create(Create { collection, id, input, key }) => {
                let (given, properties) = input.read_whole().await?;
                let id = id.or(given);
                let entity = key.apply(open(&collection).create(id.as_deref(), &properties)).await?;
                if id.is_none() && properties.contains_key("id") {
                    console
                        .note("note", "\"id\" was stored as a property and the id was generated; choose one with --id");
                }
                if console.json { to_json(&entity) } else { visible(entity.id.as_bytes()) }
            }
            Self::Put(Put { address: Address { collection, id }, input, conditions }) => {
                let (_, properties) = input.read_whole().await?;
                document(console, &conditions.apply(open(&collection).put(&id, &properties)).await?)
            }
            Self::Patch(Patch { put, add, remove, merge }) => {
                let Put { address: Address { collection, id }, input, conditions } = put;
                let mut patch = input.read(add, remove).await?.patch;
                patch.merge = merge;
                if patch.properties.get("remove").is_some_and(Value::is_object) {
                    let advice = "to remove elements, use --remove NAME=VALUE";
                    console.note("warning", format_args!("\"remove\" is stored as a property; {advice}"));
                }
                document(console, &conditions.apply(open(&collection).patch(&id, &patch)).await?)
            }
            Self::Delete(Delete { address: Address { collection, id }, conditions }) => {
                conditions.apply(open(&collection).delete(&id)).await?;
                if !console.json {
                    return Ok(());
                }
                to_json(&json!({ "id": id, "deleted": true }))
            }
            Self::Deltas(Deltas { collection, id, count, filter, paging }) => {
                let query = paging.apply(Query { entity: id, ..filter.query() });
                if !count {
                    return list(console, "deltas", open(&collection).deltas(query), delta_line).await;
                }
                let count = open(&collection).count_deltas(&query).await?;
                if console.json { to_json(&json!({ "count": count })) } else { count.to_string() }
            }
            Self::Erase(erase) => return erase.run(client, console).await,
            Self::Import(import) => return import.run(client, console).await,
            Self::Export(export) => return export.run(client, console).await,
        };
        console.line(&text);
        Ok(())
    }
}

/// Prints a line for each item, or one JSON document with the items in `field`.
async fn list<T: Serialize>(
    console: &mut Console,
    field: &str,
    mut listing: Listing<T>,
    line: fn(&T) -> String,
) -> Result<(), Failure> {
    let opening = format!("{{\"{field}\":[");
    let mut is_empty = true;
    loop {
        let text = match listing.next().await {
            Ok(Some(item)) if console.json => format!("{}{}", if is_empty { &opening } else { "," }, to_json(&item)),
            Ok(Some(item)) => line(&item) + "\n",
            Ok(None) => break,
            Err(error) => {
                // The output stays one document.
                if console.json && !is_empty {
                    console.line(&format!("],\"error\":{}}}", to_json(&error.to_string())));
                    console.json = false;
                }
                return Err(error.into());
            }
        };
        is_empty = false;
        if !console.write(text.as_bytes()) {
            return Ok(());
        }
    }
    match listing.cursor() {
        next if console.json => {
            console.line(&format!("{}],\"next\":{}}}", if is_empty { &opening } else { "" }, to_json(&next)));
        }
        Some(next) => console.note("note", format_args!("to list more, add --cursor {next}")),
        None if is_empty => console.note("note", format_args!("no {field}")),
        None => {}
    }
    Ok(())
}

/// JSON, indented unless `--json` is given.
fn document(console: &Console, value: &impl Serialize) -> String {
    if console.json {
        return to_json(value);
    }
    let indented = serde_json::to_string_pretty(value).unwrap_or_default();
    indented.split('\n').map(visible_json).collect::<Vec<_>>().join("\n")
}

fn collection_line(CollectionInfo { name, details, .. }: &CollectionInfo) -> String {
    let state = details.get("state").and_then(Value::as_str).unwrap_or_default();
    visible(format!("{name}  {state}").trim_end().as_bytes())
}

fn entity_line<T: Serialize>(Listed { id, properties, .. }: &Listed<T>) -> String {
    format!("{}  {}", visible(id.as_bytes()), to_json(properties))
}

fn delta_line(delta: &Delta) -> String {
    let Delta { entity, author, node, time, op, set, add, remove, remove_elements, .. } = delta;
    let key = author.to_string();
    let head = format!("{}  {}  {entity}", whole_seconds(time), short_name(node.as_deref().unwrap_or(&key), author));
    let mut parts = vec![visible(head.as_bytes())];
    match op {
        DeltaOp::Delete => parts.push("delete".to_owned()),
        DeltaOp::Noop => parts.push("no change".to_owned()),
        DeltaOp::Erase => parts.push("erase".to_owned()),
        DeltaOp::Purge => parts.push("purge erased deltas".to_owned()),
        DeltaOp::Confirm => parts.push("confirm erasure".to_owned()),
        _ => {
            parts.extend((!set.is_empty()).then(|| format!("set {}", to_json(set))));
            parts.extend((!add.is_empty()).then(|| format!("add {}", to_json(add))));
            parts.extend((!remove.is_empty()).then(|| format!("remove {}", to_json(remove))));
            parts
                .extend((!remove_elements.is_empty()).then(|| format!("remove elements {}", to_json(remove_elements))));
        }
    }
    parts.join("  ")
}
