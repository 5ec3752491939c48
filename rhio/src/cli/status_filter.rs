//! `rhio status NAME`: narrows a status to what has that name, or belongs to it. No IO.

use rhio_api::model::{NodeStatus, Publication, Subscription};
use rhio_router::text::near_match;

/// Health stays that of the whole node. Fails if nothing has the name.
pub fn narrow(status: &NodeStatus, name: &str) -> Result<NodeStatus, String> {
    let is_name = |other: &String| other == name;
    let is_peer = |key: &String, peer: Option<&String>| is_name(key) || peer.is_some_and(is_name);
    let mut kept = status.clone();
    kept.subscriptions.retain(|entry| of_subscription(entry).any(is_name));
    kept.publications.retain(|entry| of_publication(entry).any(is_name));
    kept.peers.retain(|peer| is_peer(&peer.public_key, peer.name.as_ref()));
    kept.subscribers.retain(|peer| is_peer(&peer.public_key, peer.name.as_ref()));
    kept.invites.retain(|invite| is_name(&invite.name));
    kept.collections.retain(|collection| is_name(&collection.name));
    kept.transfers.retain(|it| is_name(&it.bucket) || it.peer.iter().chain(&it.peer_name).any(is_name));
    // A source that a pattern leaves out has no entry.
    kept.patterns.retain_mut(|pattern| {
        let is_named = is_peer(&pattern.name, pattern.node.as_ref());
        pattern.matches.retain(|found| is_named || is_name(&found.source) && found.reason.is_some());
        is_named || !pattern.matches.is_empty()
    });
    let entries = kept.subscriptions.len() + kept.publications.len() + kept.patterns.len() + kept.collections.len();
    if entries + kept.peers.len() + kept.invites.len() > 0 {
        return Ok(kept);
    }
    let known = status.subscriptions.iter().flat_map(of_subscription);
    let known = known.chain(status.publications.iter().flat_map(of_publication));
    let hint = near_match(name, known.chain(status.peers.iter().filter_map(|peer| peer.name.as_ref())));
    let caveat = if status.is_truncated { "; the status was truncated to fit a NATS message, so use HTTP" } else { "" };
    Err(format!("no entry, pattern, stream, bucket or peer is named '{name}'{hint}{caveat}"))
}

fn of_subscription(entry: &Subscription) -> impl Iterator<Item = &String> {
    let optional = [&entry.label, &entry.pattern, &entry.stream, &entry.bucket, &entry.author_name];
    optional.into_iter().flatten().chain([&entry.id, &entry.name, &entry.author])
}

fn of_publication(entry: &Publication) -> impl Iterator<Item = &String> {
    let optional = [&entry.label, &entry.pattern, &entry.stream, &entry.bucket];
    optional.into_iter().flatten().chain([&entry.id, &entry.name])
}
