//! The NATS servers as a client knows them: how they are reached, by the settings, and what they have said since, over
//! any of its connections. That is where others of their cluster are, and what they have against us.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::settings::address;
use rhio_core::settings::nats::{Credentials, Endpoint, Nats, Transport};
use rhio_core::text::without_digits;
use rhio_core::throttle::Throttle;

use super::eviction::Replica;
use super::idle::idle_interval;
use super::protocol::info::ServerInfo;

/// Servers that are remembered beside those of the settings: one that is there is enough.
const MAX_OTHERS: usize = 8;
/// How often the same error is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of throttled errors. They may name subjects, so their variety is unbounded.
const MAX_THROTTLES: usize = 100;

/// The servers. What is set about them can be read here as in the settings.
#[derive(Debug)]
pub struct Servers {
    /// Without the credentials, which can be replaced.
    settings: Nats,
    credentials: Mutex<Option<Credentials>>,
    /// Those that servers have told of, the last ones first.
    others: Mutex<Vec<Endpoint>>,
    /// A server was found to want the TLS handshake first.
    tls_first: AtomicBool,
    /// By error message, without its digits.
    throttles: Mutex<HashMap<String, Throttle<Instant>>>,
    /// Set with high availability.
    pub(crate) replica: OnceLock<Replica>,
    /// The publications and subscriptions that poll their streams.
    pub(crate) pollers: AtomicUsize,
}

impl Deref for Servers {
    type Target = Nats;

    fn deref(&self) -> &Nats {
        &self.settings
    }
}

impl Servers {
    /// Those of the settings, which have said nothing yet.
    pub fn new(mut settings: Nats) -> Arc<Self> {
        let (others, tls_first, throttles, pollers) = Default::default();
        let credentials = Mutex::new(settings.credentials.take());
        Arc::new(Self { settings, credentials, others, tls_first, throttles, replica: OnceLock::new(), pollers })
    }

    /// The longest interval between two checks of an idle stream or connection.
    pub(crate) fn idle_interval(&self) -> Duration {
        idle_interval(self.pollers.load(Ordering::Relaxed))
    }

    /// What the next connection logs in with.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.credentials.lock().clone()
    }

    pub(crate) fn set_credentials(&self, credentials: Option<Credentials>) {
        *self.credentials.lock() = credentials;
    }

    /// Whether the last server that was reached wanted the TLS handshake first.
    pub(crate) fn is_tls_first(&self) -> bool {
        self.tls_first.load(Ordering::Relaxed)
    }

    /// Notes that, so that the next connection need not detect it.
    pub(crate) fn note_tls_first(&self, tls_first: bool) {
        self.tls_first.store(tls_first, Ordering::Relaxed);
    }

    /// Notes where a server says that those of its cluster are. Others that were told of before stay behind them: this
    /// one may only have lost sight of them.
    pub fn hear(&self, info: &ServerInfo) {
        let named = &self.settings.endpoint;
        // A WebSocket usually leads through a proxy, and what servers advertise would bypass it.
        if named.iter().any(Endpoint::is_websocket) {
            return;
        }
        let is_first = named.iter().any(|named| named.transport == Transport::TlsFirst);
        let transport = if is_first { Transport::TlsFirst } else { Transport::Tcp };
        // They are told without a scheme: where TLS is asked for by name, it is asked for there, too.
        let tls = named.iter().any(|named| named.tls);
        let urls = info.connect_urls.iter().flatten().filter_map(|url| address::parse(url).ok());
        let told = urls.map(|(other, _)| other).filter(|other| !other.is_websocket());
        let told = told.map(|other| Endpoint { tls: tls || other.tls, transport: transport.clone(), ..other });
        let is_named =
            |other: &Endpoint| named.iter().any(|named| named.host == other.host && named.port == other.port);
        let mut told: Vec<Endpoint> = told.filter(|other| !is_named(other)).collect();
        fastrand::shuffle(&mut told);
        let mut others = self.others.lock();
        others.retain(|other| !told.contains(other));
        told.append(&mut others);
        told.truncate(MAX_OTHERS);
        *others = told;
    }

    /// Servers to try when none of the settings takes us, in this order.
    pub fn others(&self) -> Vec<Endpoint> {
        self.others.lock().clone()
    }

    /// Logs a server error, throttled. Not every such error fails a request that would report it.
    pub fn complain(&self, error: &str) {
        if let Some(again) = self.due(error) {
            tracing::warn!(
                code = "nats_server_error",
                error,
                again,
                "NATS server returned an error; check this user's permissions and the server's log"
            );
        }
    }

    /// Counts an error. If it is to be logged, returns how often it was suppressed since it last was.
    pub fn due(&self, error: &str) -> Option<u64> {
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
        servers.others().iter().map(Endpoint::url).collect()
    }

    #[test]
    fn servers_that_others_tell_of_are_remembered_within_bounds_and_the_last_ones_first() {
        let servers = Servers::new(Nats::default());
        servers.hear(&info(&["localhost:4222", "10.0.0.1:4222", "[::1]:5222", "tls://b", "ws://c", "", "a b"]));
        let mut first = urls(&servers);
        first.sort();
        assert_eq!(first, ["nats://10.0.0.1:4222", "nats://[::1]:5222", "tls://b:4222"]);
        servers.hear(&info(&["10.0.0.2:4222"]));
        servers.hear(&ServerInfo::default());
        assert_eq!((urls(&servers).len(), urls(&servers)[0].as_str()), (4, "nats://10.0.0.2:4222"));
        let many: Vec<String> = (0..100).map(|number| format!("many-{number}")).collect();
        servers.hear(&info(&many.iter().map(String::as_str).collect::<Vec<_>>()));
        assert!(urls(&servers).len() == MAX_OTHERS && urls(&servers).iter().all(|url| url.contains("many-")));
    }

    #[test]
    fn tls_that_is_asked_for_by_name_is_asked_for_everywhere() {
        let endpoint = vec![Endpoint { tls: true, ..Endpoint::default() }];
        let servers = Servers::new(Nats { endpoint, ..Nats::default() });
        servers.hear(&info(&["10.0.0.1:4222"]));
        assert_eq!(urls(&servers), ["tls://10.0.0.1:4222"]);
    }

    #[test]
    fn errors_that_differ_only_in_digits_share_a_throttle() {
        let servers = Servers::new(Nats::default());
        assert_eq!(["a 1", "a 2", "b"].map(|words| servers.due(words)), [Some(0), None, Some(0)]);
    }
}
