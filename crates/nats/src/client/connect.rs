//! Connections to NATS: authentication, TLS, several servers, and reconnecting for as long as it takes.

use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use async_nats::rustls;
use async_nats::{Auth, AuthError, ClientError, ConnectErrorKind, ConnectOptions, Event, Server, ServerError};
use data_encoding::BASE64URL_NOPAD;
use rhio_core::backoff::Backoff;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::{Credentials, Endpoint, Nats, Tls, Transport};

use super::Client;
use crate::connection::listener::shared::Inbound;
use crate::connection::pool::Pool;
use crate::connection::protocol::denied::Denied;
pub use crate::connection::raw::connect::ConnectError;
use crate::connection::reconnecting::server_errors::ServerErrors;
use crate::connection::servers::Servers;
use crate::connection::{auth, handshake, tls};
use crate::fault::{is_crowded, is_refusal};

/// The backoff between rounds of attempts to reconnect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// A connection that lasted shorter than this does not count as success: the next attempt waits.
const SHORT_LIVED: Duration = Duration::from_secs(1);
/// Idle time before each PING. The third interval without a reply ends the connection, after 7.5 s. That is before the raw
/// connections give up, so the retry that they trigger does not send its first request into a dead connection.
const PING_INTERVAL: Duration = Duration::from_millis(2_500);
/// How long connecting to one server may take, the handshake included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How a connection is meant to be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectSettings {
    /// Do not fail when no server answers now, but go on trying in the background.
    pub retry_on_initial_connect: bool,
    /// Messages that wait for a slow reader of a subscription before some are dropped. Default 65,536.
    pub subscription_capacity: usize,
}

impl Default for ConnectSettings {
    fn default() -> Self {
        Self { retry_on_initial_connect: false, subscription_capacity: 64 * 1024 }
    }
}

/// Connects to NATS. The client shows up there as `rhio <purpose>`, reconnects by itself for ever, and logs when it
/// loses the connection and when it has it again.
///
/// # Errors
/// When a file is of no use; and, unless the connection is to be made in the background, when no server takes us.
pub async fn connect(config: &Nats, purpose: &str, settings: ConnectSettings) -> Result<Client, ConnectError> {
    if let Some(file @ Credentials::CredsFile(_)) = &config.credentials {
        auth::login(Some(file), None).await?;
    }
    let known = Servers::new(config.clone());
    let inbound = Inbound::new(Arc::clone(&known), settings.subscription_capacity);
    let pins_server = config.tls.as_ref().is_some_and(|tls| tls::pins_server(tls, &config.endpoint));
    let watch = Arc::new(Watch::new(Arc::clone(&known), purpose, &inbound, pins_server));
    // The library keeps to one order of handshake and `INFO`, for all servers and every reconnect.
    let sdk = if config.endpoint.iter().any(|endpoint| endpoint.transport == Transport::TlsFirst) {
        attempt(&watch, settings, true).await?
    } else if config.endpoint.iter().all(Endpoint::is_websocket) {
        attempt(&watch, settings, false).await?
    } else {
        handshake::either(attempt(&watch, settings, false), attempt(&watch, settings, true)).await?
    };
    let server_errors = Arc::clone(&watch.server_errors);
    let (home, polls, barrier, gate) = Default::default();
    Ok(Client { sdk, pool: Pool::new(known), inbound, home, server_errors, polls, barrier, gate, pins_server })
}

/// Tries each server once, with the TLS handshake before or after its `INFO`.
async fn attempt(
    watch: &Arc<Watch>,
    settings: ConnectSettings,
    tls_first: bool,
) -> Result<async_nats::Client, ConnectError> {
    let config: &Nats = &watch.known;
    let mut options = options(config, &watch.purpose, settings, Arc::clone(watch))?;
    // The library's own verifier refuses a self-signed server certificate. Ours is not used otherwise, because with it the
    // library insists on reading the system's CAs.
    if watch.pins_server {
        options = options.tls_client_config(tls::config(config.tls.as_ref()).await?);
    }
    if tls_first {
        options = options.tls_first();
    }
    if config.endpoint.iter().any(Endpoint::is_websocket) {
        // The library would dial them without a WebSocket.
        options = options.ignore_discovered_servers();
    }
    // For a WebSocket, the library requires TLS by the scheme alone.
    let url = |endpoint: &Endpoint| Endpoint { tls: endpoint.tls || config.tls.is_some(), ..endpoint.clone() }.url();
    let servers: Vec<_> = config.endpoint.iter().map(url).collect();
    let sdk = Box::pin(options.connect(servers)).await.map_err(|error| explain(config, &error))?;
    watch.known.note_tls_first(tls_first);
    Ok(sdk)
}

