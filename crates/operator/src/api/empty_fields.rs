//! Finds the fields of a spec that are written without a value.

use std::collections::BTreeSet;

use serde_json::Value;

/// The manifest of the last `kubectl apply`. That command deletes a null field, so only this still shows it.
pub(super) const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Their paths, such as `allow` or `buckets[].extraConfig.require`.
pub(super) fn find(spec: &Value, last_applied: Option<&str>) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    collect(spec, spec, "", &mut paths);
    let manifest: Option<Value> = last_applied.and_then(|text| serde_json::from_str(text).ok());
    if let Some(written) = manifest.as_ref().and_then(|manifest| manifest.get("spec")) {
        collect(written, spec, "", &mut paths);
    }
    paths
}

/// Skips a field that has been given a value since. `false` is none, because the API server defaults a flag to it.
fn collect(written: &Value, stored: &Value, path: &str, paths: &mut BTreeSet<String>) {
    match (written, stored) {
        (Value::Null, Value::Null | Value::Bool(false)) => drop(paths.insert(path.trim_start_matches('.').to_owned())),
        (Value::Object(fields), Value::Object(stored)) => {
            for (name, field) in fields {
                collect(field, stored.get(name).unwrap_or(&Value::Null), &format!("{path}.{name}"), paths);
            }
        }
        (Value::Array(items), Value::Array(stored)) => {
            for (item, stored) in items.iter().zip(stored) {
                collect(item, stored, &format!("{path}[]"), paths);
            }
        }
        _ => {}
    }
}
