//! Opens a tunnel through a site's HTTP proxy with CONNECT. The proxy resolves the relay's name.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use rhio_core::secret::Secret;
use rustls::ClientConfig;
use thiserror::Error;

use super::http::{self, Stream, Tunnel};

/// Covers TLS with the proxy, and the proxy's own connection to the relay.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpProxy {
    /// The configuration key or environment variable that names it.
    pub source: &'static str,
    /// The error says why the value is unusable, as in "has port 0", without quoting it.
    pub server: Result<ProxyServer, &'static str>,
    /// Whether to connect directly when the proxy fails.
    pub is_optional: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyServer {
    /// `host:port`.
    pub authority: String,
    pub has_tls: bool,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<Secret>,
}

/// It quotes nothing that the proxy sent, which could echo the credentials.
#[derive(Clone, Debug, Error)]
#[error("{reason}")]
pub(super) struct TunnelError {
    reason: String,
    /// False if the proxy has refused. It would refuse again, so retries back off.
    pub(super) is_transient: bool,
    /// The proxy's HTTP status, if it has responded.
    pub(super) status: Option<u16>,
}

impl TunnelError {
    pub(super) fn is_unauthorized(&self) -> bool {
        matches!(self.status, Some(401 | 407))
    }
}

impl HttpProxy {
    /// The proxy's address and source, without credentials.
    pub fn name(&self) -> String {
        match &self.server {
            Ok(server) => format!("proxy {} ({})", server.authority, self.source),
            Err(_) => self.source.to_owned(),
        }
    }

    /// Opens a tunnel to `host:port`.
    pub(super) async fn tunnel(&self, target: &str, tls: &Arc<ClientConfig>) -> Result<Stream, TunnelError> {
        let error = |what: String, is_transient| TunnelError {
            reason: format!("{} {what}", self.name()),
            is_transient,
            status: None,
        };
        let server = self.server.as_ref().map_err(|why| error(format!("is invalid: it {why}"), false))?;
        let stream = http::connect(&server.authority).await.map_err(|e| error(format!("is unreachable: {e}"), true))?;
        let requested = http::within(TUNNEL_TIMEOUT, server.request(stream, target, tls)).await;
        let tunnel = requested.map_err(|e| {
            let why = http::tls_failure(&e).unwrap_or_else(|| e.to_string());
            error(format!("did not open a tunnel: {why}"), true)
        })?;
        let status = match tunnel {
            Tunnel::Open(stream) => return Ok(stream),
            Tunnel::Refused { status } => status,
        };
        let meaning = match status {
            401 | 407 if server.authorization.is_some() => "rejected the credentials",
            401 | 407 => "requires credentials",
            403 => "forbids CONNECT to the relay",
            500.. => "cannot reach the relay",
            _ => "refused CONNECT",
        };
        Err(TunnelError { status: Some(status), ..error(format!("{meaning} (HTTP {status})"), status >= 500) })
    }
}

impl ProxyServer {
    async fn request(&self, stream: Stream, target: &str, tls: &Arc<ClientConfig>) -> io::Result<Tunnel> {
        let stream = if self.has_tls { http::start_tls(stream, &self.authority, tls).await? } else { stream };
        let mut head = Request::connect(target).header(HOST, target);
        if let Some(authorization) = &self.authorization {
            head = head.header(PROXY_AUTHORIZATION, authorization.expose());
        }
        http::open_tunnel(stream, head).await
    }
}
