//! Why a wait is not satisfied.

use std::ops::Range;

use crate::ranges::Ranges;

/// How many keys or ranges a [`Missing`] names.
pub const MAX_EXAMPLES: usize = 20;

/// What is wrong with some objects or messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The node's receipts do not cover them.
    NoReceipt,
    /// The author has not signed them yet.
    Unsigned,
    /// No publication covers them.
    Unpublished,
    /// The author cannot read or replicate them.
    Unreadable,
    /// They were deleted before the node signed for them.
    Deleted,
}

impl Reason {
    /// Whether waiting longer is useless.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::NoReceipt | Self::Unsigned)
    }
}

/// Objects or messages that are missing for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The index of the node that lacks them; `None` when all do.
    pub node: Option<usize>,
    pub reason: Reason,
    pub count: u64,
    /// The first keys, or ranges of sequences.
    pub examples: Vec<String>,
}

/// Collects what is missing, by node and reason.
#[derive(Clone, Debug, Default)]
pub struct MissingItems(pub Vec<Missing>);

impl MissingItems {
    /// Adds `count` items under one name.
    pub fn add(&mut self, node: Option<usize>, reason: Reason, count: u64, name: impl FnOnce() -> Option<String>) {
        let is_match = |missing: &Missing| (missing.node, missing.reason) == (node, reason);
        if !self.0.iter().any(is_match) {
            self.0.push(Missing { node, reason, count: 0, examples: Vec::new() });
        }
        let Some(missing) = self.0.iter_mut().find(|missing| is_match(missing)) else { return };
        missing.count += count;
        if missing.examples.len() < MAX_EXAMPLES {
            missing.examples.extend(name());
        }
    }

    /// Adds messages.
    pub fn add_sequences(&mut self, node: Option<usize>, reason: Reason, sequences: &Ranges) {
        for Range { start, end } in sequences.iter() {
            let name = || Some(if end - start == 1 { start.to_string() } else { format!("{start}-{}", end - 1) });
            self.add(node, reason, end - start, name);
        }
    }
}
