//! A background task that detects several running nodes with one peer's private key, such as clones of a disk image.
//!
//! Each process has a random instance id, which is requested on every connection. Ids that keep alternating are
//! reported. The request is repeated only after another instance has responded, so a healthy connection carries one.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::protocol::service::INSTANCE;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::context::Context;
use super::instances::InstanceId;
use super::services::{CallError, Raw, Route, Service};
use crate::runtime::supervisor::BoxedTask;
use crate::runtime::supervisor::backoff;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// The delay before the request is repeated.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The same once the duplicate is reported.
const REPORTED_INTERVAL: Duration = Duration::from_secs(5);

struct Instance;

impl Service for Instance {
    const NAME: &'static str = INSTANCE;
    type Request = ();
    type Response = InstanceId;
    type Codec = Raw;
}

pub fn route(cx: &Context) -> Route {
    Instance::route(cx.instances.own, |own, _, ()| ready(Some(own)))
}

/// Monitors the connections of known peers. An unknown node must not degrade health.
pub fn run(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let mut changes = cx.links.changes();
        let mut monitors = HashMap::new();
        loop {
            let known = cx.links.configured_peers();
            cx.instances.retain(|peer| known.contains(peer));
            let mut previous = std::mem::take(&mut monitors);
            for (peer, connection) in cx.links.connections().into_iter().filter(|(peer, _)| known.contains(peer)) {
                let id = connection.id();
                let spawn = || AbortOnDropHandle::new(tokio::spawn(monitor(Arc::clone(&cx), peer, connection.clone())));
                let task = previous.remove(&id).map_or_else(spawn, |(_, task)| task);
                // An id can be reused once its connection is freed.
                monitors.insert(id, (connection, task));
            }
            drop(previous);
            if changes.changed().await.is_err() {
                return;
            }
        }
    })
}

async fn monitor(cx: Arc<Context>, peer: PublicKey, connection: Connection) {
    let responders = cx.instances.of(peer);
    let mut changes = responders.subscribe();
    while let Some(id) = request(peer, &connection).await {
        let now = Instant::now();
        responders.send_modify(|responders| responders.record(id, now));
        let concurrent = responders.borrow().concurrent(now);
        if let Some(count) = concurrent.filter(|_| cx.log_throttle.should_log(peer, INSTANCE)) {
            let diagnostic = diagnose(&cx, &peer, count);
            let peer_name = cx.links.name(&peer);
            warn!(code = diagnostic.code(), %peer, peer_name, remedy = diagnostic.remedy(), "{diagnostic}");
        }
        // It cannot fail while `responders` holds the sender.
        let _ = changes.wait_for(|responders| !responders.is_latest(id)).await;
        sleep(if concurrent.is_some() { REPORTED_INTERVAL } else { REQUEST_INTERVAL }).await;
    }
}

/// Retries until the peer responds. `None` if the response is malformed, or the connection has ended.
async fn request(peer: PublicKey, connection: &Connection) -> Option<InstanceId> {
    let mut retries = backoff();
    loop {
        match Instance::call_on(connection, &()).await {
            Ok(id) => return Some(id),
            Err(CallError::Malformed(_)) => return None,
            Err(_) if connection.close_reason().is_some() => return None,
            Err(error) => debug!(%peer, %error, "failed to request a peer's instance id; retrying"),
        }
        sleep(retries.next_delay()).await;
    }
}

/// A health condition for each key that several nodes use, with the node that it is about.
pub fn conditions(cx: &Context) -> Vec<(String, Diagnostic)> {
    let condition = |(peer, count)| (format!("node {}", cx.short_name(&peer)), diagnose(cx, &peer, count));
    cx.instances.duplicates(Instant::now()).into_iter().map(condition).collect()
}

fn diagnose(cx: &Context, peer: &PublicKey, count: usize) -> Diagnostic {
    let connections = cx.links.connections().into_iter().filter(|(of, _)| of == peer);
    let addresses = connections.filter_map(|(_, connection)| connection.remote_address());
    let mut addresses: Vec<_> = addresses.map(|address| address.to_string()).collect();
    addresses.sort();
    addresses.dedup();
    let at = if addresses.is_empty() { String::new() } else { format!(" (connected at {})", addresses.join(", ")) };
    let message = format!("{count} running nodes use the key {peer}{at}, so data from or to them may be missing");
    Diagnostic::new(ErrorCode::PeerKeyDuplicated, message)
}
