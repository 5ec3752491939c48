//! Checks how a subscription uses `{node}` and `{bucket}`. The router replaces them.

use rhio_core::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, is_pattern};
use serde_json::json;

use crate::key::Key;
use crate::reader::{Item, Table};
use crate::sections::patterns;
use crate::types::Text;
use crate::values;

/// Longer text in braces is not taken for a variable, and so never quoted.
const MAX_VARIABLE_LEN: usize = 20;

pub const REMOTE_BUCKET: Text<String> = Text {
    expected: patterns::BUCKET.expected,
    parse: |text| match text.contains(BUCKET_VARIABLE) {
        true => Err("has the variable that stands for its own matches"),
        false => (patterns::BUCKET.parse)(&example(text)).map(|_| text.to_owned()),
    },
    schema: || {
        let part = "[a-zA-Z0-9_*-]|[{]node[}]";
        json!({"type": "string", "pattern": format!("^({part})([.]|{part})*$"), "maxLength": 255})
    },
};

pub const LOCAL_BUCKET: Text<String> = Text {
    expected: values::BUCKET.expected,
    parse: |text| match is_pattern(text) {
        true => Err("is a pattern (write \"{bucket}\" for the name that remote_bucket matches)"),
        false => (values::BUCKET.parse)(&example(text)).map(|_| text.to_owned()),
    },
    schema: || {
        let part = "[a-zA-Z0-9_-]|[{](node|bucket)[}]";
        json!({"type": "string", "pattern": format!("^({part})([.]|{part})*$"), "maxLength": 255})
    },
};

struct Variable {
    name: &'static str,
    /// The key whose matches it stands for.
    key: &'static str,
    /// Whether that key is a pattern.
    is_bound: bool,
}

impl Variable {
    fn new<T>(name: &'static str, table: &Table, key: &Key<T>) -> Self {
        let is_bound = table.get(key.name()).is_some_and(|item| is_pattern(item.raw_text()));
        Self { name, key: key.name(), is_bound }
    }
}

/// The variables of one entry.
pub struct Variables(Vec<Variable>);

impl Variables {
    pub fn of_subject(table: &Table, node: &Key) -> Self {
        Self(vec![Variable::new(NODE_VARIABLE, table, node)])
    }

    pub fn of_bucket(table: &Table, node: &Key, remote_bucket: &Key<String>) -> Self {
        Self(vec![Variable::new(NODE_VARIABLE, table, node), Variable::new(BUCKET_VARIABLE, table, remote_bucket)])
    }

    /// The variable that differs between the matches: `{bucket}` if there are two.
    pub fn innermost(&self) -> Option<&'static str> {
        self.0.iter().rfind(|variable| variable.is_bound).map(|variable| variable.name)
    }

    /// Checks a subject, a stream name or a prefix, in which braces are valid characters.
    pub fn check_text(&self, item: &Item) {
        for name in names(item.raw_text()) {
            match self.find(name) {
                Some(Variable { is_bound: false, key, .. }) => {
                    item.warning(&format!("{name} is used literally, because \"{key}\" is not a pattern"));
                }
                None if self.innermost().is_some() => self.report_unknown(item, name),
                _ => {}
            }
        }
    }

    /// Decodes a bucket name, which is invalid unless every variable is replaced.
    pub fn bucket(&self, table: &Table, key: &Key<String>) -> Option<String> {
        let item = key.item(table)?;
        let bucket = key.decode(&item)?;
        for name in names(&bucket) {
            match self.find(name) {
                Some(Variable { is_bound: true, .. }) => continue,
                Some(Variable { key, .. }) => item.problem(format!(
                    "has {name}, but \"{key}\" is not a pattern, expected a '*' there or a bucket name without {name}"
                )),
                None => self.report_unknown(&item, name),
            }
            return None;
        }
        Some(bucket)
    }

    fn find(&self, name: &str) -> Option<&Variable> {
        self.0.iter().find(|variable| variable.name == name)
    }

    fn report_unknown(&self, item: &Item, name: &str) {
        let known: Vec<_> = self.0.iter().map(|variable| variable.name).collect();
        item.problem(format!("has the unknown variable {name}, expected {}", known.join(" or ")));
    }
}

/// The words in braces, with their braces.
fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('}').filter_map(|part| {
        let name = part.get(part.rfind('{')?..)?;
        let word = name.strip_prefix('{')?.strip_suffix('}')?;
        let is_word = word.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_- ".contains(&byte));
        (is_word && word.len() <= MAX_VARIABLE_LEN).then_some(name)
    })
}

/// The text with a value for each variable, for validation.
fn example(text: &str) -> String {
    let replaced = |part: &str| names(part).next().map_or_else(|| part.to_owned(), |name| part.replace(name, "x"));
    text.split_inclusive('}').map(replaced).collect()
}
