//! Builds and prints a JSON Schema of the declared keys.

use rhio_config::{KeyInfo, keys};
use serde_json::{Map, Value, json};

const MAX_WIDTH: usize = 160;

/// The schema of the section or list entry at `path`. `adjust` edits the schema of each key.
pub fn object(path: &str, adjust: fn(&KeyInfo, &mut Value)) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for key in keys().filter(|key| key.parent() == path) {
        let mut schema = key.syntax.schema(object(key.path, adjust));
        if !key.description.is_empty() {
            schema["description"] = without_links(description(key)).into();
        }
        adjust(key, &mut schema);
        properties.insert(key.name().to_owned(), schema);
        if key.is_required {
            required.push(key.name());
        }
    }
    let mut schema = json!({"type": "object", "additionalProperties": false, "properties": properties});
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

/// Undoes `nullable` for a section.
pub fn refuse_null(schema: &mut Value) {
    if schema.get("type") == Some(&json!(["object", "null"])) {
        schema["type"] = "object".into();
    }
}

/// An editor shows one description at a time, so it cannot refer to a neighbour.
fn description(key: &KeyInfo) -> &'static str {
    if key.description != "As for subjects." {
        return key.description;
    }
    let path = key.path.replace("s3_buckets", "nats_subjects").replace("streams", "nats_subjects");
    keys().find(|other| other.path == path).unwrap().description
}

/// Replaces each link with its text, because the targets are relative to the reference page.
pub fn without_links(markdown: &str) -> String {
    let Some((before, target)) = markdown.split_once("](") else { return markdown.to_owned() };
    let (before, text) = before.rsplit_once('[').unwrap();
    let (_, after) = target.split_once(')').unwrap();
    format!("{before}{text}{}", without_links(after))
}

/// Prints JSON with short values on one line. The order does not depend on serde_json's `preserve_order` feature.
pub fn print(value: &Value, indent: usize) -> String {
    let (open, parts, close): (_, Vec<_>, _) = match value {
        Value::Array(items) => ('[', items.iter().map(|item| print(item, indent + 2)).collect(), ']'),
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_by_key(|(name, _)| (rank(name), *name));
            let member = |(name, value)| format!("\"{name}\": {}", print(value, indent + 2));
            ('{', members.into_iter().map(member).collect(), '}')
        }
        scalar => return scalar.to_string(),
    };
    let line = parts.join(", ");
    if indent + line.len() <= MAX_WIDTH {
        return format!("{open}{line}{close}");
    }
    let margin = " ".repeat(indent);
    format!("{open}\n{margin}  {}\n{margin}{close}", parts.join(&format!(",\n{margin}  ")))
}

fn rank(keyword: &str) -> usize {
    let first = ["$schema", "$comment", "title", "description", "type", "required", "minimum", "if", "then", "else"];
    first.iter().position(|name| *name == keyword).unwrap_or(first.len())
}
