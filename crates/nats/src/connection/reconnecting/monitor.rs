//! Logs each change of the reconnecting connection's state once, and records whether the server rejects the
//! credentials.

use std::sync::Arc;
use std::time::Instant;

use rhio_core::settings::nats::Endpoint;
use tracing::{debug, error, info, warn};

use super::server_errors::ServerErrors;
use crate::connection::raw::Lost;
use crate::connection::raw::connect::{ConnectError, EndpointFailure};
use crate::connection::servers::Servers;

pub(super) struct Monitor {
    servers: Arc<Servers>,
    /// The configured addresses.
    addresses: String,
    purpose: String,
    lost_at: Option<Instant>,
    /// Why the last attempts failed, as logged.
    failure: String,
}

impl Monitor {
    pub fn new(servers: Arc<Servers>, purpose: &str) -> Self {
        let addresses = servers.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Self { servers, addresses, purpose: purpose.to_owned(), lost_at: None, failure: String::new() }
    }

    pub fn connected(&mut self) {
        let servers = &self.addresses;
        let purpose = &self.purpose;
        self.failure.clear();
        if let Some(lost_at) = self.lost_at.take() {
            let seconds = lost_at.elapsed().as_secs_f64();
            info!(code = "nats_reconnected", %servers, purpose, "reconnected to NATS after {seconds:.1} s");
        } else {
            info!(code = "nats_connected", %servers, purpose, "connected to NATS");
        }
    }

    pub fn disconnected(&mut self, reason: &Lost) {
        let servers = &self.addresses;
        let purpose = &self.purpose;
        self.lost_at = Some(Instant::now());
        debug!(%reason, purpose, "NATS connection closed");
        warn!(code = "nats_disconnected", %servers, purpose, "lost the connection to NATS; reconnecting");
    }

    pub fn lame_duck(&self) {
        info!(
            code = "nats_lame_duck",
            servers = %self.addresses,
            purpose = self.purpose,
            "NATS server entered lame duck mode; rhio reconnects when it closes the connection"
        );
    }

    /// A round of attempts has failed. `failures` is empty if no server was tried, as with an unusable file.
    pub fn failed(&mut self, error: &ConnectError, failures: &[(Endpoint, EndpointFailure)], errors: &ServerErrors) {
        if failures.iter().any(|(_, failure)| matches!(failure, EndpointFailure::Dns(_))) {
            self.dns_failed();
        }
        let failure = if failures.is_empty() { error.to_string() } else { describe(failures) };
        let is_refused = failures.iter().any(|(_, failure)| matches!(failure, EndpointFailure::Unauthorized(_)));
        errors.set_auth_error(is_refused.then_some(failure.as_str()));
        if failure.is_empty() || failure == self.failure {
            return;
        }
        let purpose = &self.purpose;
        if is_refused {
            error!(
                code = "nats_login_failed",
                purpose,
                error = failure,
                "NATS authentication failed; retrying; check nats.credentials"
            );
        } else {
            warn!(
                code = "nats_connect_failed",
                purpose,
                error = %failure,
                "failed to connect to NATS; retrying; check the server and nats.endpoint"
            );
        }
        self.failure = failure;
    }

    fn dns_failed(&self) {
        if let Some(again) = self.servers.throttle("DNS error") {
            warn!(
                code = "nats_dns_failed",
                servers = %self.addresses,
                purpose = self.purpose,
                again,
                "failed to resolve the NATS host name; retrying; check nats.endpoint and DNS"
            );
        }
    }
}

/// Each server with its failure, in an order that does not depend on that of the attempts. DNS has its own event.
fn describe(failures: &[(Endpoint, EndpointFailure)]) -> String {
    let describe_one = |(endpoint, failure): &(Endpoint, EndpointFailure)| match failure {
        EndpointFailure::Dns(_) => None,
        EndpointFailure::Io(_) => Some(format!("{endpoint}: IO error: {failure}")),
        _ => Some(format!("{endpoint}: {failure}")),
    };
    let mut described: Vec<String> = failures.iter().filter_map(describe_one).collect();
    described.sort();
    described.dedup();
    described.join("; ")
}
