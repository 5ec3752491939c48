//! The state that all connections of a client share: its settings and credentials, the servers that it has discovered,
//! the budgets for their buffers, and the throttles for logging their errors.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::budget::Budget;
use rhio_core::settings::address;
use rhio_core::settings::nats::{Credentials, Endpoint, Nats, Transport};
use rhio_core::text::without_digits;
use rhio_core::throttle::Throttle;

use super::eviction::Instance;
use super::idle::idle_interval;
use super::protocol::Dialect;
use super::protocol::info::ServerInfo;

/// The most discovered servers that are kept. One reachable server is enough.
const MAX_DISCOVERED: usize = 8;
/// How often the same error is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of throttled errors. They may name subjects, so their variety is unbounded.
const MAX_THROTTLES: usize = 100;
/// The bytes of all connections' read buffers. Each subscription has a connection, and so does each stream reader.
const READ_BUFFER_BYTES: usize = 4 << 20;
/// The capacity that all their write buffers keep between writes.
const WRITE_BUFFER_BYTES: usize = 3 << 20;

#[derive(Debug)]
pub struct Servers {
    /// Without the credentials, which can be replaced.
    settings: Nats,
    pub(super) dialect: Dialect,
    credentials: Mutex<Option<Credentials>>,
    /// The servers advertised in `INFO`, the most recent first.
    discovered: Mutex<Vec<Endpoint>>,
    /// The last server needed the TLS handshake before its `INFO`.
    tls_first: AtomicBool,
    /// By error message, without its digits.
    throttles: Mutex<HashMap<String, Throttle<Instant>>>,
    /// With high availability, the subjects through which a standby process can make NATS close this one's connections.
    pub(crate) replica: OnceLock<Instance>,
    /// The publications and subscriptions that poll their streams.
    pub(crate) pollers: AtomicUsize,
    pub(super) read_buffers: Arc<Budget>,
    pub(super) write_buffers: Arc<Budget>,
}

impl Deref for Servers {
    type Target = Nats;

    fn deref(&self) -> &Nats {
        &self.settings
    }
}

impl Servers {
    pub fn new(settings: Nats) -> Arc<Self> {
        Self::speaking(Dialect::Client, settings)
    }

    /// The endpoints are leaf node ports.
    pub(crate) fn for_leaf(settings: Nats) -> Arc<Self> {
        Self::speaking(Dialect::Leaf, settings)
    }

    fn speaking(dialect: Dialect, mut settings: Nats) -> Arc<Self> {
        let credentials = Mutex::new(settings.credentials.take());
        Arc::new(Self {
            settings,
            dialect,
            credentials,
            discovered: Mutex::default(),
            tls_first: AtomicBool::default(),
            throttles: Mutex::default(),
            replica: OnceLock::new(),
            pollers: AtomicUsize::default(),
            read_buffers: Budget::new(READ_BUFFER_BYTES),
            write_buffers: Budget::new(WRITE_BUFFER_BYTES),
        })
    }

