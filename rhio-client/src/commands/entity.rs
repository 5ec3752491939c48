//! The arguments of a write to an entity: its address, the conditions that guard the write, and the properties, which
//! come from the command line or from standard input.

use std::io::IsTerminal;

use clap::Args;
use rhio_core::json::check_integers;
use rhio_core::text::visible;
use serde_json::Value;
use tokio::io::AsyncReadExt;

use super::console::Failure;
use crate::collections::{Patch, Properties, Write};

/// Above the node's limit, since white space does not count there.
const MAX_INPUT_LEN: u64 = 1024 * 1024;

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Address {
    /// The collection's name
    pub collection: String,

    /// The entity's id
    pub id: String,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Key {
    /// Apply the write once, however often the command is repeated with this key [default: random]
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Conditions {
    /// Fail unless the entity has this version at this node
    #[arg(long, value_name = "VERSION", allow_hyphen_values = true)]
    if_match: Option<String>,

    #[command(flatten)]
    key: Key,
}

impl Key {
    pub fn apply<T>(self, write: Write<T>) -> Write<T> {
        self.idempotency_key.into_iter().fold(write, Write::idempotency_key)
    }
}

impl Conditions {
    pub fn apply<T>(self, write: Write<T>) -> Write<T> {
        self.if_match.into_iter().fold(self.key.apply(write), |write, version| write.if_match(&version.as_str().into()))
    }
}

pub type Assignment = (String, Value);

// The arguments that `create`, `put` and `patch` share.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Input {
    /// The properties as a JSON object; - reads standard input, as does a command without any changes
    #[arg(value_name = "JSON")]
    document: Option<String>,

    /// Set a property; VALUE is JSON, or else a string; null removes the property; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    set: Vec<Assignment>,
}

pub struct Changes {
    /// The id in the document.
    pub id: Option<String>,
    pub patch: Patch,
}

impl Input {
    /// The document, with `--set`, `add` and `remove` applied to it.
    pub async fn read(self, add: Vec<Assignment>, remove: Vec<Assignment>) -> Result<Changes, Failure> {
        let document = match self.document {
            Some(text) if text == "-" => standard_input().await?,
            Some(text) => text,
            None if !self.set.is_empty() || !add.is_empty() || !remove.is_empty() => "{}".to_owned(),
            None if std::io::stdin().is_terminal() => String::new(),
            None => standard_input().await?,
        };
        let mut changes = parse(&document)?;
        changes.patch.properties.extend(self.set);
        for (name, value) in add {
            let value = if value.is_number() || value.is_array() { value } else { Value::Array(vec![value]) };
            match (changes.patch.add.get_mut(&name), value) {
                (None, value) => drop(changes.patch.add.insert(name, value)),
                (Some(Value::Array(elements)), Value::Array(more)) => elements.extend(more),
                _ => {
                    let advice = format!("for the elements of a union, write an array, as in '{name}=[1, 2]'");
                    return Err(Failure::usage(&format!("a number can be added to '{name}' only alone; {advice}")));
                }
            }
        }
        for (name, value) in remove {
            let more = if let Value::Array(elements) = value { elements } else { vec![value] };
            if let Value::Array(elements) = changes.patch.remove_elements.entry(name).or_insert(Value::Array(vec![])) {
                elements.extend(more);
            }
        }
        Ok(changes)
    }

    /// Like [`Self::read`], for `create` and `put`, which cannot add.
    pub async fn read_whole(self) -> Result<(Option<String>, Properties), Failure> {
        let removals: Vec<_> =
            self.set.iter().filter(|(_, value)| value.is_null()).map(|(name, _)| name.clone()).collect();
        let Changes { id, mut patch } = self.read(Vec::new(), Vec::new()).await?;
        // Such a write stores null as a value.
        patch.properties.retain(|name, value| !(value.is_null() && removals.contains(name)));
        if patch.add.is_empty() { Ok((id, patch.properties)) } else { Err(Failure::usage("only patch takes \"add\"")) }
    }
}

pub fn assignment(text: &str) -> Result<Assignment, String> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    match serde_json::from_str(value) {
        Ok(parsed) => check_exact(&format!("{{{}:{value}}}", Value::from(name))).map(|()| (name.to_owned(), parsed)),
        Err(_) if value.starts_with(['{', '[', '"']) => {
            Err("the value starts like JSON but is not; quote it as a JSON string".into())
        }
        Err(_) => Ok((name.to_owned(), value.into())),
    }
}

/// The node gets the parsed value, so it cannot detect that an integer was rounded.
fn check_exact(json: &str) -> Result<(), String> {
    check_integers(json.as_bytes()).map_err(|error| visible(error.to_string().as_bytes()))
}

async fn standard_input() -> Result<String, Failure> {
    let mut text = String::new();
    let read = tokio::io::stdin().take(MAX_INPUT_LEN + 1).read_to_string(&mut text).await;
    match read.map_err(|error| Failure::new(format_args!("failed to read standard input: {error}")))? {
        len if len as u64 > MAX_INPUT_LEN => {
            Err(Failure::new(format_args!("standard input exceeds {MAX_INPUT_LEN} bytes")))
        }
        _ => Ok(text),
    }
}

/// Reads bare properties, or the API's body, which is also what `get` prints.
fn parse(document: &str) -> Result<Changes, Failure> {
    if document.trim().is_empty() {
        return Err(Failure::usage("no properties; give a JSON object or --set NAME=VALUE"));
    }
    let object = serde_json::from_str(document);
    let mut object: Properties = object.map_err(|error| Failure::usage(&format!("expected a JSON object: {error}")))?;
    check_exact(document).map_err(|message| Failure::usage(&message))?;
    let is_of_body = |(name, value): (&String, &Value)| match name.as_str() {
        "properties" | "add" => value.is_object(),
        "id" | "version" => value.is_string(),
        _ => false,
    };
    let mut patch = Patch::new();
    if !(object.iter().all(is_of_body) && object.values().any(Value::is_object)) {
        patch.properties = object;
        return Ok(Changes { id: None, patch });
    }
    let mut take = |name| if let Some(Value::Object(map)) = object.remove(name) { map } else { Properties::new() };
    (patch.properties, patch.add) = (take("properties"), take("add"));
    Ok(Changes { id: object.get("id").and_then(Value::as_str).map(str::to_owned), patch })
}
