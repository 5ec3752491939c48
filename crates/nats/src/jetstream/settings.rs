//! Reads a stream's configuration as JSON, so that settings which rhio does not know are compared too. No IO.

use std::collections::BTreeMap;

use rhio_core::readiness::settings::{Setting, StreamSettings, is_word};
use rhio_core::subject::Filter;
use serde_json::{Map, Value};

/// `subjects` is compared apart. The replicas and their placement depend on the site's cluster.
const IGNORED: [&str; 4] = ["name", "subjects", "num_replicas", "placement"];
/// The policies, with the default of each. Other text is the user's.
const POLICIES: [(&str, &str); 5] = [
    ("retention", "limits"),
    ("storage", "file"),
    ("discard", "old"),
    ("compression", "none"),
    ("persist_mode", "default"),
];
/// The server keeps its version and API level in metadata keys with this prefix.
const SERVER_METADATA: &str = "_nats.";

pub fn settings(config: &Map<String, Value>) -> StreamSettings {
    let mut values = BTreeMap::new();
    for (name, value) in config.iter().filter(|(name, _)| !IGNORED.contains(&name.as_str())) {
        let value = if name == "metadata" { application_metadata(value) } else { value.clone() };
        let default = POLICIES.iter().find(|(policy, _)| policy == name).map(|(_, default)| *default);
        let setting = match value {
            _ if is_unset(&value) => continue,
            Value::String(policy) if default == Some(policy.as_str()) => continue,
            Value::String(policy) if default.is_some() && is_word(&policy) => Setting::Word(policy),
            Value::Bool(flag) => Setting::Word(flag.to_string()),
            other => other.as_i64().map_or_else(|| Setting::Digest(digest(&other)), Setting::Number),
        };
        values.insert(name.clone(), setting);
    }
    StreamSettings::new(values)
}

pub fn application_metadata(metadata: &Value) -> Value {
    let entries = metadata.as_object().into_iter().flatten().filter(|(key, _)| !key.starts_with(SERVER_METADATA));
    Value::Object(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
}

/// Server versions differ in whether they leave these out, and write no limit as 0 or -1.
pub fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => matches!(number.as_i64(), Some(0 | -1)),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}

/// It does not depend on the order of fields, or on those that are unset.
fn digest(value: &Value) -> u64 {
    let text = match value {
        Value::Array(items) => items.iter().map(digest).collect::<Value>().to_string(),
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !is_unset(value));
            let sorted: BTreeMap<&String, u64> = set.map(|(name, value)| (name, digest(value))).collect();
            serde_json::to_string(&sorted).unwrap_or_default()
        }
        scalar => scalar.to_string(),
    };
    u64::from_be_bytes(blake3::hash(text.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default())
}

/// A filter that covers the subjects to which a stream republishes.
pub fn republished(config: &Map<String, Value>) -> Option<Filter> {
    let destination = config.get("republish")?.get("dest").and_then(Value::as_str).unwrap_or(">");
    // A mapping function can yield any number of tokens.
    let is_mapping =
        |token: &str| token.contains("{{") || token.strip_prefix('$').is_some_and(|it| it.parse::<u32>().is_ok());
    let mut tokens: Vec<&str> = destination.split('.').collect();
    if let Some(first) = tokens.iter().position(|token| is_mapping(token)) {
        tokens.splice(first.., [">"]);
    }
    Some(Filter::parse(&tokens.join(".")).unwrap_or_else(|_| Filter::all()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn server_versions_and_sites_do_not_differ() {
        let of = |config: Value| settings(config.as_object().unwrap());
        let newer = json!({
            "name": "S", "num_replicas": 3, "max_msgs": -1, "compression": "none", "consumer_limits": {},
            "metadata": {"_nats.ver": "2.15.1", "owner": "billing"}, "republish": {"src": ">", "dest": "x.>", "headers_only": false},
        });
        let older = json!({"max_msgs": 0, "metadata": {"owner": "billing"}, "republish": {"dest": "x.>", "src": ">"}});
        assert_eq!(of(newer), of(older));
        assert_ne!(of(json!({"later": {"depth": 1}})), of(json!({"later": {"depth": 2}})));
        assert!(of(json!({"description": "a\nb", "storage": "memory"})).is_valid());
    }

    #[test]
    fn a_mapping_function_may_republish_to_any_subject_below_it() {
        let to =
            |dest: &str| republished(json!({"republish": {"dest": dest}}).as_object().unwrap()).unwrap().to_string();
        assert_eq!(["a.>", "a.{{split(1,-)}}.b", "$KV.$1.b", "a.b"].map(to), ["a.>", "a.>", "$KV.>", "a.b"]);
    }
}
