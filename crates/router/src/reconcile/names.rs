//! Resolves the peer names in the configuration against its `nodes` list and the [roster](crate::roster). A
//! subscription is blocked while it names an unknown peer, or overlaps another one. No IO.

use std::collections::BTreeSet;

use rhio_core::id::PublicKey;
use rhio_core::settings::router::{DesiredEntries, Fetch, Node, PeerRef, SubscribeBucket, SubscribeSubject};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::text::near_match;

use crate::roster::Roster;

#[derive(Debug, Default)]
pub struct Resolved {
    /// With joined peers in `nodes`, and only the subscriptions that can start.
    pub desired: DesiredEntries,
    /// The other subscriptions, each with the reason.
    pub blocked: Vec<(BlockedSubscription, Diagnostic)>,
    /// Further errors that degrade health, each with the name of what it affects.
    pub conditions: Vec<(String, Diagnostic)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockedSubscription {
    Subject(SubscribeSubject),
    Bucket(SubscribeBucket),
}

pub fn not_joined(peer: &PeerRef, nodes: &[Node]) -> Diagnostic {
    let hint = near_match(&peer.to_string(), nodes.iter().filter_map(|node| node.name.as_ref()));
    Diagnostic::new(ErrorCode::PeerNotJoined, format!("peer '{peer}' has not joined and is not named in 'nodes'{hint}"))
}

/// Whether a name refers to this node. A peer with that name takes precedence.
pub fn is_own_name(configured: &DesiredEntries, name: &str) -> bool {
    name == "self" || configured.name.as_deref() == Some(name)
}

pub fn resolve(configured: &DesiredEntries, roster: &Roster, me: PublicKey) -> Resolved {
    let mut desired = DesiredEntries { nodes: roster.nodes(&configured.nodes), ..configured.clone() };
    let nodes = &desired.nodes;
    let mut blocked = Vec::new();

    // The configuration check cannot see that a name and a key are the same joined author. If two such subscriptions
    // conflict in one stream, the one that gives the key wins, because it may be running already.
    let subjects = &configured.subscribe.nats_subjects;
    let overlapped = |entry: &SubscribeSubject, author: PublicKey| {
        subjects.iter().find(|other| {
            (other.author == PeerRef::Key(author) && other.author != entry.author)
                && other.stream == entry.stream
                && other.conflict(entry).is_some()
        })
    };
    desired.subscribe.nats_subjects.retain(|entry| {
        let reason = match entry.author.resolve(nodes).map(|author| overlapped(entry, author)) {
            Some(None) => return true,
            Some(Some(other)) => Diagnostic::new(
                ErrorCode::SubscriptionOverlaps,
                format!(
                    "'{}' overlaps '{}' from the same author into stream '{}'",
                    entry.subject, other.subject, entry.stream
                ),
            ),
            None => not_joined(&entry.author, nodes),
        };
        let reason = reason.of_collection(configured.repaired_streams.contains(&entry.stream));
        blocked.push((BlockedSubscription::Subject(entry.clone()), reason));
        false
    });
    desired.subscribe.s3_buckets.retain_mut(|entry| {
        if let Fetch::Shard { among, .. } = &mut entry.fetch {
            for member in among {
                let is_me = matches!(&*member, PeerRef::Name(name) if is_own_name(configured, name));
                *member = member.resolve(nodes).or(is_me.then_some(me)).map_or(member.clone(), PeerRef::Key);
            }
        }
        // The members of a sharded bucket divide its keys among them, so each must know all of the others.
        let unknown =
            [&entry.author].into_iter().chain(entry.fetch.members()).find(|peer| peer.resolve(nodes).is_none());
        blocked.extend(unknown.map(|peer| (BlockedSubscription::Bucket(entry.clone()), not_joined(peer, nodes))));
        unknown.is_none()
    });

    let mut conditions = Vec::new();
    // `repaired_streams` belong to collections (replicated document stores), which report unresolved members
    // themselves.
    let subjects =
        desired.publish.nats_subjects.iter().filter(|entry| !desired.repaired_streams.contains(&entry.stream));
    let subjects = subjects.map(|entry| (entry.pattern.as_deref().unwrap_or(entry.subject.as_str()), &entry.allow));
    let buckets = desired
        .publish
        .s3_buckets
        .iter()
        .map(|entry| (entry.pattern.as_deref().unwrap_or(&entry.bucket), &entry.allow));
    // The publications of one pattern are reported together.
    for (source, allow) in subjects.chain(buckets).collect::<BTreeSet<_>>() {
        let unknown = allow.iter().flatten().filter(|peer| peer.resolve(nodes).is_none());
        conditions
            .extend(unknown.map(|peer| (format!("'allow' of the publication of '{source}'"), not_joined(peer, nodes))));
    }
    let moved = desired.publish.s3_buckets.iter().flat_map(|entry| {
        let source = entry.pattern.as_deref().unwrap_or(&entry.bucket);
        entry.moves.iter().flat_map(|rule| &rule.nodes).map(move |peer| (source, peer))
    });
    for (source, peer) in moved.filter(|(_, peer)| peer.resolve(nodes).is_none()).collect::<BTreeSet<_>>() {
        conditions.push((format!("'move.nodes' of the publication of '{source}'"), not_joined(peer, nodes)));
    }
    for (name, key) in roster.shadowed(&configured.nodes) {
        let message = format!("joined peer {key} is ignored because 'nodes' gives its name '{name}' to another key");
        conditions.push((format!("peer '{name}'"), Diagnostic::new(ErrorCode::PeerNameConflict, message)));
    }
    Resolved { desired, blocked, conditions }
}
