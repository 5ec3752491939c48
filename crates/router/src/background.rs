//! Starts the loops that run for as long as the router does. Those of gossip start earlier, with its topics, and
//! `reconcile` starts those of each entry.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::patterns::Expansion;
use rhio_core::receipts::format::Receipt;
use rhio_messages::{consumers, future_monitor};
use rhio_net::connection::Connection;
use rhio_net::links::Links;
use rhio_objects::publisher::notifications;
use rhio_objects::state_monitor;
use rhio_objects::transfer::checkpoint;
use rhio_objects_ops::import::blob_worker;
use rhio_replication::receipts::exchange;
use rhio_replication::runtime::supervisor::{MAX_BACKOFF, retry};
use rhio_replication::{clock_skew, duplicate_keys};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::contexts::Contexts;
use crate::patterns::local::{self, StreamPoller};
use crate::patterns::retention;
use crate::reconcile::Reconciler;
use crate::reconcile::gate::RosterGate;
use crate::resources::Inbound;
use crate::{Router, notices, serve};

/// How often subscriptions without a worker check whether to log their error again.
const REMIND_INTERVAL: Duration = Duration::from_secs(10);

pub fn start(router: &Router, inbound: Inbound, gate: &RosterGate) {
    let Router { tasks, contexts, settings, reconciler, .. } = router;
    let Contexts { replication, messages, mirrors, objects } = contexts;
    let Inbound { connections, streams } = inbound;
    start_reconciler_inputs(router, gate.clone());
    tasks.spawn_cancellable("placeholder-reminders", remind_of_placeholders(Arc::clone(reconciler)));
    tasks.spawn_with_stop("links", |stop| run_links(replication.links.clone(), connections, gate.clone(), stop));
    let grants = Arc::clone(&replication.grants);
    tasks.spawn_cancellable("grant-store", async move { grants.persist().await });
    let cx = Arc::clone(replication);
    tasks.spawn_cancellable("fork-loader", async move { cx.forks.load().await });
    tasks.spawn_cancellable("duplicate-keys", duplicate_keys::run(Arc::clone(replication)));
    tasks.spawn_cancellable("clock-skew", clock_skew::run(Arc::clone(replication)));
    tasks.spawn_cancellable("future-monitor", future_monitor::run(Arc::clone(messages)));
    tasks.spawn_cancellable("receipt-uplink", exchange::run_uplink(Arc::clone(replication)));
    tasks.spawn_cancellable("notices", notices::run(contexts.clone()));
    tasks.spawn_cancellable("receipt-store", persist_receipts(contexts.clone()));
    tasks.spawn_cancellable("consumers", consumers::run(Arc::clone(messages)));
    tasks.spawn_cancellable("mirror-origin", Arc::clone(&mirrors.origin).run());
    tasks.spawn_cancellable("mirror-roles", follow_roles(Arc::clone(mirrors), Arc::clone(reconciler)));
    tasks.spawn_cancellable("site-role", follow_site_role(Arc::clone(mirrors), Arc::clone(reconciler)));
    tasks.spawn_cancellable("state-monitor", state_monitor::run(Arc::clone(objects)));
    tasks.spawn_with_stop("blob-worker", |stop| blob_worker::run(Arc::clone(objects), settings.import.clone(), stop));
    if let Some(subject) = settings.s3.as_ref().and_then(|s3| s3.events.clone()) {
        tasks.spawn_with_stop("bucket-notifications", |stop| notifications::run(Arc::clone(objects), subject, stop));
    }
    tasks.spawn_cancellable("orphaned-uploads", abort_orphaned_uploads(Arc::clone(objects), gate.clone()));
    tasks.spawn("peer-server", serve::run(contexts.clone(), router.peer_requests(), streams, tasks.clone()));
}

/// The roster is loaded after the patterns' records, so that the gate opens with both in effect.
fn start_reconciler_inputs(router: &Router, gate: RosterGate) {
    let tasks = router.tasks.clone();
    let contexts = router.contexts.clone();
    let reconciler = Arc::clone(&router.reconciler);
    let membership = Arc::clone(&router.membership);
    let listings = Arc::clone(&router.listings);
    router.tasks.spawn_cancellable("stream-poller", async move {
        let streams = StreamPoller::start(contexts.clone(), Arc::clone(&reconciler)).await;
        tasks.spawn_cancellable("roster-store", async move { membership.store.run().await });
        tasks.spawn_cancellable("retention", retention::run(Arc::clone(&contexts.messages), Arc::clone(&reconciler)));
        tasks.spawn_cancellable("bucket-poller", local::poll_buckets(contexts, reconciler));
        gate.loaded(None).await;
        tasks.spawn_cancellable("peer-listings", listings.run());
        streams.run().await;
    });
}

async fn remind_of_placeholders(reconciler: Arc<Reconciler>) {
    loop {
        sleep(REMIND_INTERVAL).await;
        reconciler
            .with_reconciled(|reconciled| reconciled.placeholders.iter().for_each(|entry| entry.status.log_reminder()));
    }
}

/// Loads the streams' roles for the status, and lists the streams again whenever one has changed its role.
async fn follow_roles(cx: Arc<rhio_mirrors::Context>, reconciler: Arc<Reconciler>) {
    let has_mirrors = |expansion: &Arc<Expansion>| expansion.reports.iter().any(|report| report.is_mirror);
    let _ = reconciler.expansion.subscribe().wait_for(has_mirrors).await;
    retry("failed to read the roles of the streams", MAX_BACKOFF, || cx.roles.load()).await;
    loop {
        cx.streams_changed.notified().await;
        reconciler.relist_streams.request().await;
    }
}

async fn follow_site_role(cx: Arc<rhio_mirrors::Context>, reconciler: Arc<Reconciler>) {
    let mut changes = cx.roles.changes();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        if cx.roles.is_loaded() {
            reconciler.update_role();
        }
    }
}

/// Accepts connections only after the first attempt to load the joined peers, so as not to refuse them.
async fn run_links(links: Links, connections: mpsc::Receiver<Connection>, gate: RosterGate, stop: CancellationToken) {
    stop.run_until_cancelled(gate.attempted()).await;
    links.run(connections).await;
}

async fn persist_receipts(cx: Contexts) {
    let is_admitted = |receipt: &Receipt| cx.may_read(&receipt.signer(), &receipt.claim().author, receipt.claim().log);
    cx.replication.receipts.persist(&cx.replication.state, is_admitted).await;
}

async fn abort_orphaned_uploads(cx: Arc<rhio_objects::context::Context>, gate: RosterGate) {
    // The destinations of patterns are unknown until then.
    gate.loaded(None).await;
    checkpoint::abort_orphans(&cx).await;
}
