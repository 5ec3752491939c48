//! Settings that carry a stream's configuration and consumers to another site.

use std::collections::BTreeMap;

use serde::Serialize;

use super::patterns::matches;
use crate::subject::Filter;

/// Selects durable consumers by name. `*` matches any run of characters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerPatterns(pub Vec<String>);

impl ConsumerPatterns {
    /// The most patterns in one entry.
    pub const MAX: usize = 64;

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any pattern matches the whole name.
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, name))
    }

    /// Whether a pattern can match a valid name.
    pub fn is_valid(pattern: &str) -> bool {
        is_jetstream_name(&pattern.replace('*', "_"))
    }
}

/// Whether it is valid as the name of a stream or consumer, and so is one literal token of an API subject.
pub fn is_jetstream_name(name: &str) -> bool {
    let is_invalid = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '.' | '*' | '>' | '/' | '\\');
    (1..=255).contains(&name.len()) && !name.contains(is_invalid)
}

/// How a created destination stream differs from its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreateStream {
    /// The subjects to capture. If empty, they follow from the subscriptions.
    pub subjects: Vec<Filter>,
    /// Other settings, by their names in JetStream's API.
    pub overrides: BTreeMap<&'static str, StreamSetting>,
    /// If all nodes of a pattern write to the stream: their local subjects, including those of nodes that join later.
    pub shared_filter: Option<Filter>,
}

/// A value in a stream's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum StreamSetting {
    Flag(bool),
    /// A count, bytes or nanoseconds.
    Number(i64),
    /// A policy or a description.
    Text(String),
}
