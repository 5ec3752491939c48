//! Reads a part of the configuration as JSON. Unquoted booleans and decimal numbers keep their type.

use serde_json::{Number, Value as Json};

use super::reader::Item;
use super::tree::Value;

/// The largest integer up to which a float is exact.
const MAX_EXACT: f64 = (1u64 << 53) as f64;

pub(super) fn read(item: &Item) -> Json {
    match item.value() {
        Value::Null => Json::Null,
        Value::Text { text, plain: false } => text.as_str().into(),
        Value::Text { text, plain: true } => scalar(text),
        Value::List(_) => item.list("a list").iter().map(read).collect(),
        Value::Map(_) => item.entries("a section").iter().map(|(key, value)| (*key, read(value))).collect(),
    }
}

fn scalar(text: &str) -> Json {
    match text {
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => number(text).map_or_else(|| text.into(), Json::Number),
    }
}

/// Helm writes 1000000 as `1e+06`. Both must give the same schema, because members compare its digest.
fn number(text: &str) -> Option<Number> {
    let float = || match text.parse::<f64>().ok()? {
        whole if whole.fract() == 0.0 && whole.abs() <= MAX_EXACT => Some((whole as i64).into()),
        other => Number::from_f64(other),
    };
    text.parse::<i64>().map(Number::from).or_else(|_| text.parse::<u64>().map(Number::from)).ok().or_else(float)
}

/// Reports a problem at the deepest value that a JSON pointer leads to.
pub(super) fn problem_at(item: &Item, pointer: &str, message: String) {
    let Some(rest) = pointer.strip_prefix('/') else { return item.problem(message) };
    let (token, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let token = token.replace("~1", "/").replace("~0", "~");
    let child = match item.value() {
        Value::List(_) => token.parse().ok().and_then(|index| item.list("a list").into_iter().nth(index)),
        Value::Map(_) => item.entries("a section").into_iter().find(|(key, _)| *key == token).map(|(_, value)| value),
        Value::Null | Value::Text { .. } => None,
    };
    match child {
        Some(child) => problem_at(&child, rest, message),
        None => item.problem(message),
    }
}
