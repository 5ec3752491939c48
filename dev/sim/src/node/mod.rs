//! What a process does: the daemon's driver logic around rhio-core, as thin as it can be. The machines decide;
//! the driver moves bytes, and keeps the few rules that lie between the machines and the outside. Those rules are what
//! the daemon must keep as well; each stands where it is kept.

mod author;
mod grant;
mod identity;
mod objects;
mod queue;
mod recall;
mod recover;
mod replica;
mod sending;
mod sent;
mod serve;
mod shared;
mod store;
mod subscriber;

use std::rc::Rc;

use crate::exec::Cx;

/// Runs a process until it is killed.
pub async fn run(cx: Cx) {
    let node = cx.with(|w| w.config.nodes[cx.node].clone());
    for (author, filter) in node.subscriptions {
        cx.spawn(subscriber::run(cx.clone(), author, filter));
    }
    if let Some(filter) = node.publishes {
        cx.spawn(author::run(cx.clone(), filter));
    } else if cx.with(|w| w.config.replicas.is_some()) {
        cx.spawn(serve::accept(cx.clone(), Rc::default()));
    }
    let (authors, readers) = cx.with(|w| (w.config.catalog_authors(), w.config.catalog_readers()));
    let volume = cx.with(|w| w.config.indexes.follow_interval > 0 && w.rng.chance(500));
    for (_, author) in readers.into_iter().filter(|(reader, _)| *reader == cx.node) {
        cx.spawn(objects::follower::run(cx.clone(), author, volume));
        cx.spawn(objects::standby::run(cx.clone(), author, !volume));
    }
    if cx.node == 1 && cx.with(|w| w.config.buckets.as_ref().is_some_and(|buckets| !buckets.severed.is_empty())) {
        let author = cx.with(|w| w.public_key(0));
        cx.spawn(objects::replica::accept(cx.clone(), author));
    }
    if authors.contains(&cx.node) {
        cx.spawn(objects::author::run(cx.clone(), volume));
        cx.spawn(objects::standby::run(cx.clone(), cx.node, !volume));
    }
}
