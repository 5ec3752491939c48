//! The transport over HTTP and HTTPS, and the certificates that it trusts: those of the system, a private CA, or one
//! pinned server certificate.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, Response};
use reqwest::Url;
use reqwest::redirect::Policy;
use rustls::ClientConfig;

use super::error::Error;
use super::transport::{Body, Sending, Transport};

/// Includes the DNS lookup, which takes 5 s for a silent name server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(12);

/// A node's HTTP API. Redirects are not followed, so the token goes nowhere else.
#[derive(Clone)]
pub struct HttpTransport {
    client: reqwest::Client,
    base: String,
    /// The address without credentials, for errors.
    name: String,
    bearer: Option<HeaderValue>,
}

impl HttpTransport {
    /// For `http://host:port`, `https://host:port` or `host:port`, followed by a path if a proxy serves the node below one.
    /// `token` is the node's `api.token`; listing works without it, unless the node has `api.require_token`.
    ///
    /// # Errors
    /// When the address or the token is malformed, or TLS cannot be set up.
    pub fn new(url: &str, token: Option<&str>) -> Result<Self, Error> {
        Self::with_trust(url, token, None)
    }

    /// Like [`new`](Self::new), for a node whose certificate the system's CAs have not issued.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn with_trust(url: &str, token: Option<&str>, trust: Option<&Trust>) -> Result<Self, Error> {
        let full = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let url = Url::parse(&full).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        let mut url = url.ok_or_else(|| Error::Invalid("invalid API URL; expected http://host:port".to_owned()))?;
        url.set_query(None);
        url.set_fragment(None);
        let bearer = token.map(|token| HeaderValue::from_str(&format!("Bearer {token}"))).transpose();
        let mut bearer =
            bearer.map_err(|_| Error::Invalid("the API token has a character that HTTP does not allow".to_owned()))?;
        bearer.iter_mut().for_each(|bearer| bearer.set_sensitive(true));

        rhio_tls::install_provider();
        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("rhio-client/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(Policy::none())
            .http1_only();
        if url.scheme() == "http" {
            // Without TLS the system's certificates need not exist.
            builder = builder.tls_certs_only([]);
        } else if let Some(trust) = trust {
            builder = builder.tls_backend_preconfigured(trust.client_config());
        }
        if is_loopback(&url) {
            builder = builder.no_proxy();
        }
        let name = url.origin().ascii_serialization();
        let client = builder.build().map_err(|error| Error::Connection(failure(&name, &error)))?;
        Ok(Self { client, base: url.as_str().trim_end_matches('/').to_owned(), name, bearer })
    }

    async fn exchange(&self, request: Request<Body>) -> io::Result<Response<Body>> {
        let (mut head, body) = request.into_parts();
        let url = format!("{}{}", self.base, head.uri.path_and_query().map_or("/", |path| path.as_str()));
        head.headers.extend(self.bearer.clone().map(|bearer| (AUTHORIZATION, bearer)));
        let has_body = !matches!(head.method, Method::GET | Method::HEAD | Method::DELETE);
        let mut sending = self.client.request(head.method, url).headers(head.headers);
        if has_body {
            sending = sending.body(reqwest::Body::wrap_stream(body));
        }
        let mut received = sending.send().await.map_err(|error| failure(&self.name, &error))?;
        let status = received.status();
        let headers = std::mem::take(received.headers_mut());
        let name = self.name.clone();
        let mut response =
            Response::new(Body::from_stream(received.bytes_stream().map_err(move |error| failure(&name, &error))));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }
}

impl Transport for HttpTransport {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(self.exchange(request))
    }
}

impl std::fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpTransport").field("url", &self.name).finish_non_exhaustive()
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Reports the innermost cause. The outer ones add little, and quote the URL with its credentials.
fn failure(name: &str, error: &reqwest::Error) -> io::Error {
    let cause = anyhow::Chain::new(error).last().unwrap_or(error);
    let cause = explain_tls_error(cause.to_string());
    match error.is_connect() {
        true => io::Error::new(io::ErrorKind::ConnectionRefused, format!("failed to connect to {name}: {cause}")),
        false => io::Error::other(format!("the connection to {name} failed: {cause}")),
    }
}

/// Certificates that replace the system's CAs.
///
/// A server that presents one of them is accepted under any name and at any date: the certificate is pinned. Any other
/// server needs a valid certificate that one of them has issued.
#[derive(Clone, Debug)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Trusts the certificates of a PEM file.
    ///
    /// # Errors
    /// When it has none, or is malformed.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        let config = rhio_key::trust::client_config(pem).map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Self(Arc::new(config)))
    }

    /// For rhio's own HTTP clients. Not a stable API.
    #[doc(hidden)]
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.0)
    }
}

/// Rewords the one TLS error that rustls reports only by an internal name. Not a stable API.
#[doc(hidden)]
pub fn explain_tls_error(cause: String) -> String {
    match cause.contains("CaUsedAsEndEntity") {
        true => "the server's certificate is marked as a CA; issue it with basicConstraints=CA:FALSE".to_owned(),
        false => cause,
    }
}
