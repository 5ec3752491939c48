//! What patterns have matched, and what peers publish to this node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A configured entry that selects streams, buckets or nodes by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pattern {
    /// Its `name`, or else its pattern. Its publications or subscriptions have this as their `pattern`.
    pub name: String,
    /// Its list in the configuration, such as `subscribe.streams`.
    pub section: String,
    /// The names or subjects that it selects.
    pub selects: String,
    /// The nodes that it subscribes to; `null` if it publishes.
    pub node: Option<String>,
    /// Whether `matches` reflects current listings. Otherwise some may be missing, and `error` says why.
    pub is_current: bool,
    /// Whether it has `mirror`, and replicates nothing until the site's role changes.
    #[serde(default)]
    pub awaits_move: bool,
    /// Why it is not current.
    pub error: Option<String>,
    /// Stable error code.
    pub code: Option<String>,
    /// Everything that it selects, whether or not that is replicated.
    pub matches: Vec<PatternMatch>,
    /// What needs attention, such as a stream that prevents a move, or a name in `consumers` that matches nothing.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl Pattern {
    /// Its matches in one state.
    pub fn in_state(&self, state: MatchState) -> impl Iterator<Item = &PatternMatch> {
        self.matches.iter().filter(move |found| found.state == state)
    }
}

/// A stream, bucket or subject that a pattern selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PatternMatch {
    /// Its name at the author.
    pub source: String,
    /// The author; `null` if it is this node.
    pub node: Option<String>,
    /// Whether it is replicated.
    pub state: MatchState,
    /// Why it is not replicated.
    pub reason: Option<String>,
}

impl PatternMatch {
    /// Its name, its author and the reason, in one line.
    pub fn summary(&self) -> String {
        let node = self.node.as_ref().map(|node| format!(" of {node}")).unwrap_or_default();
        let reason = self.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("'{}'{node}{reason}", self.source)
    }
}

/// What a pattern does with a match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MatchState {
    /// It has a publication or subscription.
    Matched,
    /// It is left out by design, as a mirror is.
    Skipped,
    /// It cannot be replicated. This degrades health.
    Refused,
    /// The author no longer publishes it to this node. Its copy stays.
    Gone,
}

impl MatchState {
    /// Every state.
    pub const ALL: [Self; 4] = [Self::Matched, Self::Refused, Self::Skipped, Self::Gone];

    /// Its name in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Matched => "matched",
            Self::Refused => "refused",
            Self::Skipped => "skipped",
            Self::Gone => "gone",
        }
    }
}

/// What a peer publishes to this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerPublications {
    /// The peer's name, or else its public key.
    pub node: String,
    /// Its public key.
    pub public_key: String,
    /// Whole streams, KV buckets and object stores.
    pub streams: Vec<String>,
    /// Subjects of streams.
    pub nats_subjects: Vec<PublishedSubject>,
    /// Buckets.
    pub s3_buckets: Vec<String>,
    /// Whether the peer could list its streams and buckets. Otherwise some may be missing.
    pub is_complete: bool,
    /// A `subscribe` section that replicates all of it, in YAML; empty if nothing is published.
    pub subscribe: String,
    /// The same, with only the entries that this node's configuration lacks.
    pub subscribe_missing: Option<String>,
}

impl PeerPublications {
    /// The plain-text form.
    pub fn text(&self) -> String {
        const MAX_LISTED: usize = 20;
        let node = &self.node;
        let subjects = self.nats_subjects.iter().map(|one| format!("{} (stream {})", one.subject, one.stream));
        let subjects: Vec<_> = subjects.collect();
        let mut lines = Vec::new();
        for (kind, names) in [("stream", &self.streams), ("subject", &subjects), ("bucket", &self.s3_buckets)] {
            let listed = names.iter().take(MAX_LISTED);
            lines.extend(listed.map(|name| format!("  {kind:<7}  {}", name.escape_debug())));
            if names.len() > MAX_LISTED {
                lines.push(format!("  and {} more; --json lists all", names.len() - MAX_LISTED));
            }
        }
        let heading = if lines.is_empty() { "nothing to this node" } else { "to this node:" };
        lines.insert(0, format!("{node} publishes {heading}"));
        if !self.is_complete {
            lines.push(format!("the list may be incomplete; see `rhio status` at {node}"));
        }
        let missing = self.subscribe_missing.as_ref().unwrap_or(&self.subscribe);
        let (what, field) = if *missing == self.subscribe {
            ("it", "subscribe")
        } else {
            ("what has no subscription yet", "subscribe_missing")
        };
        if missing.lines().count() > 2 * MAX_LISTED {
            lines.push(format!(
                "to replicate {what}, use a pattern (docs/guides/patterns.md), or '{field}' from --json"
            ));
        } else if !missing.is_empty() {
            lines.push(format!("\nto replicate {what}, add to the configuration:\n\n{}", missing.trim_end()));
        } else if !self.subscribe.is_empty() {
            lines.push("\nthis node already subscribes to each of these; `rhio status` shows the progress".to_owned());
        }
        lines.join("\n")
    }
}

/// A subject filter that a peer publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublishedSubject {
    /// The filter.
    pub subject: String,
    /// The source stream.
    pub stream: String,
}
