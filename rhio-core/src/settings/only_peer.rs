//! Unless `access` is set, an entry may omit `allow` only while the node has one peer.

use super::router::{DesiredEntries, Node, Publish};
use crate::id::PublicKey;
use crate::peers::access::Access;

/// The most entries that one message names.
const MAX_NAMED: usize = 5;

/// How many of the configured and joined `nodes` are peers.
pub fn peer_count(nodes: &[Node], me: Option<PublicKey>) -> usize {
    nodes.iter().filter(|node| Some(node.public_key) != me).count()
}

impl DesiredEntries {
    /// The same entries, in which those without `allow` admit the only peer, if there is no other.
    #[must_use]
    pub fn for_peers(&self, nodes: &[Node], me: Option<PublicKey>) -> Self {
        let is_implied = !self.access.is_stated() && peer_count(nodes, me) <= 1;
        Self { access: if is_implied { Access::Known } else { self.access }, ..self.clone() }
    }

    /// Names the entries whose readers are not stated, if there are any.
    pub fn entries_without_readers(&self) -> Option<String> {
        let Publish { s3_buckets, nats_subjects, streams, bucket_patterns } = &self.publish;
        let streams = streams.iter().filter(|entry| entry.allow.is_none());
        let streams = streams.map(|entry| format!("publish.streams '{}'", entry.selector.pattern));
        let subjects = nats_subjects.iter().filter(|entry| entry.allow.is_none());
        let subjects = subjects.map(|entry| format!("publish.nats_subjects '{}'", entry.subject));
        let buckets = s3_buckets.iter().chain(bucket_patterns).filter(|entry| entry.allow.is_none());
        let buckets = buckets.map(|entry| format!("publish.s3_buckets '{}'", entry.bucket));
        let all: Vec<_> = streams.chain(subjects).chain(buckets).collect();
        (!self.access.is_stated() && !all.is_empty()).then(|| shortened(&all))
    }
}

fn shortened(items: &[String]) -> String {
    match items.split_at_checked(MAX_NAMED) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => items.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(fill: u8) -> Node {
        let public_key = p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into();
        Node { name: None, public_key, endpoints: Vec::new(), max_rate: None }
    }

    /// Whether node 1 may read an entry of node 0 that has no `allow`.
    fn admits(access: Access, listed: &[u8], joined: &[u8]) -> bool {
        let entries =
            DesiredEntries { access, nodes: listed.iter().copied().map(node).collect(), ..Default::default() };
        let nodes: Vec<_> = listed.iter().chain(joined).copied().map(node).collect();
        entries.for_peers(&nodes, Some(node(0).public_key)).readers(&nodes, None).admit(&node(1).public_key)
    }

    #[test]
    fn an_entry_without_allow_is_for_the_only_peer() {
        assert!(admits(Access::OnlyPeer, &[0, 1], &[]) && admits(Access::OnlyPeer, &[], &[1]));
        assert!(!admits(Access::OnlyPeer, &[1, 2], &[]) && !admits(Access::OnlyPeer, &[1], &[2]));
        assert!(admits(Access::Known, &[1, 2], &[3]));
    }
}
