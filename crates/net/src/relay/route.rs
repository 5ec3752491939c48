//! The way to one relay: directly, through an HTTP proxy, or through a proxy with a direct connection as the fallback.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use iroh::{RelayConfig, RelayUrl};
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::failure::{FailureKind, RelayFailure};
use super::http::{self, Stream};
use super::proxy_login::ProxyLogin;
use super::tunnel::HttpProxy;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Longer, because a proxy logs each request.
const PROXY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PAUSES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// How long the preferred way is tried alone. iroh gives up on a relay's latency probe after 3 s.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Route {
    pub(super) url: RelayUrl,
    /// The relay's `host:port`.
    pub(super) authority: String,
    /// The path of the configured URL, which is not used.
    pub(super) ignored_path: Option<String>,
    pub(super) login: Option<Arc<ProxyLogin>>,
    /// Verifies the relay and the proxy, with the roots that iroh uses.
    pub(super) tls: Arc<ClientConfig>,
    /// Whether to try a direct connection before an optional proxy. A proxy may open tunnels that do not work, as one
    /// that intercepts TLS does.
    pub(super) prefers_direct: AtomicBool,
    has_logged_fallback: AtomicBool,
    pub(super) is_metered: bool,
    /// Whether iroh asks the relay for this node's public address.
    pub(super) discovers_address: AtomicBool,
    direct_pause: Pause,
    proxy_pause: Pause,
}

/// How a connection reaches the relay.
#[derive(Clone, Copy, Debug)]
pub(super) enum Way<'a> {
    Direct,
    Proxy(&'a ProxyLogin),
}

/// `host:port`, as in a CONNECT request.
pub(super) fn authority(relay: &RelayUrl) -> Option<String> {
    Some(format!("{}:{}", relay.host_str()?, relay.port_or_known_default()?))
}

impl Route {
    /// `None` if the URL has no host.
    pub(super) fn new(
        url: RelayUrl,
        login: Option<Arc<ProxyLogin>>,
        tls: Arc<ClientConfig>,
        is_metered: bool,
    ) -> Option<Self> {
        let authority = authority(&url)?;
        Some(Self {
            url,
            authority,
            ignored_path: None,
            login,
            tls,
            prefers_direct: false.into(),
            has_logged_fallback: false.into(),
            is_metered,
            discovers_address: (!is_metered).into(),
            direct_pause: Pause::default(),
            proxy_pause: Pause::default(),
        })
    }

    pub(crate) fn url(&self) -> &RelayUrl {
        &self.url
    }

    pub fn proxy(&self) -> Option<HttpProxy> {
        self.login.as_ref().map(|login| login.proxy())
    }

    pub(super) fn has_optional_proxy(&self) -> bool {
        self.proxy().is_some_and(|proxy| proxy.is_optional)
    }

    pub(super) fn retry_login(&self) {
        if let Some(login) = &self.login {
            login.retry_now();
            self.proxy_pause.end();
        }
    }

