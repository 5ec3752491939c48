//! The names in which `*` matches any characters: those of streams, buckets and nodes.

use rhio_core::settings::patterns::{Selector, is_pattern, matches};
use rhio_core::settings::router::{PeerRef, check_name};
use serde_json::json;

use super::context::Context;
use crate::key::Key;
use crate::reader::{Item, Table};
use crate::types::{Raw, Text, Type, array_of, extended};
use crate::values;

const MAX_EXCLUDES: usize = 256;
const LITERAL: &str = "is matched literally except for '*'; it takes no list, regular expression or variable";

pub const STREAM: Text<String> = Text {
    expected: "a stream name or a pattern such as \"orders-*\"; the stream of a KV bucket is \"KV_\" and its name",
    parse: |text| match text.contains(['.', '>']) {
        true => Err("looks like a subject, which belongs in \"nats_subjects\""),
        false => (values::STREAM.parse)(&example(text)).map(|_| text.to_owned()),
    },
    schema: || json!({"type": "string", "pattern": r"^[^\s.>/\\]+$", "maxLength": 255}),
};

pub const STREAMS: Raw = Raw {
    expected: "a list of stream names or patterns",
    schema: |_| extended(array_of((STREAM.schema)()), json!({"maxItems": MAX_EXCLUDES})),
};

pub const BUCKET: Text<String> = Text {
    expected: "the name of a bucket, such as \"bucket-out-1\", or a pattern such as \"cam-*\"",
    parse: |text| (values::BUCKET.parse)(&example(text)).map(|_| text.to_owned()),
    schema: || json!({"type": "string", "pattern": "^[a-zA-Z0-9_*-][a-zA-Z0-9._*-]*$", "maxLength": 255}),
};

/// A subscription's `node`. The parser is for patterns only.
pub const NODE: Text<PeerRef> = Text {
    expected: "a pattern of node names, such as \"edge-*\"",
    parse: |text| check_name(&example(text)).map(|()| PeerRef::Name(text.to_owned())),
    schema: || {
        let pattern = values::matching("^[a-zA-Z0-9*][a-zA-Z0-9_*-]{0,39}$");
        json!({"if": {"pattern": "[*]"}, "then": pattern, "else": (values::PEER.schema)()})
    },
};

/// A name that the pattern matches, for validation.
fn example(pattern: &str) -> String {
    pattern.replace('*', "x")
}

/// Decodes the `match` and `exclude` of a `streams` entry.
pub fn selector(
    table: &Table,
    pattern: Option<Item>,
    exclude: &Key,
    context: &Context,
    is_written: bool,
) -> Option<Selector> {
    let pattern = pattern.and_then(|item| context.unreserved_stream(&item, stream(&item)?, is_written));
    let items = exclude.items(table);
    if items.len() > MAX_EXCLUDES {
        exclude.problem(table, format!("has {} patterns, expected at most {MAX_EXCLUDES}", items.len()));
        return None;
    }
    let exclude = items.iter().filter_map(|item| exclusion(item, pattern.as_deref())).collect();
    Some(Selector { pattern: pattern?, exclude })
}

fn stream(item: &Item) -> Option<String> {
    let pattern = STREAM.parse_item(item)?;
    match has_foreign_syntax(&pattern) {
        true if is_pattern(&pattern) => return reject_syntax(item, &pattern),
        // A stream may have such a name, and the status reports a missing one.
        true => item.warning(LITERAL),
        false => {}
    }
    Some(pattern)
}

/// Whether it looks like a list, a negation, a glob or a regular expression.
fn has_foreign_syntax(pattern: &str) -> bool {
    pattern.contains(['?', '[', '{', '(', '|', ',', ';', '^', '"', '\''])
        || pattern.starts_with('!')
        || pattern.ends_with('$')
}

fn reject_syntax(item: &Item, pattern: &str) -> Option<String> {
    item.reject(format!("\"{pattern}\" {LITERAL}, expected one name, with '*' in place of any special character"))
}

fn exclusion(item: &Item, pattern: Option<&str>) -> Option<String> {
    let excluded = STREAM.parse_item(item)?;
    if has_foreign_syntax(&excluded) {
        return reject_syntax(item, &excluded);
    }
    let pattern = pattern?;
    if matches(&excluded, pattern) {
        return item.reject(format!("\"{excluded}\" excludes all of \"{pattern}\", expected a narrower pattern"));
    }
    if !is_pattern(&excluded) && !matches(pattern, &excluded) {
        item.warning(&format!("has no effect, because \"{pattern}\" does not match \"{excluded}\""));
    }
    Some(excluded)
}
