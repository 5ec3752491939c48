//! Reads the JSON of several runs.

use serde_json::Value;

/// The rows of the array at `pointer` in all runs. A later run replaces the rows that agree with its own in the `keys`.
pub fn merged<'a>(runs: &'a [Value], pointer: &str, keys: &[&str]) -> Vec<&'a Value> {
    let mut all: Vec<&Value> = Vec::new();
    for rows in runs.iter().filter_map(|run| run.pointer(pointer)?.as_array()) {
        all.retain(|old| !rows.iter().any(|new| keys.iter().all(|key| old[key] == new[key])));
        all.extend(rows);
    }
    all
}

/// NaN if it is missing.
pub fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Each item once, in the order of first appearance.
pub fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut all = Vec::new();
    for item in items {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    all
}
