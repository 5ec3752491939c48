//! `rhio peers show`: what a peer publishes to this node, and the configuration that subscribes to it.

use rhio_api::CommandError;
use rhio_api::model::{PeerPublications, PublishedSubject};
use rhio_core::patterns::{ListedSubject, Listing, Source, unsubscribed};
use serde_json::Value;
use tokio::time::timeout;

use super::listings::{self, GRACE, Request};
use crate::Router;

impl Router {
    pub async fn peer_publications(&self, node: &str) -> Result<PeerPublications, CommandError> {
        let cx = &self.contexts.replication;
        let peer = self.resolve_node(node)?;
        if peer == cx.me {
            return Err(CommandError::invalid(format!("'{node}' is this node; `rhio status` lists its publications")));
        }
        let listing = match timeout(GRACE, cx.links.connect(&peer)).await {
            Ok(connection) => listings::fetch(cx, peer, &connection, &Request::default()).await.map_err(Into::into),
            Err(_) => Err(cx.unreachable(&peer)),
        };
        let listing = listing.map_err(|failure| CommandError::unavailable(failure.to_string()))?;
        let node = self.node_name(peer);
        let names = |sources: &[Source]| sources.iter().map(|source| source.name.clone()).collect();
        let subject =
            |it: &ListedSubject| PublishedSubject { subject: it.subject.to_string(), stream: it.stream.clone() };
        let name = cx.links.name(&peer);
        let missing =
            self.reconciler.with_configured(|it| unsubscribed(&listing, &it.subscribe, peer, name.as_deref()));
        Ok(PeerPublications {
            subscribe_missing: Some(subscribe_section(&node, &missing)),
            subscribe: subscribe_section(&node, &listing),
            node,
            public_key: peer.to_string(),
            streams: [names(&listing.streams), only_mirrored(&listing).cloned().collect()].concat(),
            nats_subjects: listing.subjects.iter().map(subject).collect(),
            s3_buckets: names(&listing.buckets),
            is_complete: listing.has_all_streams && listing.has_all_buckets,
        })
    }
}

/// The streams that are published for mirrors, and not for copies.
fn only_mirrored(listing: &Listing) -> impl Iterator<Item = &String> {
    let mirrored = listing.mirrors.streams.iter();
    mirrored.filter(|name| listing.streams.iter().all(|whole| whole.name != **name))
}

fn subscribe_section(node: &str, listing: &Listing) -> String {
    let streams = listing.streams.iter().map(|source| format!("match: {}", quoted(&source.name)));
    let streams = streams.chain(only_mirrored(listing).map(|name| format!("match: {}, mirror: true", quoted(name))));
    let partial = listing.subjects.iter().filter(|it| !listing.streams.iter().any(|whole| whole.name == it.stream));
    let subjects = partial
        .map(|it| format!("subject: {}, stream: {}, create: true", quoted(it.subject.as_str()), quoted(&it.stream)));
    let buckets = listing.buckets.iter().map(|source| quoted(&source.name));
    let buckets = buckets.map(|name| format!("remote_bucket: {name}, local_bucket: {name}, create: true"));
    let lists =
        [list("streams", node, streams), list("nats_subjects", node, subjects), list("s3_buckets", node, buckets)];
    with_heading("subscribe:", &lists.concat())
}

fn list(key: &str, node: &str, entries: impl Iterator<Item = String>) -> String {
    let lines: Vec<_> = entries.map(|entry| format!("    - {{ node: {}, {entry} }}\n", quoted(node))).collect();
    with_heading(&format!("  {key}:"), &lines.concat())
}

fn with_heading(heading: &str, lines: &str) -> String {
    if lines.is_empty() { String::new() } else { format!("{heading}\n{lines}") }
}

/// A JSON string is also a YAML string, whatever the peer has put into it.
fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
