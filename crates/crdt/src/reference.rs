//! References between entities: `{"$ref": "ID"}` and `{"$ref": "COLLECTION/ID"}`.

use serde_json::{Value, json};

use crate::Properties;
use crate::ids::check_id;

/// The entity that a value refers to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    /// `None` for the collection of the entity that holds the reference.
    pub collection: Option<String>,
    pub id: String,
}

impl Reference {
    /// The reference, if the value is an object whose only member is a well-formed `$ref`.
    pub fn parse(value: &Value) -> Option<Self> {
        Self::of_target(value.as_object().filter(|members| members.len() == 1)?.get("$ref")?.as_str()?)
    }

    fn of_target(target: &str) -> Option<Self> {
        let (collection, id) = target.split_once('/').map_or((None, target), |(name, id)| (Some(name), id));
        let is_valid = collection != Some("") && check_id(id).is_ok();
        is_valid.then(|| Self { collection: collection.map(str::to_owned), id: id.to_owned() })
    }

    /// The reference together with the entity that it names.
    pub fn expanded(&self, properties: Properties) -> Value {
        let target = self.collection.as_ref().map_or_else(|| self.id.clone(), |name| format!("{name}/{}", self.id));
        json!({ "$ref": target, "id": self.id, "properties": properties })
    }
}

/// Turns each [expanded](Reference::expanded) reference into the plain one.
pub(crate) fn collapse(value: &mut Value) {
    match value {
        Value::Object(members) if is_expanded(members) => members.retain(|name, _| name == "$ref"),
        Value::Object(members) => members.values_mut().for_each(collapse),
        Value::Array(items) => items.iter_mut().for_each(collapse),
        _ => {}
    }
}

fn is_expanded(members: &Properties) -> bool {
    let text = |name| members.get(name).and_then(Value::as_str);
    members.len() == 3
        && members.get("properties").is_some_and(Value::is_object)
        && text("$ref").and_then(Reference::of_target).is_some_and(|reference| text("id") == Some(&reference.id))
}

/// The references in the properties, at any depth, in order and with repeats.
pub fn references(properties: &Properties) -> Vec<Reference> {
    fn collect(value: &Value, found: &mut Vec<Reference>) {
        match (Reference::parse(value), value) {
            (Some(reference), _) => found.push(reference),
            (None, Value::Array(items)) => items.iter().for_each(|item| collect(item, found)),
            (None, Value::Object(members)) => members.values().for_each(|member| collect(member, found)),
            _ => {}
        }
    }
    let mut found = Vec::new();
    properties.values().for_each(|value| collect(value, &mut found));
    found
}

/// Replaces each reference for which `lookup` has a value. Replacements are not searched.
pub fn replace_references(properties: &mut Properties, mut lookup: impl FnMut(&Reference) -> Option<Value>) {
    fn replace(value: &mut Value, lookup: &mut dyn FnMut(&Reference) -> Option<Value>) {
        match (Reference::parse(value), value) {
            (Some(reference), value) => {
                if let Some(entity) = lookup(&reference) {
                    *value = entity;
                }
            }
            (None, Value::Array(items)) => items.iter_mut().for_each(|item| replace(item, lookup)),
            (None, Value::Object(members)) => members.values_mut().for_each(|member| replace(member, lookup)),
            _ => {}
        }
    }
    properties.values_mut().for_each(|value| replace(value, &mut lookup));
}
