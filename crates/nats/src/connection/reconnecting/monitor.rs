//! Logs the events of the async-nats connection, and records the errors that explain its timeouts. Repeated events are
//! throttled, and their log field `again` counts those that were suppressed.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_nats::{ClientError, ConnectErrorKind, Event, Server, ServerError};
use parking_lot::Mutex;
use rhio_core::settings::nats::Nats;

use super::server_errors::ServerErrors;
use crate::connection::listener::shared::SharedListener;
use crate::connection::protocol::denied::Denied;
use crate::connection::servers::Servers;
use crate::connection::tls;
use crate::fault::is_auth_error;

/// After a connection that lasted less than this, the next attempt backs off.
const SHORT_LIVED: Duration = Duration::from_secs(1);

pub(super) fn addresses(config: &Nats) -> String {
    config.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Logs each change of one connection's state once.
pub(super) struct Monitor {
    servers: String,
    pub purpose: String,
    /// The state that all connections of the client share.
    pub shared: Arc<Servers>,
    pub server_errors: Arc<ServerErrors>,
    /// Lives as long as any clone of the client.
    owner: Weak<SharedListener>,
    /// Whether the CA file held the server's own certificate when the connection was configured.
    pub pins_server: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connected: Option<Instant>,
    lost: Option<Instant>,
    was_connected: bool,
    /// Why the last attempts failed, as logged.
    failure: String,
}

impl Monitor {
    pub fn new(shared: Arc<Servers>, purpose: &str, owner: &Arc<SharedListener>, pins_server: bool) -> Self {
        let servers = addresses(&shared);
        let purpose = purpose.into();
        let owner = Arc::downgrade(owner);
        Self { servers, purpose, shared, server_errors: Arc::default(), owner, pins_server, state: Mutex::default() }
    }

    pub fn is_dropped(&self) -> bool {
        self.owner.strong_count() == 0
    }

    pub fn is_short_lived(&self) -> bool {
        self.state.lock().connected.is_some_and(|since| since.elapsed() < SHORT_LIVED)
    }

    pub fn event(&self, event: &Event) {
        let servers = &self.servers;
        let purpose = &self.purpose;
        match event {
            Event::Disconnected if self.is_dropped() => {}
            Event::Connected => {
                let mut state = self.state.lock();
                state.connected = Some(Instant::now());
                state.failure.clear();
                self.server_errors.set_auth_error(None);
                if let Some(lost) = state.lost.take() {
                    let seconds = lost.elapsed().as_secs_f64();
                    tracing::info!(
                        code = "nats_reconnected",
                        %servers,
                        purpose,
                        "reconnected to NATS after {seconds:.1} s"
                    );
                } else if !state.was_connected {
                    tracing::info!(code = "nats_connected", %servers, purpose, "connected to NATS");
                }
                state.was_connected = true;
            }
            Event::Disconnected => {
                let mut state = self.state.lock();
                if state.lost.is_none() {
                    state.lost = Some(Instant::now());
                    tracing::warn!(
                        code = "nats_disconnected",
                        %servers,
                        purpose,
                        "lost the connection to NATS; reconnecting"
                    );
                }
            }
            Event::LameDuckMode => tracing::info!(
                code = "nats_lame_duck",
                %servers,
                purpose,
                "NATS server entered lame duck mode; rhio reconnects when it closes the connection"
            ),
            Event::SlowConsumer(id) => {
                if let Some(again) = self.shared.throttle("slow consumer") {
                    tracing::warn!(
                        code = "nats_slow_consumer",
                        %servers,
                        purpose,
                        sid = id,
                        again,
                        "slow consumer: dropped messages of a NATS subscription; check this process's CPU load"
                    );
                }
            }
            Event::ServerError(ServerError::Other(text)) => {
                if let Some(denied) = Denied::read(text.as_bytes()) {
                    self.server_errors.record_denial(&denied, &self.shared.inbox_prefix);
                }
                self.log_error(text);
            }
            Event::ServerError(error) => self.log_error(&error.to_string()),
            // `attempt` logs failed attempts with their reasons, but does not see this one.
            Event::ClientError(ClientError::Other(text)) if *text == ConnectErrorKind::Dns.to_string() => {
                if let Some(again) = self.shared.throttle(text) {
                    tracing::warn!(
                        code = "nats_dns_failed",
                        %servers,
                        purpose,
                        again,
                        "failed to resolve the NATS host name; retrying; check nats.endpoint and DNS"
                    );
                }
            }
            _ => {}
        }
    }

    fn log_error(&self, text: &str) {
        let servers = &self.servers;
        let purpose = &self.purpose;
        if let Some(again) = self.shared.throttle(text) {
            tracing::warn!(
                code = "nats_server_error",
                %servers,
                purpose,
                error = text,
                again,
                "NATS server returned an error; check this user's permissions and the server's log"
            );
        }
    }

    /// Called before each attempt, with the outcome of the previous ones.
    pub fn attempt(&self, servers: &[Server]) {
        let errors = servers.iter().filter_map(|server| Some((&server.addr, server.last_error.as_ref()?)));
        // Not the whole URL, which may hold anything that a server has advertised.
        let failures = errors.map(|(address, error)| format!("{}:{}: {error}", address.host(), address.port()));
        let mut failures: Vec<String> = failures.collect();
        failures.sort();
        let failure = failures.join("; ");
        let mut state = self.state.lock();
        if failure.is_empty() || failure == state.failure {
            return;
        }
        let purpose = &self.purpose;
        if is_auth_error(&failure) {
            self.server_errors.set_auth_error(Some(&failure));
            tracing::error!(
                code = "nats_login_failed",
                purpose,
                error = failure,
                "NATS authentication failed; retrying; check nats.credentials"
            );
        } else {
            self.server_errors.set_auth_error(None);
            // The server has closed without an `INFO` because it expects TLS first, or has answered TLS in plain text.
            let is_mismatch = failure.contains("got nothing") || tls::is_plain_text(&failure);
            let hint = if is_mismatch { " (if the server's handshake_first has changed, restart rhio)" } else { "" };
            tracing::warn!(
                code = "nats_connect_failed",
                purpose,
                error = %format_args!("{failure}{hint}"),
                "failed to connect to NATS; retrying; check the server and nats.endpoint"
            );
        }
        state.failure = failure;
    }
}
