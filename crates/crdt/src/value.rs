//! Order, equality, size, depth and merging of JSON values. Numbers compare by value, so `1` equals `1.0`.

use std::cmp::Ordering;

use serde::Serialize;
use serde_json::{Number, Value};

use crate::Properties;
use crate::error::Invalid;
use crate::limits::MAX_DEPTH;

/// Orders the types: numbers, strings, booleans, arrays, objects, null.
pub(crate) fn type_rank(value: &Value) -> u8 {
    match value {
        Value::Number(_) => 0,
        Value::String(_) => 1,
        Value::Bool(_) => 2,
        Value::Array(_) => 3,
        Value::Object(_) => 4,
        Value::Null => 5,
    }
}

/// A total order.
pub(crate) fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => compare_numbers(a, b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Array(a), Value::Array(b)) => {
            a.iter().zip(b).map(|(a, b)| compare(a, b)).find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
        }
        (Value::Object(a), Value::Object(b)) => {
            let mut members = a.iter().zip(b).map(|(a, b)| a.0.cmp(b.0).then_with(|| compare(a.1, b.1)));
            members.find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
        }
        _ => type_rank(a).cmp(&type_rank(b)),
    }
}

pub(crate) fn equal(a: &Value, b: &Value) -> bool {
    compare(a, b).is_eq()
}

fn compare_numbers(a: &Number, b: &Number) -> Ordering {
    // Integers beyond 2^53 share a float, so their exact values break the tie.
    let by_float = a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal);
    by_float.then_with(|| whole(a).cmp(&whole(b)))
}

/// The number, if it has no fraction and is not far beyond 64 bits.
fn whole(number: &Number) -> Option<i128> {
    number.as_i128().or_else(|| number.as_f64().filter(|f| f.fract() == 0.0 && f.abs() < 1e30).map(|f| f as i128))
}

/// JSON text that is identical for equal values.
pub(crate) fn canonical(value: &Value) -> String {
    fn normalize(value: &Value) -> Value {
        match value {
            Value::Number(n) => Value::Number(whole(n).and_then(Number::from_i128).unwrap_or_else(|| n.clone())),
            Value::Array(items) => items.iter().map(normalize).collect(),
            Value::Object(members) => members.iter().map(|(name, member)| (name.clone(), normalize(member))).collect(),
            other => other.clone(),
        }
    }
    text(&normalize(value))
}

/// Compact JSON text.
pub(crate) fn text(value: &Value) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// The length of the compact JSON text.
pub fn size(value: &impl Serialize) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).map_or(usize::MAX, |()| counter.0)
}

/// Refuses values that would not read back: nested too deeply, or with a reserved name. `parent` points to them.
pub(crate) fn check_values(parent: &str, properties: &Properties) -> Result<(), Invalid> {
    properties.iter().try_for_each(|(name, value)| {
        check_member(name, value, MAX_DEPTH).map_err(|message| Invalid::at(parent, name, message))
    })
}

/// The same for the elements of one property.
pub(crate) fn check_elements(parent: &str, name: &str, elements: &[Value]) -> Result<(), Invalid> {
    let checked = elements.iter().try_for_each(|element| check_member(name, element, MAX_DEPTH));
    checked.map_err(|message| Invalid::at(parent, name, message))
}

fn check_member(name: &str, value: &Value, levels: usize) -> Result<(), String> {
    // serde_json reads an object that starts with such a member as something else.
    if name.starts_with("$serde_json::private::") {
        return Err("has a reserved name".into());
    }
    match value {
        Value::Array(_) | Value::Object(_) if levels == 0 => Err(format!("is nested deeper than {MAX_DEPTH} levels")),
        Value::Array(items) => items.iter().try_for_each(|item| check_member("", item, levels - 1)),
        Value::Object(members) => members.iter().try_for_each(|(name, item)| check_member(name, item, levels - 1)),
        _ => Ok(()),
    }
}

/// Applies a JSON Merge Patch (RFC 7396). A missing target is null.
pub(crate) fn merge(target: Value, patch: &Value) -> Value {
    let Value::Object(changes) = patch else { return patch.clone() };
    let mut members = if let Value::Object(members) = target { members } else { Default::default() };
    for (name, change) in changes {
        let current = members.remove(name).unwrap_or_default();
        if !change.is_null() {
            members.insert(name.clone(), merge(current, change));
        }
    }
    Value::Object(members)
}
