//! Logs the events of the async-nats connection, and records the errors that explain its timeouts.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_nats::{ClientError, ConnectErrorKind, Event, Server, ServerError};
use parking_lot::Mutex;
use rhio_core::settings::nats::Nats;

use super::server_errors::ServerErrors;
use crate::connection::handshake;
use crate::connection::listener::shared::Inbound;
use crate::connection::protocol::denied::Denied;
use crate::connection::servers::Servers;
use crate::fault::is_refusal;

/// After a connection that lasted less than this, the next attempt backs off.
const SHORT_LIVED: Duration = Duration::from_secs(1);

/// The configured endpoints, separated by commas.
pub(super) fn addresses(config: &Nats) -> String {
    config.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Watches one connection and logs what an operator should know, each thing once.
pub(super) struct Watch {
    servers: String,
    pub purpose: String,
    /// The same with their settings, and what they say to other connections.
    pub known: Arc<Servers>,
    pub server_errors: Arc<ServerErrors>,
    /// Lives as long as any clone of the client.
    owner: Weak<Inbound>,
    pub pins_server: bool,
    state: Mutex<WatchState>,
}

#[derive(Default)]
struct WatchState {
    connected: Option<Instant>,
    lost: Option<Instant>,
    was_connected: bool,
    /// Why the last attempts failed, as logged.
    failure: String,
}

impl Watch {
    pub fn new(known: Arc<Servers>, purpose: &str, owner: &Arc<Inbound>, pins_server: bool) -> Self {
        let (servers, purpose, owner) = (addresses(&known), purpose.into(), Arc::downgrade(owner));
        Self { servers, purpose, known, server_errors: Arc::default(), owner, pins_server, state: Mutex::default() }
    }

    pub fn is_dropped(&self) -> bool {
        self.owner.strong_count() == 0
    }

    pub fn is_short_lived(&self) -> bool {
        self.state.lock().connected.is_some_and(|since| since.elapsed() < SHORT_LIVED)
    }

    pub fn event(&self, event: &Event) {
        let (servers, purpose) = (&self.servers, &self.purpose);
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
                if let Some(again) = self.known.due("slow consumer") {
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
                    self.server_errors.record_denial(&denied, &self.known.inbox_prefix);
                }
                self.complain(text);
            }
            Event::ServerError(error) => self.complain(&error.to_string()),
            // Failed attempts are logged by `attempt`, with their reasons; but for this one it is not told any.
            Event::ClientError(ClientError::Other(text)) if *text == ConnectErrorKind::Dns.to_string() => {
                if let Some(again) = self.known.due(text) {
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

    fn complain(&self, text: &str) {
        let (servers, purpose) = (&self.servers, &self.purpose);
        if let Some(again) = self.known.due(text) {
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

    /// Called before each attempt, with what became of the last one.
    pub fn attempt(&self, servers: &[Server]) {
        let mut failures: Vec<String> = servers
            .iter()
            .filter_map(|server| {
                let error = server.last_error.as_ref()?;
                // Never the whole address: the library keeps what a server advertises, whatever is in there.
                Some(format!("{}:{}: {error}", server.addr.host(), server.addr.port()))
            })
            .collect();
        failures.sort();
        let failure = failures.join("; ");
        let mut state = self.state.lock();
        if failure.is_empty() || failure == state.failure {
            return;
        }
        let purpose = &self.purpose;
        if is_refusal(&failure) {
            self.server_errors.set_auth_error(Some(&failure));
            tracing::error!(
                code = "nats_login_failed",
                purpose,
                error = failure,
                "NATS authentication failed; retrying; check nats.credentials"
            );
        } else {
            self.server_errors.set_auth_error(None);
            let is_mismatch = failure.contains("got nothing") || handshake::is_plain_text(&failure);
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
