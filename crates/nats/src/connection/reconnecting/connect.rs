//! Opens the async-nats connection with the configured credentials, TLS and reconnect backoff.

use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_nats::{Auth, AuthError, ConnectErrorKind, ConnectOptions, rustls};
use data_encoding::BASE64URL_NOPAD;
use rhio_core::backoff::Backoff;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::{Credentials, Endpoint, Nats, Tls, Transport};

use super::Reconnecting;
use super::monitor::{Monitor, addresses};
use crate::connection::listener::shared::SharedListener;
use crate::connection::raw::connect::ConnectError;
use crate::connection::servers::Servers;
use crate::connection::{auth, tls};
use crate::fault::{is_auth_error, is_connection_limit};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The idle time before each PING. The third interval without a reply closes the connection, after 7.5 s. That is
/// before the raw connections time out, so the retry that they trigger does not send its first request into a dead
/// connection.
const PING_INTERVAL: Duration = Duration::from_millis(2_500);
/// How long connecting to one server may take, the handshake included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectSettings {
    /// Keep trying in the background if no server is reachable at first.
    pub retry_on_initial_connect: bool,
    /// The messages that a subscription buffers before it drops further ones. Default 65,536.
    pub subscription_capacity: usize,
}

impl Default for ConnectSettings {
    fn default() -> Self {
        Self { retry_on_initial_connect: false, subscription_capacity: 64 * 1024 }
    }
}

/// Connects as `rhio <purpose>`. The connection stops reconnecting once `owner` is dropped.
pub(crate) async fn connect(
    servers: &Arc<Servers>,
    purpose: &str,
    settings: ConnectSettings,
    owner: &Arc<SharedListener>,
) -> Result<Reconnecting, ConnectError> {
    let pins_server = servers.tls.as_ref().is_some_and(|tls| tls::pins_server(tls, &servers.endpoint));
    let monitor = Arc::new(Monitor::new(Arc::clone(servers), purpose, owner, pins_server));
    // The library uses one order of TLS handshake and `INFO`, for all servers and every reconnect.
    let client = if servers.endpoint.iter().any(|endpoint| endpoint.transport == Transport::TlsFirst) {
        attempt(&monitor, settings, true).await?
    } else if servers.endpoint.iter().all(Endpoint::is_websocket) {
        attempt(&monitor, settings, false).await?
    } else {
        tls::in_either_order(attempt(&monitor, settings, false), attempt(&monitor, settings, true)).await?
    };
    let server_errors = Arc::clone(&monitor.server_errors);
    Ok(Reconnecting { client, server_errors, pins_server, round_trip_start: Default::default() })
}

/// Tries each server once, with the TLS handshake before or after its `INFO`.
async fn attempt(
    monitor: &Arc<Monitor>,
    settings: ConnectSettings,
    tls_first: bool,
) -> Result<async_nats::Client, ConnectError> {
    let config: &Nats = &monitor.shared;
    let mut options = options(monitor, settings)?;
    // `pins_server` means that the CA file holds a server's own certificate, which the library's verifier rejects. Ours
    // is used only then, because with a custom verifier the library insists on loading the system's CAs.
    if monitor.pins_server {
        options = options.tls_client_config(tls::config(config.tls.as_ref()).await?);
    }
    if tls_first {
        options = options.tls_first();
    } else if config.tls.is_none() {
        // `verify_discovered_servers_by_ip` alone would require TLS.
        options = options.tls_optional();
    }
    if config.endpoint.iter().any(Endpoint::is_websocket) {
        // The library would dial them without a WebSocket.
        options = options.ignore_discovered_servers();
    }
    // For a WebSocket, the library requires TLS by the scheme alone.
    let url = |endpoint: &Endpoint| Endpoint { tls: endpoint.tls || config.tls.is_some(), ..endpoint.clone() }.url();
    let servers: Vec<_> = config.endpoint.iter().map(url).collect();
    let client = Box::pin(options.connect(servers)).await.map_err(|error| classify(config, &error))?;
    monitor.shared.set_tls_first(tls_first);
    Ok(client)
}

