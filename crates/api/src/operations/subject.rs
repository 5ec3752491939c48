//! NATS subjects.

/// Which subjects serve an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the [`shared_subject`].
    Shared,
    /// The [`shared_subject`] and the [`node_subject`].
    SharedAndNode,
    /// The [`collection_subject`] of each configured collection.
    Collection,
}

/// How NATS addresses an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The last token of its subjects.
    pub name: &'static str,
    /// The subjects that end in that token.
    pub scope: Scope,
    /// Whether every release serves the shared subject, so that existing NATS permissions cover it. The daemon probes its
    /// permission for any other subject, and runs without those that are denied.
    pub is_required: bool,
}

impl Subject {
    /// All its subjects at a node that has this collection.
    pub fn expand(self, public_key: &str, collection: &str) -> Vec<String> {
        match self.scope {
            Scope::Shared => vec![shared_subject(self.name)],
            Scope::SharedAndNode => vec![shared_subject(self.name), node_subject(public_key, self.name)],
            Scope::Collection => vec![collection_subject(collection, self.name)],
        }
    }
}

/// The subject that any node of the account serves.
pub fn shared_subject(name: &str) -> String {
    format!("rhio.{name}")
}

/// The subject that only the node with this public key serves.
pub fn node_subject(public_key: &str, name: &str) -> String {
    format!("rhio.node.{public_key}.{name}")
}

/// The subject that any node with this collection serves.
pub fn collection_subject(collection: &str, name: &str) -> String {
    format!("rhio.collections.{collection}.{name}")
}
