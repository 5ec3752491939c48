//! Refuses a second peer while an entry leaves its readers to be implied.

use std::collections::BTreeSet;

use rhio_api::CommandError;
use rhio_core::id::PublicKey;
use rhio_core::settings::only_peer::peer_count;
use rhio_core::settings::patterns::is_pattern;
use rhio_core::settings::router::{DesiredEntries, PeerRef, Publish, Subscribe};
use rhio_replication::runtime::clock::now_millis;

use crate::reconcile::names::is_own_name;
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
        let is_added = after.linked > self.linked || after.expected > self.expected;
        let Some(entries) = configured.entries_without_readers().filter(|_| is_added) else { return Ok(()) };
        let is_further = after.linked > self.linked.max(1) || after.expected > self.expected.max(1);
        let problem = if is_further {
            let readers = if self.names.is_empty() { &after.names } else { &self.names };
            format!("a node with several peers must say who may read what it publishes; add `allow: {readers:?}`")
        } else if let Some(other) = named_peers(configured).iter().find(|name| !after.names.contains(name)) {
            // That peer has not joined yet, or was lost with the state stream.
            format!(
                "the configuration names another peer, '{other}', and a node with several peers must say who may read what \
                 it publishes; use that name if it is this peer, or add `allow: [NAME]` with the readers"
            )
        } else {
            return Ok(());
        };
        Err(CommandError::conflict(format!(
            "{problem} to {entries}, or add the line `access: known` to let every peer read; then repeat the command"
        )))
    }
}

/// The names of other nodes in subscriptions and `allow` lists.
fn named_peers(configured: &DesiredEntries) -> BTreeSet<String> {
    let Subscribe { s3_buckets, nats_subjects, streams, subject_patterns, bucket_patterns } = &configured.subscribe;
    let mut peers: Vec<&PeerRef> = streams.iter().map(|entry| &entry.author).collect();
    peers.extend(nats_subjects.iter().chain(subject_patterns).map(|entry| &entry.author));
    peers.extend(s3_buckets.iter().chain(bucket_patterns).map(|entry| &entry.author));
    let Publish { s3_buckets, nats_subjects, streams, bucket_patterns } = &configured.publish;
    peers.extend(streams.iter().flat_map(|entry| entry.allow.iter().flatten()));
    peers.extend(nats_subjects.iter().flat_map(|entry| entry.allow.iter().flatten()));
    peers.extend(s3_buckets.iter().chain(bucket_patterns).flat_map(|entry| entry.allow.iter().flatten()));
    let name = |peer: &PeerRef| match peer {
        PeerRef::Name(name) if !is_pattern(name) && !is_own_name(configured, name) => Some(name.clone()),
        _ => None,
    };
    peers.into_iter().filter_map(name).collect()
}