/// The library's options. Fails if a configured file is unusable.
fn options(monitor: &Arc<Monitor>, settings: ConnectSettings) -> Result<ConnectOptions, ConnectError> {
    let config: &Nats = &monitor.shared;
    rhio_tls::install_provider();

    let servers = Arc::clone(&monitor.shared);
    let mut options = ConnectOptions::with_auth_callback(move |nonce| log_in(servers.credentials(), nonce));
    if let Some(tls) = &config.tls {
        options = with_tls(options, tls)?;
    }
    if settings.retry_on_initial_connect {
        options = options.retry_on_initial_connect();
    }
    let events = Arc::clone(monitor);
    let attempts = Arc::clone(monitor);
    let delays = Arc::clone(monitor);
    let endpoints = config.endpoint.len();
    Ok(options
        .name(format!("rhio {}", monitor.purpose))
        .custom_inbox_prefix(&config.inbox_prefix)
        // As raw connections do.
        .verify_discovered_servers_by_ip()
        .max_reconnects(None)
        .ping_interval(PING_INTERVAL)
        .connection_timeout(CONNECT_TIMEOUT)
        .subscription_capacity(settings.subscription_capacity)
        .event_callback(move |event| {
            events.event(&event);
            async {}
        })
        // Chooses no server. It is the only callback that shows why the last attempt failed.
        .reconnect_to_server_callback(move |servers, _| {
            // The library notices that its client was dropped only while it is connected, and would otherwise keep
            // dialing.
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

/// The library reads these files at every connect. This check reports a bad one at once, with its key.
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
    auth.username = login.user;
    auth.password = exposed(login.pass);
    auth.token = exposed(login.auth_token);
    auth.jwt = exposed(login.jwt);
    auth.nkey = login.nkey;
    auth.signature = signature.transpose().map_err(AuthError::new)?;
    Ok(auth)
}

/// The delay before an attempt, counted from 1. Every server is tried once without a delay, unless the last connection
/// closed within a second (`was_short_lived`). Then the delay doubles with every round, less up to half as jitter.
fn backoff(attempt: usize, servers: usize, was_short_lived: bool) -> Duration {
    let round = attempt.saturating_sub(1) / servers.max(1) + usize::from(was_short_lived);
    let Some(doublings) = round.checked_sub(1) else { return Duration::ZERO };
    let wait = BACKOFF.delay(u32::try_from(doublings).unwrap_or(u32::MAX));
    wait.mul_f64(0.5 + fastrand::f64() / 2.0)
}

fn classify(config: &Nats, error: &async_nats::ConnectError) -> ConnectError {
    let servers = addresses(config);
    let reason = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => {
            ConnectError::Unauthorized { servers, reason }
        }
        ConnectErrorKind::Tls => ConnectError::Tls { servers, reason },
        _ if anyhow::Chain::new(error).any(is_tls) => ConnectError::Tls { servers, reason },
        _ if is_auth_error(&reason) => ConnectError::Unauthorized { servers, reason },
        _ if is_connection_limit(&reason) => ConnectError::ConnectionLimit { servers, reason },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_starts_at_once_doubles_and_is_bounded() {
        assert_eq!(backoff(1, 1, false), Duration::ZERO);
        assert_eq!(backoff(3, 3, false), Duration::ZERO);
        for (attempt, servers, max) in
            [(2, 1, 50), (3, 1, 100), (4, 3, 50), (7, 1, 1600), (8, 1, 2000), (usize::MAX, 1, 2000)]
        {
            let max = Duration::from_millis(max);
            for _ in 0..50 {
                let wait = backoff(attempt, servers, false);
                assert!(wait >= max / 2 && wait <= max, "attempt {attempt} of {servers}: {wait:?}");
            }
        }
        assert!(backoff(1, 1, true) > Duration::ZERO);
    }
}
