//! Tests a relay as far as possible without a login, to find out why a node cannot connect. iroh does not tell: it never
//! dials a relay whose latency probe has failed.

use std::io;
use std::time::Duration;

use data_encoding::BASE64;
use tokio::time::Instant;

use super::failure::{FailureKind, RelayFailure};
use super::http::{self, Response};
use super::login::ProtocolVersion;
use super::route::Route;
use super::tunnel::HttpProxy;

/// Covers the TLS handshake and one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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
        let proxied = match self.probe_via(self.proxy()).await {
            Err(failure) if self.proxy().is_some_and(|proxy| proxy.is_optional) => failure,
            outcome => return outcome.map(|took| Reached { took, proxy_failure: None }),
        };
        match self.probe_via(None).await {
            Ok(took) => Ok(Reached { took, proxy_failure: Some(proxied) }),
            // The relay is reachable without the proxy, so that is not the problem.
            Err(direct) if direct.kind == FailureKind::Tls => Err(direct),
            Err(direct) => {
                Err(self.failure(proxied.kind, format!("{}; without the proxy: {}", proxied.reason, direct.reason)))
            }
        }
    }

    /// Sends a node's first two requests. Any web server may answer the latency probe, but only a relay accepts the
    /// upgrade.
    async fn probe_via(&self, proxy: Option<&HttpProxy>) -> Result<Duration, RelayFailure> {
        let not_a_relay =
            |why: String| self.failure_via(proxy, FailureKind::Unreachable, format!("not a relay: {why}"));
        let begun = Instant::now();
        let status = self.get(proxy, "/ping", "").await?.status;
        let took = begun.elapsed();
        if status != 200 {
            return Err(not_a_relay(format!("GET /ping returned HTTP {status} (an ingress must forward all paths)")));
        }
        let versions: Vec<_> = ProtocolVersion::ALL.iter().map(|version| version.to_str()).collect();
        let upgrade = format!(
            "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {}\r\n\
             Sec-WebSocket-Protocol: {}\r\n",
            BASE64.encode(&fastrand::u128(..).to_le_bytes()),
            versions.join(", ")
        );
        let Response { status, protocol } = self.get(proxy, "/relay", &upgrade).await?;
        if status == 101 && protocol.is_some_and(|chosen| versions.contains(&chosen.as_str())) {
            self.pause(proxy).end();
            return Ok(took);
        }
        Err(not_a_relay(format!(
            "the WebSocket upgrade at /relay returned HTTP {status} without a relay protocol (an ingress must forward \
             WebSockets)"
        )))
    }

    async fn get(&self, proxy: Option<&HttpProxy>, path: &str, headers: &str) -> Result<Response, RelayFailure> {
        let failed = |error: io::Error| match http::tls_failure(&error) {
            Some(error) => self.failure_via(proxy, FailureKind::Tls, format!("TLS handshake failed: {error}")),
            None => self.failure_via(proxy, FailureKind::Unreachable, error.to_string()),
        };
        let mut stream = match proxy {
            Some(proxy) => {
                let opened = proxy.tunnel(&self.authority, &self.tls).await;
                opened.map_err(|error| self.failure(FailureKind::Proxy, error.to_string()))?
            }
            None => http::connect(&self.authority).await.map_err(failed)?,
        };
        let host = self.url.port().and(Some(self.authority.as_str())).or(self.url.host_str()).unwrap_or_default();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
        let exchange = async move {
            if self.url.scheme() != "http" {
                stream = http::start_tls(stream, &self.authority, &self.tls).await?;
            }
            http::exchange(&mut stream, &request).await
        };
        http::within(REQUEST_TIMEOUT, exchange).await.map_err(failed)
    }

    /// Names the proxy too, since it may have responded in the relay's place.
    fn failure_via(&self, proxy: Option<&HttpProxy>, kind: FailureKind, reason: String) -> RelayFailure {
        match proxy {
            Some(proxy) => self.failure(kind, format!("{reason}, through {}", proxy.name())),
            None => self.failure(kind, reason),
        }
    }
}
