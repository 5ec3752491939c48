//! Finds each leaf node port through which other hosts can reach this site's streams without a login.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_nats::mirror::leaf::{Admission, Connector};
use rhio_replication::status::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};
use tracing::warn;

/// Also precedes the first test, whose connection would make a server ask for mirrors that are not attached yet.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two tests while a port is open, or does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The ports that were open when they last responded.
#[derive(Default)]
pub struct OpenPorts(Mutex<BTreeSet<String>>);

impl OpenPorts {
    /// One for each port, with the name of what it affects.
    pub fn conditions(&self) -> Vec<(String, Diagnostic)> {
        let open = Diagnostic::new(ErrorCode::LeafPortOpen, "any host can read and write the streams without a login");
        self.0.lock().iter().map(|port| (format!("leaf node port {port}"), open.clone())).collect()
    }

    /// Tests the ports at the start, and after each restart of NATS.
    pub(crate) async fn watch(&self, connector: &Connector) {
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
                if admission != Admission::Restricted {
                    retry_at = Some(Instant::now() + RETRY_INTERVAL);
                }
                self.record(&endpoint.to_string(), admission);
            }
        }
    }

    fn record(&self, port: &str, admission: Admission) {
        let mut open = self.0.lock();
        match admission {
            Admission::Anyone if open.insert(port.to_owned()) => warn!(
                code = "leaf_port_open",
                port, "the leaf node port admits any host without a login; close it as in docs/guides/mirrors.md"
            ),
            Admission::Restricted => open.retain(|other| other != port),
            Admission::Anyone | Admission::Unknown => {}
        }
    }
}
