//! Tests a relay as far as possible without a login, to find out why a node cannot connect. iroh does not tell: it never
//! dials a relay whose latency probe has failed.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::future::join_all;
use hyper::{Request, header};
use tokio::time::Instant;

use super::failure::{FailureKind, RelayFailure};
use super::http::{self, RequestHead, Response, Stream};
use super::login::ProtocolVersion;
use super::route::{Route, Way};

/// Covers the TLS handshake and one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A balancer that picks one of two relays at random goes unnoticed once in 2,048 times.
const INSTANCE_SAMPLES: usize = 12;

/// A relay that has responded.
#[derive(Debug)]
pub struct Reached {
    /// The time for a connection and the first request.
    pub took: Duration,
    /// Why an optional proxy failed, if only a direct connection worked.
    pub proxy_failure: Option<RelayFailure>,
}

impl Route {
    pub async fn probe(&self) -> Result<Reached, RelayFailure> {
        let proxied = match self.probe_via(self.way()).await {
            Err(failure) if self.has_optional_proxy() => failure,
            outcome => return outcome.map(|took| Reached { took, proxy_failure: None }),
        };
        match self.probe_via(Way::Direct).await {
            Ok(took) => Ok(Reached { took, proxy_failure: Some(proxied) }),
            // The relay is reachable without the proxy, so that is not the problem.
            Err(direct) if direct.kind == FailureKind::Tls => Err(direct),
            Err(direct) => {
                Err(self.failure(proxied.kind, format!("{}; without the proxy: {}", proxied.reason, direct.reason)))
            }
        }
    }

    /// How many of rhio's relays respond under this URL. Two nodes meet only at the same one.
    pub async fn count_instances(&self) -> usize {
        let responses = join_all((0..INSTANCE_SAMPLES).map(|_| self.get(self.way(), Request::get("/ping")))).await;
        let instances = responses.into_iter().filter_map(|response| response.ok()?.instance);
        instances.map(|instance| instance.id).collect::<BTreeSet<_>>().len()
    }

    /// Sends a node's first two requests. Any web server may answer the latency probe, but only a relay accepts the
    /// upgrade.
    async fn probe_via(&self, way: Way<'_>) -> Result<Duration, RelayFailure> {
        let not_a_relay = |why: String| {
            let path = self.ignored_path.as_ref();
            let path =
                path.map(|path| format!("; the URL's path {path} is not used, so give the relay a host of its own"));
            self.failure_via(way, FailureKind::Unreachable, format!("not a relay: {why}{}", path.unwrap_or_default()))
        };
        let begun = Instant::now();
        let status = self.get(way, Request::get("/ping")).await?.status;
        let took = begun.elapsed();
        if status != 200 {
            return Err(not_a_relay(format!("GET /ping returned HTTP {status} (an ingress must forward all paths)")));
        }
        let versions: Vec<_> = ProtocolVersion::ALL.iter().map(|version| version.to_str()).collect();
        let upgrade = Request::get("/relay")
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, BASE64.encode(&fastrand::u128(..).to_le_bytes()))
            .header(header::SEC_WEBSOCKET_PROTOCOL, versions.join(", "));
        let Response { status, protocol, .. } = self.get(way, upgrade).await?;
        if status == 101 && protocol.is_some_and(|chosen| versions.contains(&chosen.as_str())) {
            self.pause(way).end();
            return Ok(took);
        }
        Err(not_a_relay(format!(
            "the WebSocket upgrade at /relay returned HTTP {status} without a relay protocol (an ingress, and a proxy \
             that inspects TLS, must forward WebSockets)"
        )))
    }

    async fn get(&self, way: Way<'_>, head: RequestHead) -> Result<Response, RelayFailure> {
        let failed = |error: io::Error| match http::tls_failure(&error) {
            Some(error) => self.failure_via(way, FailureKind::Tls, format!("TLS handshake failed: {error}")),
            None => self.failure_via(way, FailureKind::Unreachable, error.to_string()),
        };
        let stream = match way {
            Way::Proxy(login) => {
                let opened = login.tunnel(&self.authority, &self.tls).await;
                opened.map_err(|error| self.failure(FailureKind::Proxy, error.to_string()))?
            }
            Way::Direct => http::connect(&self.authority).await.map_err(failed)?,
        };
        self.request(stream, head, Bytes::new()).await.map_err(failed)
    }

    /// Sends one request over a new connection to the relay.
    pub(super) async fn request(&self, stream: Stream, head: RequestHead, body: Bytes) -> io::Result<Response> {
        let host = self.url.port().and(Some(self.authority.as_str())).or(self.url.host_str()).unwrap_or_default();
        let head = head.header(header::HOST, host);
        let exchange = async move {
            let stream = match self.url.scheme() {
                "http" => stream,
                _ => http::start_tls(stream, &self.authority, &self.tls).await?,
            };
            http::exchange(stream, head, body).await
        };
        http::within(REQUEST_TIMEOUT, exchange).await
    }

    /// Names the proxy too, since it may have responded in the relay's place.
    fn failure_via(&self, way: Way<'_>, kind: FailureKind, reason: String) -> RelayFailure {
        match way {
            Way::Proxy(login) => self.failure(kind, format!("{reason}, through {}", login.proxy().name())),
            Way::Direct => self.failure(kind, reason),
        }
    }
}
