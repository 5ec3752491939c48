//! Starts, updates and stops mirrors and their publications to match an expansion.

use std::sync::Arc;

use rhio_core::patterns::Expansion;
use rhio_core::settings::router::Node;
use rhio_core::settings::streams::SubscribeMirror;
use rhio_mirrors::{Context, Mirror, Publication};
use rhio_replication::runtime::supervisor::reconcile;

use crate::tasks::Tasks;

pub fn apply(cx: &Arc<Context>, tasks: &Tasks, nodes: &[Node], expansion: &Expansion) {
    cx.registry.set_publications(reconcile(
        &cx.registry.publications(),
        &Vec::from_iter(expansion.published_mirrors.values()),
        |running, entry| running.stream == entry.stream,
        |running, entry| running.update(entry),
        |entry| Some(Arc::new(Publication::new(entry, tasks.stop.child_token()))),
    ));
    let update = |running: &Mirror, entry: &&SubscribeMirror| {
        running.update(entry);
        let author = nodes.iter().find(|node| node.public_key == entry.author);
        running.status.span().record("peer_name", author.and_then(|node| node.name.as_deref()));
    };
    cx.registry.set_mirrors(reconcile(
        &cx.registry.mirrors(),
        &Vec::from_iter(expansion.mirrors.values()),
        |running, entry| running.matches_config(entry),
        update,
        |entry| {
            let mirror = Arc::new(Mirror::new(entry, tasks.stop.child_token()));
            mirror.status.set_lease(&cx.lease);
            update(&mirror, entry);
            tasks.spawn("mirror", rhio_mirrors::subscriber::worker::run(Arc::clone(cx), Arc::clone(&mirror)));
            Some(mirror)
        },
    ));
}