    /// The way that is configured.
    pub(super) fn way(&self) -> Way<'_> {
        self.login.as_deref().map_or(Way::Direct, Way::Proxy)
    }

    /// The relay's entry in iroh's list.
    pub(crate) fn config(&self) -> RelayConfig {
        let discovery = self.discovers_address.load(Ordering::Relaxed).then(Default::default);
        RelayConfig::new(self.url.clone(), discovery)
    }

    /// Resolves the name of the first hop, so that a slow name server does not count against a later timeout.
    pub async fn resolve(&self) {
        let proxy = self.proxy().and_then(|proxy| proxy.server.ok());
        // A probe reports the failure.
        let _ = http::resolve(proxy.as_ref().map_or(&self.authority, |proxy| &proxy.authority)).await;
    }

    pub(super) fn failure(&self, kind: FailureKind, reason: String) -> RelayFailure {
        RelayFailure { relay: self.url.origin().ascii_serialization(), kind, reason }
    }

    /// Connects to the relay, and retries until `deadline`.
    pub(super) async fn connect(&self, deadline: Instant) -> Option<Stream> {
        let Some(proxy) = self.proxy().filter(|proxy| proxy.is_optional) else {
            return self.retry(self.way(), deadline, &Notify::new()).await;
        };
        let prefers_direct = self.prefers_direct.load(Ordering::Relaxed);
        let (first, second) = if prefers_direct { (Way::Direct, self.way()) } else { (self.way(), Way::Direct) };
        let failed = Notify::new();
        let fallback = async {
            let _ = timeout(HEAD_START, failed.notified()).await;
            self.retry(second, deadline, &Notify::new()).await
        };
        let (stream, used) = tokio::select! {
            biased;
            Some(stream) = self.retry(first, deadline, &failed) => (stream, first),
            Some(stream) = fallback => (stream, second),
            else => return None,
        };
        if matches!(used, Way::Direct) && !self.has_logged_fallback.swap(true, Ordering::Relaxed) {
            tracing::info!(
                code = "relay_proxy_bypassed",
                relay = self.authority,
                proxy = proxy.name(),
                "connected to the relay directly, because the environment's proxy failed or was slow; see 'rhio check'"
            );
        }
        Some(stream)
    }

    /// Tries one way until `deadline`, or until it is paused. Notifies `failed` of each failure.
    async fn retry(&self, way: Way<'_>, deadline: Instant, failed: &Notify) -> Option<Stream> {
        let pause = self.pause(way);
        let interval = if matches!(way, Way::Direct) { RETRY_INTERVAL } else { PROXY_RETRY_INTERVAL };
        while !pause.is_active() {
            let attempt = match way {
                Way::Direct => http::connect(&self.authority).await.map_err(|error| (error.to_string(), true)),
                Way::Proxy(login) => {
                    let opened = login.tunnel(&self.authority, &self.tls).await;
                    opened.map_err(|error| (error.to_string(), error.is_transient))
                }
            };
            let (error, is_transient) = match attempt {
                Ok(stream) => {
                    pause.end();
                    return Some(stream);
                }
                Err(failure) => failure,
            };
            failed.notify_one();
            if self.is_metered || !is_transient {
                pause.extend();
            }
            if pause.is_active() || Instant::now() + interval >= deadline {
                tracing::debug!(relay = self.authority, error, "failed to connect to the relay");
                break;
            }
            sleep(interval).await;
        }
        failed.notify_one();
        None
    }

    pub(super) fn pause(&self, way: Way<'_>) -> &Pause {
        match way {
            Way::Direct => &self.direct_pause,
            Way::Proxy(_) => &self.proxy_pause,
        }
    }
}

/// A backoff across iroh's requests, after a proxy's refusal or any failure on a metered link. It holds when the pause
/// ends, and its length.
#[derive(Debug, Default)]
pub(super) struct Pause(Mutex<Option<(Instant, Duration)>>);

impl Pause {
    fn is_active(&self) -> bool {
        self.0.lock().is_some_and(|(until, _)| Instant::now() < until)
    }

    /// Starts the next, longer pause. Concurrent failures count once.
    fn extend(&self) {
        let mut pause = self.0.lock();
        let length = match *pause {
            Some((until, _)) if Instant::now() < until => return,
            Some((_, length)) => PAUSES.after(length),
            None => PAUSES.min,
        };
        *pause = Some((Instant::now() + length, length));
    }

    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_metered_route_does_not_retry_at_once() {
        let taken = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = taken.local_addr().expect("an address");
        drop(taken);
        let tls = iroh::tls::CaTlsConfig::default().client_config(rhio_tls::provider());
        let url = format!("http://{address}").parse().expect("an address");
        let route = Route::new(url, None, Arc::new(tls.expect("a configuration")), true).expect("a host");
        let deadline = Instant::now() + PAUSES.max;
        assert!(route.connect(deadline).await.is_none());
        assert!(Instant::now() < deadline - PAUSES.min, "one attempt");
        let _relay = TcpListener::bind(address).await.expect("the port is free again");
        *route.direct_pause.0.lock() = Some((deadline, PAUSES.max));
        assert!(route.connect(deadline).await.is_none(), "no attempt");
        route.direct_pause.end();
        assert!(route.connect(deadline).await.is_some());
    }
}
