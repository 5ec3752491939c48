//! Feeds the caches, and starts the workers.

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::Context;
use futures_util::StreamExt;
use kube::Client;
use tokio::task::JoinSet;
use tracing::info;

use super::cluster::Cluster;
use super::daemons::Daemons;
use super::list_watch::Readiness;
use super::namespace::Worker;
use super::watch::{self, Caches};

/// The operator's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The only namespace to watch.
    pub namespace: Option<String>,
    /// The image of services that name none, or the original rhio's.
    pub daemon_image: Option<String>,
}

/// Runs the operator, and keeps `readiness` up to date. Fails only if a worker panics; failed requests are retried.
pub async fn run(client: Client, settings: Settings, readiness: Readiness) -> anyhow::Result<!> {
    let mut updates = watch::updates(&client, settings.namespace.as_deref(), &readiness);
    let cluster = Arc::new(Cluster::new(client));
    let daemons = Arc::new(Daemons::new()?);
    let mut caches = Caches::default();
    while !caches.is_synced() {
        caches.update(updates.next().await.context("the watches ended")?);
    }
    info!(code = "operator_running", namespace = settings.namespace, "the operator is running");

    let mut workers = JoinSet::new();
    let mut running = HashSet::new();
    loop {
        caches.prune();
        for (name, cache) in &caches.namespaces {
            if !running.contains(name) && cache.has_resources() {
                running.insert(name.clone());
                let image = settings.daemon_image.clone();
                workers.spawn(Worker::new(name.clone(), cache.clone(), cluster.clone(), daemons.clone(), image).run());
            }
        }
        tokio::select! {
            update = updates.next() => caches.update(update.context("the watches ended")?),
            Some(ended) = workers.join_next() => drop(running.remove(&ended.context("a worker failed")?)),
        }
    }
}
