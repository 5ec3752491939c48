//! Translates between nodes' names and their public keys.

use rhio_api::CommandError;
use rhio_core::id::PublicKey;

use crate::Router;
use crate::reconcile::names;

/// The fewest hex digits that may abbreviate a key.
const MIN_KEY_PREFIX: usize = 8;

impl Router {
    /// The node with this name or public key, or whose key starts with these 8 or more hex digits. `self` is this node.
    pub fn resolve_node(&self, node: &str) -> Result<PublicKey, CommandError> {
        let cx = &self.contexts.replication;
        let objects = &self.contexts.objects;
        let mut known = cx.links.configured_peers();
        if let Some(named) = known.iter().find(|peer| cx.links.name(peer).as_deref() == Some(node)) {
            return Ok(*named);
        }
        if self.reconciler.with_configured(|configured| names::is_own_name(configured, node)) {
            return Ok(cx.me);
        }
        if let Ok(key) = node.parse() {
            return Ok(key);
        }
        known.extend(objects.registry.subscriptions().iter().map(|entry| entry.author).chain([cx.me]));
        let prefix = node.to_ascii_lowercase();
        known.retain(|peer| prefix.len() >= MIN_KEY_PREFIX && peer.to_string().starts_with(&prefix));
        match (known.pop_first(), known.is_empty()) {
            (Some(only), true) => Ok(only),
            (Some(_), false) => Err(CommandError::invalid(format!("several nodes' keys start with '{node}'"))),
            (None, _) => Err(CommandError::not_found(format!(
                "unknown node '{node}'; give a name or public key from `rhio peers`, or 'self'"
            ))),
        }
    }

    /// The name of this node or a peer, or else its key.
    pub fn node_name(&self, node: PublicKey) -> String {
        let cx = &self.contexts.replication;
        let own_name = || self.reconciler.with_configured(|configured| configured.name.clone());
        (node == cx.me).then(own_name).flatten().or_else(|| cx.links.name(&node)).unwrap_or_else(|| node.to_string())
    }
}