/// What [`connect`] connects with, to change before connecting.
///
/// # Errors
/// When a file that the configuration names is of no use.
fn options(
    config: &Nats,
    purpose: &str,
    settings: ConnectSettings,
    watch: Arc<Watch>,
) -> Result<ConnectOptions, ConnectError> {
    // Several crates of ours use rustls. With one provider compiled in it finds that by itself; this holds also when a
    // dependency brings another one. An error means that it is set already.
    let _ = rustls::crypto::ring::default_provider().install_default();

    let servers = Arc::clone(&watch.known);
    let mut options = ConnectOptions::with_auth_callback(move |nonce| log_in(servers.credentials(), nonce));
    if let Some(tls) = &config.tls {
        options = with_tls(options, tls)?;
    }
    if settings.retry_on_initial_connect {
        options = options.retry_on_initial_connect();
    }
    let (events, attempts, delays) = (Arc::clone(&watch), Arc::clone(&watch), watch);
    let endpoints = config.endpoint.len();
    Ok(options
        .name(format!("rhio {purpose}"))
        .custom_inbox_prefix(&config.inbox_prefix)
        .max_reconnects(None)
        .ping_interval(PING_INTERVAL)
        .connection_timeout(CONNECT_TIMEOUT)
        .subscription_capacity(settings.subscription_capacity)
        .event_callback(move |event| {
            events.event(&event);
            async {}
        })
        // Chooses no server; it is the only place where the library tells why the last attempt failed.
        .reconnect_to_server_callback(move |servers, _| {
            // The library notices that its client was dropped only while it is connected, and would otherwise dial for ever.
            let is_dropped = attempts.is_dropped();
            if !is_dropped {
                attempts.attempt(&servers);
            }
            async move { if is_dropped { std::future::pending().await } else { None } }
        })
        .reconnect_delay_callback(move |attempt| backoff(attempt, endpoints, delays.is_short_lived())))
}

fn with_tls(options: ConnectOptions, tls: &Tls) -> Result<ConnectOptions, ConnectError> {
    let mut options = options.require_tls(true);
    if let Some(ca) = &tls.ca {
        check_pem("nats.tls.ca", ca, "CERTIFICATE")?;
        options = options.add_root_certificates(ca.clone());
    }
    if let Some(client) = &tls.client {
        check_pem("nats.tls.cert", &client.cert, "CERTIFICATE")?;
        check_pem("nats.tls.key", &client.key, "PRIVATE KEY")?;
        options = options.add_client_certificate(client.cert.clone(), client.key.clone());
    }
    Ok(options)
}

/// The library reads these files on every connect; this is to say at once, and clearly, what is wrong with one.
fn check_pem(key: &'static str, path: &Path, kind: &str) -> Result<(), ConnectError> {
    let failed = |reason: String| ConnectError::File { key, path: path.into(), reason };
    let text = std::fs::read_to_string(path).map_err(|error| failed(format!("cannot be read: {error}")))?;
    if text.lines().any(|line| line.starts_with("-----BEGIN") && line.contains(kind)) {
        Ok(())
    } else {
        Err(failed(format!("contains no {} in PEM format", kind.to_lowercase())))
    }
}

