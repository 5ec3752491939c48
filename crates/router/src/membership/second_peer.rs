//! Refuses a second peer while an entry leaves its readers to be implied.

use rhio_api::CommandError;
use rhio_core::id::PublicKey;
use rhio_core::settings::only_peer::peer_count;
use rhio_core::settings::router::DesiredEntries;
use rhio_replication::runtime::clock::now_millis;

use crate::roster::Roster;

/// A node's peers according to one version of its roster.
pub struct Peers {
    linked: usize,
    /// With those whose invites are open.
    expected: usize,
    /// As `allow` would list them.
    names: Vec<String>,
}

impl Peers {
    pub fn of(roster: &Roster, configured: &DesiredEntries, me: PublicKey) -> Self {
        let nodes = roster.nodes(&configured.nodes);
        let linked = peer_count(&nodes, Some(me));
        let is_new = |name: &&str| nodes.iter().all(|node| node.name.as_deref() != Some(*name));
        let invited: Vec<_> = roster.open_invites(now_millis()).map(|(name, _)| name).filter(is_new).collect();
        let others = nodes.iter().filter(|node| node.public_key != me);
        let names = others.map(|node| node.name.clone().unwrap_or_else(|| node.public_key.to_string()));
        let names = names.chain(invited.iter().map(|name| (*name).to_owned())).collect();
        Self { linked, expected: linked + invited.len(), names }
    }

    /// Fails if the `changed` roster has a further peer, and an entry that does not say who may read it.
    pub fn check(&self, changed: &Roster, configured: &DesiredEntries, me: PublicKey) -> Result<(), CommandError> {
        let after = Self::of(changed, configured, me);
        let is_further = after.linked > self.linked.max(1) || after.expected > self.expected.max(1);
        let Some(entries) = configured.entries_without_readers().filter(|_| is_further) else { return Ok(()) };
        let readers = if self.names.is_empty() { &after.names } else { &self.names };
        Err(CommandError::conflict(format!(
            "a node with several peers must say who may read what it publishes; add `allow: {readers:?}` to {entries}, or \
             add the line `access: known` to let every peer read; then repeat the command"
        )))
    }
}
