//! Settings that carry a stream's configuration and consumers to another site.

use std::collections::BTreeMap;

use serde::Serialize;

use super::patterns::matches;
use crate::id::PublicKey;
use crate::peers::access::AllowedPeers;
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

/// The durable consumers that a publication's subscribers may follow. Several entries can publish one stream, and each
/// shares its consumers only with the peers that it allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedConsumers(Vec<(AllowedPeers, ConsumerPatterns)>);

impl SharedConsumers {
    /// For the only entry of a publication: shared with whoever may read it.
    pub fn with_all_readers(patterns: ConsumerPatterns) -> Self {
        Self::with(AllowedPeers::Anyone, patterns)
    }

    pub fn with(readers: AllowedPeers, patterns: ConsumerPatterns) -> Self {
        Self(if patterns.is_empty() { Vec::new() } else { vec![(readers, patterns)] })
    }

    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The patterns of the entries whose readers are selected.
    pub fn patterns(&self, is_selected: impl Fn(&AllowedPeers) -> bool) -> ConsumerPatterns {
        let selected = self.0.iter().filter(|(readers, _)| is_selected(readers));
        ConsumerPatterns(selected.flat_map(|(_, patterns)| patterns.0.iter().cloned()).collect())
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

/// A stream that peers may mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishMirror {
    /// A label for commands and status.
    pub name: String,
    /// The name of the entry that it was expanded from.
    pub pattern: String,
    pub stream: String,
    pub readers: AllowedPeers,
    pub consumers: SharedConsumers,
}

/// A mirror of a peer's stream. The first fields are as in [`PublishMirror`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeMirror {
    pub name: String,
    pub pattern: String,
    pub stream: String,
    pub author: PublicKey,
    /// As in [`CreateStream`].
    pub overrides: BTreeMap<&'static str, StreamSetting>,
    pub consumers: ConsumerPatterns,
    pub paused: bool,
    /// rhio has created a stream of this name as a copy of the same source.
    pub has_copy: bool,
    /// The local streams with what it held before it was replaced.
    pub kept: Vec<String>,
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