/// Called for every connection, so that it gets the current credentials.
async fn log_in(credentials: Option<Credentials>, nonce: Vec<u8>) -> Result<Auth, AuthError> {
    let nonce = String::from_utf8_lossy(&nonce);
    let login = auth::login(credentials.as_ref(), Some(&nonce)).await.map_err(AuthError::new)?;
    let exposed = |secret: Option<Secret>| secret.map(|secret| secret.expose().to_owned());
    let signature = login.sig.map(|signature| BASE64URL_NOPAD.decode(signature.expose().as_bytes()));
    let mut auth = Auth::new();
    (auth.username, auth.password, auth.token) = (login.user, exposed(login.pass), exposed(login.auth_token));
    (auth.jwt, auth.nkey) = (exposed(login.jwt), login.nkey);
    auth.signature = signature.transpose().map_err(AuthError::new)?;
    Ok(auth)
}

/// How long to wait before an attempt, the first being 1. All servers are tried once before any waiting; then the wait
/// doubles with every round, and is cut by up to a half at random, so that many clients do not come back all at once.
fn backoff(attempt: usize, servers: usize, after_short_life: bool) -> Duration {
    let round = attempt.saturating_sub(1) / servers.max(1) + usize::from(after_short_life);
    let Some(doublings) = round.checked_sub(1) else { return Duration::ZERO };
    let wait = BACKOFF.delay(u32::try_from(doublings).unwrap_or(u32::MAX));
    wait.mul_f64(0.5 + fastrand::f64() / 2.0)
}

fn explain(config: &Nats, error: &async_nats::ConnectError) -> ConnectError {
    let servers = addresses(config);
    let reason = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    let mut causes = std::iter::successors(error.source(), |cause: &&(dyn StdError + 'static)| (*cause).source());
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => {
            ConnectError::Refused { servers, reason }
        }
        ConnectErrorKind::Tls => ConnectError::Tls { servers, reason },
        _ if causes.any(is_tls) => ConnectError::Tls { servers, reason },
        _ if is_refusal(&reason) => ConnectError::Refused { servers, reason },
        _ if is_crowded(&reason) => ConnectError::Crowded { servers, reason },
        _ => ConnectError::Unreachable { servers, reason },
    }
}

fn is_tls(cause: &(dyn StdError + 'static)) -> bool {
    let socket = match cause.downcast_ref() {
        Some(tokio_websockets::Error::Io(error)) => Some(error),
        _ => cause.downcast_ref::<io::Error>(),
    };
    socket.and_then(io::Error::get_ref).is_some_and(|inside| inside.is::<rustls::Error>())
}

fn addresses(config: &Nats) -> String {
    config.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Watches one connection and logs what an operator should know, each thing once.
struct Watch {
    servers: String,
    purpose: String,
    /// The same with their settings, and what they say to other connections.
    known: Arc<Servers>,
    server_errors: Arc<ServerErrors>,
    /// Lives as long as any clone of the client.
    owner: Weak<Inbound>,
    pins_server: bool,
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
    fn new(known: Arc<Servers>, purpose: &str, owner: &Arc<Inbound>, pins_server: bool) -> Self {
        let (servers, purpose, owner) = (addresses(&known), purpose.into(), Arc::downgrade(owner));
        Self { servers, purpose, known, server_errors: Arc::default(), owner, pins_server, state: Mutex::default() }
    }

    fn is_dropped(&self) -> bool {
        self.owner.strong_count() == 0
    }

    fn is_short_lived(&self) -> bool {
        self.state.lock().connected.is_some_and(|since| since.elapsed() < SHORT_LIVED)
    }

    fn event(&self, event: &Event) {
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
    fn attempt(&self, servers: &[Server]) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_starts_at_once_doubles_and_is_bounded() {
        assert_eq!(backoff(1, 1, false), Duration::ZERO);
        assert_eq!(backoff(3, 3, false), Duration::ZERO);
        for (attempt, servers, most) in
            [(2, 1, 50), (3, 1, 100), (4, 3, 50), (7, 1, 1600), (8, 1, 2000), (usize::MAX, 1, 2000)]
        {
            let most = Duration::from_millis(most);
            for _ in 0..50 {
                let wait = backoff(attempt, servers, false);
                assert!(wait >= most / 2 && wait <= most, "attempt {attempt} of {servers}: {wait:?}");
            }
        }
        assert!(backoff(1, 1, true) > Duration::ZERO);
    }
}
