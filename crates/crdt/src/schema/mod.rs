//! JSON Schema checks of whole entities and of single deltas.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use jsonschema::Uri;
use jsonschema::error::ValidationErrorKind as Kind;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rhio_core::id::Digest;
use serde_json::{Value, json};

use crate::Properties;
use crate::error::{Invalid, pointer_to};
use crate::value::canonical;

mod cycles;
mod multiple_of;
mod units;
mod validator;

use validator::{Filter, Validator};

/// The URI under which the rules for deltas refer to the configured schema, unless it needs its own.
const ORIGINAL: &str = "json-schema:///rhio-entity";
const FRAGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// A compiled schema for an entity's properties. Clones share it.
#[derive(Clone)]
pub struct Schema {
    entity: Validator,
    /// Only the rules that hold for a property whatever the other properties are.
    part: Validator,
    source: Arc<Value>,
    digest: Digest,
}

impl Schema {
    /// Compiles a schema. Patterns run in linear time, checks in polynomial time, and nothing
    /// is read from files or the network.
    ///
    /// # Errors
    /// When it is no valid schema, refers to another document, has a pattern with look-around or backreferences, or
    /// has references whose cost cannot be bounded.
    pub fn compile(source: &Value) -> Result<Self, Invalid> {
        let entity = Validator::compile(source, &[])?;
        let rules_at = |uri: &str, source: Value| Validator::compile(&property_rules(uri, &source), &[(uri, &source)]);
        let part = rules_at(ORIGINAL, source.clone())
            .or_else(|error| at_own_uri(source).map_or(Err(error), |(uri, source)| rules_at(&uri, source)))?;
        let digest = Digest::from_bytes(blake3::derive_key("rhio collection schema v1", canonical(source).as_bytes()));
        Ok(Self { entity, part, source: Arc::new(source.clone()), digest })
    }

    /// The schema as it was written.
    pub fn source(&self) -> &Value {
        &self.source
    }

    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    pub(crate) fn check_entity(&self, properties: Properties) -> Result<(), Invalid> {
        self.entity.check(&Value::Object(properties), |_, _| true).map_err(|invalid| below("/properties", invalid))
    }

    /// Checks a delta's sets against the rules that hold whatever the other properties are.
    pub(crate) fn check_sets(&self, sets: &Properties) -> Result<(), Invalid> {
        self.check_part("/properties", sets, |_, _| true)
    }

    /// Checks a delta's adds: the names, the types and the elements. Bounds apply only to the resulting value.
    pub(crate) fn check_adds(&self, adds: &Properties) -> Result<(), Invalid> {
        self.check_part("/add", adds, |path, kind| {
            let is_whole_value = path.matches('/').count() == 1;
            !is_whole_value || matches!(kind, Kind::Type { .. } | Kind::FalseSchema)
        })
    }

    fn check_part(&self, parent: &str, part: &Properties, counts: Filter) -> Result<(), Invalid> {
        if part.is_empty() {
            return Ok(());
        }
        self.part.check(&Value::Object(part.clone()), counts).map_err(|invalid| below(parent, invalid))
    }
}

/// The schema's own URI, which its nested ids are relative to, and the schema with that URI as its id.
fn at_own_uri(source: &Value) -> Option<(String, Value)> {
    let (keyword, id) =
        ["$id", "id"].into_iter().find_map(|keyword| Some((keyword, source.get(keyword)?.as_str()?)))?;
    let id = id.trim_end_matches('#');
    let is_absolute = Uri::parse(id).is_ok();
    let uri = if is_absolute { id.to_owned() } else { format!("json-schema:///{}", id.trim_start_matches('/')) };
    let mut source = source.clone();
    *source.get_mut(keyword)? = uri.as_str().into();
    Some((uri, source))
}

/// A schema that refers to the unconditional rules for single properties in `source`, whose URI is `uri`.
///
/// Sites change different properties concurrently, so `required`, `if` and the like cannot be decided from one delta.
fn property_rules(uri: &str, source: &Value) -> Value {
    let mut rules = vec![Value::Bool(true)];
    let mut visited = BTreeSet::new();
    let mut pending = vec![String::new()];
    while let Some(pointer) = pending.pop() {
        let Some(Value::Object(schema)) = source.pointer(&pointer) else { continue };
        if !visited.insert(pointer.clone()) {
            continue;
        }
        let link = |path: &str, target: &Value| {
            let fragment = utf8_percent_encode(&format!("{pointer}/{path}"), FRAGMENT).to_string();
            if target.is_boolean() { target.clone() } else { json!({ "$ref": format!("{uri}#{fragment}") }) }
        };
        let rule = schema.iter().filter_map(|(keyword, value)| {
            let linked = match (keyword.as_str(), value) {
                ("properties" | "patternProperties", Value::Object(members)) => members
                    .iter()
                    .map(|(name, member)| (name.clone(), link(&pointer_to(keyword, name), member)))
                    .collect(),
                ("additionalProperties" | "propertyNames", _) => link(keyword, value),
                _ => return None,
            };
            Some((keyword.clone(), linked))
        });
        rules.push(rule.collect());
        let branches = schema.get("allOf").and_then(Value::as_array).map_or(0, Vec::len);
        pending.extend((0..branches).map(|index| format!("{pointer}/allOf/{index}")));
        let target = schema.get("$ref").and_then(Value::as_str).and_then(|target| target.strip_prefix('#'));
        pending.extend(target.map(|target| percent_decode_str(target).decode_utf8_lossy().into_owned()));
    }
    json!({ "allOf": rules })
}

fn below(parent: &str, invalid: Invalid) -> Invalid {
    Invalid { path: format!("{parent}{}", invalid.path), ..invalid }
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Schema {}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Schema({})", self.source)
    }
}
