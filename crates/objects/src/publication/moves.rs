//! A publication's `move` rule, and what its mover has done.

use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_replication::status::Count;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::sync::watch;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// As it is configured.
    pub name: String,
    /// `None` until a node of that name has joined.
    pub key: Option<PublicKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub nodes: Vec<Node>,
    pub copies: usize,
    pub min_age: Duration,
}

impl Rule {
    pub fn keys(&self) -> Vec<PublicKey> {
        self.nodes.iter().filter_map(|node| node.key).collect()
    }

    pub fn min_age_ms(&self) -> u64 {
        u64::try_from(self.min_age.as_millis()).unwrap_or(u64::MAX)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The originals that this process has deleted.
    pub freed: Count,
    /// The names of the nodes that are not connected, or lack a published object.
    pub waiting_for: Vec<String>,
    /// Whether a delete spares a newer version. `None` before the first one.
    pub has_conditional_deletes: Option<bool>,
    pub error: Option<Diagnostic>,
}

#[derive(Debug, Default)]
pub struct Moves {
    /// Without `move`, it has no nodes.
    pub rule: watch::Sender<Rule>,
    pub report: Mutex<Report>,
}

impl Moves {
    pub fn set_rule(&self, rule: Rule) {
        self.rule.send_if_modified(|current| std::mem::replace(current, rule) != *current);
    }
}
