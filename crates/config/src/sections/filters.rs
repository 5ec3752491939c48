//! The prefixes and patterns with which publications and subscriptions select a bucket's keys or a stream's consumers.

use rhio_core::object::MAX_KEY_LEN;
use rhio_core::settings::router::{ConsumerPatterns, KeyPatterns};
use serde_json::json;

use super::glob_mistakes;
use crate::reader::Item;
use crate::types::{Custom, Text, Type, array_of, extended};
use crate::values;

/// It leaves room for a name that is made of a content hash.
const MAX_BACKUP_PREFIX_LEN: usize = 512;

pub const PREFIX: Custom<String> = Custom {
    expected: "a key prefix such as \"team/\"",
    parse: |item, expected| prefix(item, expected, "it also matches longer names"),
    schema: || json!({"type": "string", "maxLength": MAX_KEY_LEN - 1, "pattern": "^([^/].*)?$"}),
};

pub const LOCAL_PREFIX: Custom<String> =
    Custom { parse: |item, expected| prefix(item, expected, "keys are appended to it directly"), ..PREFIX };

pub const BACKUP_PREFIX: Text<String> = Text {
    expected: "a folder of at most 512 bytes, such as \".old/\"",
    parse: |text| match text {
        _ if !text.ends_with('/') => Err("does not end in '/'"),
        _ if text.len() > MAX_BACKUP_PREFIX_LEN => Err("is too long"),
        _ => check_prefix(text),
    },
    schema: || json!({"type": "string", "maxLength": MAX_BACKUP_PREFIX_LEN, "pattern": "^[^/].*/$"}),
};

pub const PATTERNS: Custom<KeyPatterns> = Custom {
    expected: "a list of patterns",
    parse: patterns,
    schema: || extended(array_of(values::non_empty_string()), json!({"maxItems": 256})),
};

pub const CONSUMER_PATTERNS: Custom<ConsumerPatterns> = Custom {
    expected: "a list of consumer names or patterns",
    parse: consumer_patterns,
    schema: || extended(array_of((CONSUMER_PATTERN.schema)()), json!({"maxItems": ConsumerPatterns::MAX})),
};

const CONSUMER_PATTERN: Text<String> = Text {
    expected: "a consumer name or a pattern such as \"billing-*\": no spaces, dots, slashes or '>'",
    parse: |text| if ConsumerPatterns::is_valid(text) { Ok(text.to_owned()) } else { Err("cannot match a consumer") },
    schema: || json!({"type": "string", "pattern": r"^[^\s.>/\\]+$", "maxLength": 255}),
};

/// `without_slash` is the effect of a prefix that does not end in '/'.
fn prefix(item: &Item, expected: &str, without_slash: &str) -> Option<String> {
    let prefix = item.parse(expected, check_prefix)?;
    if prefix.contains('*') {
        item.warning("is matched literally, so its '*' is no wildcard");
    } else if !prefix.is_empty() && !prefix.ends_with('/') {
        item.warning(&format!("does not end in '/', so {without_slash}; add a '/' for a folder"));
    }
    Some(prefix)
}

fn check_prefix(text: &str) -> Result<String, &'static str> {
    let mut folders = text.rsplit_once('/').into_iter().flat_map(|(folders, _)| folders.split('/'));
    match text {
        _ if text.len() >= MAX_KEY_LEN => Err("leaves no room for a key"),
        _ if text.starts_with('/') => Err("starts with '/'"),
        _ if text.contains(char::is_control) => Err("contains a control character"),
        _ if folders.any(|name| matches!(name, "" | "." | "..")) => Err("has an empty, '.' or '..' path segment"),
        _ => Ok(text.to_owned()),
    }
}

fn patterns(list: &Item, expected: &str) -> Option<KeyPatterns> {
    let check = |text: &str| {
        KeyPatterns::new(&[text.to_owned()]).map_err(|error| error.to_string())?;
        glob_mistakes::find(text).map_or_else(|| Ok(text.to_owned()), |mistake| Err(mistake.to_owned()))
    };
    let pattern = |item: &Item| item.parse("a pattern such as \"*.tmp\" or \"logs/**\"", check);
    let patterns: Vec<_> = list.list(expected).iter().filter_map(pattern).collect();
    KeyPatterns::new(&patterns).inspect_err(|error| list.problem(error.to_string())).ok()
}

fn consumer_patterns(item: &Item, expected: &str) -> Option<ConsumerPatterns> {
    let items = item.list(expected);
    if items.len() > ConsumerPatterns::MAX {
        return item.reject(format!("has {} patterns, expected at most {}", items.len(), ConsumerPatterns::MAX));
    }
    Some(ConsumerPatterns(items.iter().filter_map(|item| CONSUMER_PATTERN.parse_item(item)).collect()))
}
