//! Logs each leaf node port through which other hosts can reach this site's streams without a login.

use std::collections::BTreeSet;
use std::time::Duration;

use rhio_nats::mirror::leaf::{Admission, Connector};
use tokio::time::{Instant, sleep};
use tracing::warn;

/// Also precedes the first test, whose connection would make a server ask for mirrors that are not attached yet.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two tests while a port does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Tests the ports at the start, and after each restart of NATS.
pub async fn report(connector: &Connector) {
    let mut reported = BTreeSet::new();
    let mut tested_at_connects = None;
    let mut retry_at = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let connects = Some(connector.client().connects());
        if connects == tested_at_connects && retry_at.is_none_or(|at| Instant::now() < at) {
            continue;
        }
        tested_at_connects = connects;
        retry_at = None;
        for (endpoint, admission) in connector.admissions().await {
            let port = endpoint.to_string();
            match admission {
                Admission::Anyone if reported.insert(port.clone()) => warn!(
                    code = "leaf_port_open",
                    port, "the leaf node port admits any host without a login; close it as in docs/guides/mirrors.md"
                ),
                Admission::Anyone => {}
                Admission::Restricted => reported.retain(|other| *other != port),
                Admission::Unknown => retry_at = Some(Instant::now() + RETRY_INTERVAL),
            }
        }
    }
}