    /// The longest interval between two checks of an idle stream or connection.
    pub(crate) fn idle_interval(&self) -> Duration {
        idle_interval(self.pollers.load(Ordering::Relaxed))
    }

    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.credentials.lock().clone()
    }

    pub(crate) fn set_credentials(&self, credentials: Option<Credentials>) {
        *self.credentials.lock() = credentials;
    }

    pub(crate) fn is_tls_first(&self) -> bool {
        self.tls_first.load(Ordering::Relaxed)
    }

    /// Records whether TLS came before `INFO`, so that the next connection need not detect it.
    pub(crate) fn set_tls_first(&self, tls_first: bool) {
        self.tls_first.store(tls_first, Ordering::Relaxed);
    }

    /// Records the servers that an `INFO` advertises. Earlier ones stay as a fallback, because this server may only
    /// have lost its route to them.
    pub fn discover(&self, info: &ServerInfo) {
        let configured = &self.settings.endpoint;
        // A WebSocket usually leads through a proxy, and what servers advertise would bypass it.
        if configured.iter().any(Endpoint::is_websocket) || self.dialect == Dialect::Leaf {
            return;
        }
        let is_first = configured.iter().any(|configured| configured.transport == Transport::TlsFirst);
        let transport = if is_first { Transport::TlsFirst } else { Transport::Tcp };
        // Advertised addresses have no scheme, so they inherit the configured endpoints' TLS.
        let tls = configured.iter().any(|configured| configured.tls);
        let urls = info.connect_urls.iter().flatten().filter_map(|url| address::parse(url).ok());
        let advertised = urls.map(|(other, _)| other).filter(|other| !other.is_websocket());
        let advertised =
            advertised.map(|other| Endpoint { tls: tls || other.tls, transport: transport.clone(), ..other });
        let is_configured = |other: &Endpoint| {
            configured.iter().any(|configured| configured.host == other.host && configured.port == other.port)
        };
        let mut advertised: Vec<Endpoint> = advertised.filter(|other| !is_configured(other)).collect();
        fastrand::shuffle(&mut advertised);
        let mut discovered = self.discovered.lock();
        discovered.retain(|other| !advertised.contains(other));
        advertised.append(&mut discovered);
        advertised.truncate(MAX_DISCOVERED);
        *discovered = advertised;
    }

    /// The servers to try, in this order, when no configured one accepts.
    pub fn discovered(&self) -> Vec<Endpoint> {
        self.discovered.lock().clone()
    }

    /// Logs a server error, throttled. Not every such error fails a request that would report it.
    pub fn log_error(&self, error: &str) {
        if let Some(again) = self.throttle(error) {
            tracing::warn!(
                code = "nats_server_error",
                error,
                again,
                "NATS server returned an error; check this user's permissions and the server's log"
            );
        }
    }

    /// Counts an error. If it is to be logged, returns how often it was suppressed since it last was.
    pub fn throttle(&self, error: &str) -> Option<u64> {
        // Subjects may differ only in their numbers, as those of acknowledgements do.
        let kind = without_digits(error);
        let mut throttles = self.throttles.lock();
        let is_full = throttles.len() >= MAX_THROTTLES;
        let throttle = throttles.entry(kind.clone()).or_insert(Throttle::new(LOG_INTERVAL));
        let suppressed = throttle.suppressed();
        if !throttle.allow(Instant::now()) {
            return None;
        }
        if is_full {
            throttles.retain(|other, _| *other == kind);
        }
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(urls: &[&str]) -> ServerInfo {
        let urls = urls.iter().map(|url| (*url).to_owned()).collect();
        ServerInfo { connect_urls: Some(urls), ..ServerInfo::default() }
    }

    fn urls(servers: &Servers) -> Vec<String> {
        servers.discovered().iter().map(Endpoint::url).collect()
    }

    #[test]
    fn discovered_servers_are_bounded_and_the_latest_come_first() {
        let servers = Servers::new(Nats::default());
        servers.discover(&info(&["localhost:4222", "10.0.0.1:4222", "[::1]:5222", "tls://b", "ws://c", "", "a b"]));
        let mut first = urls(&servers);
        first.sort();
        assert_eq!(first, ["nats://10.0.0.1:4222", "nats://[::1]:5222", "tls://b:4222"]);
        servers.discover(&info(&["10.0.0.2:4222"]));
        servers.discover(&ServerInfo::default());
        assert_eq!((urls(&servers).len(), urls(&servers)[0].as_str()), (4, "nats://10.0.0.2:4222"));
        let many: Vec<String> = (0..100).map(|number| format!("many-{number}")).collect();
        servers.discover(&info(&many.iter().map(String::as_str).collect::<Vec<_>>()));
        assert!(urls(&servers).len() == MAX_DISCOVERED && urls(&servers).iter().all(|url| url.contains("many-")));
    }

    #[test]
    fn discovered_servers_inherit_tls() {
        let endpoint = vec![Endpoint { tls: true, ..Endpoint::default() }];
        let servers = Servers::new(Nats { endpoint, ..Nats::default() });
        servers.discover(&info(&["10.0.0.1:4222"]));
        assert_eq!(urls(&servers), ["tls://10.0.0.1:4222"]);
    }

    #[test]
    fn errors_that_differ_only_in_digits_share_a_throttle() {
        let servers = Servers::new(Nats::default());
        assert_eq!(["a 1", "a 2", "b"].map(|error| servers.throttle(error)), [Some(0), None, Some(0)]);
    }
}
