//! Requests over HTTP: the status, and commands.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use reqwest::redirect::Policy;
use reqwest::{Method, Response, Url};
use rhio_api::model::{Failure, Outcome};
use rhio_api::operations::HttpOp;
use rhio_client::datasets::{Trust, explain_tls_error};
use rhio_config::{Config, Secret};
use rhio_key::redact::{self, REDACTED};
use tokio::time::timeout;

use super::reply::{COMMAND_TIMEOUT, MAX_RESPONSE_LEN, STATUS_TIMEOUT, StatusError, StatusReply, decode_outcome};
use crate::error_chain::root_cause;
use crate::node_key;
use crate::server::request::Request;

const PATH: &str = HttpOp::Status.path();
/// Covers two silent name servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(11);

/// A reusable client of one node.
#[derive(Clone, Debug)]
pub struct Http {
    client: reqwest::Client,
    url: Url,
    /// The address, without credentials or path.
    pub name: String,
    token: Option<Secret>,
    /// The pinned certificate, if this is the configured node's port.
    pub trust: Option<Trust>,
}

impl Http {
    /// Prepares for requests to `http://host:port` or `https://host:port`; `host:port` means the former. A path is
    /// the node's prefix at a reverse proxy.
    pub fn new(base: &str, config: &Config) -> Result<Self, StatusError> {
        let bad = || StatusError::Address(redact::quotable(base).unwrap_or_else(|| REDACTED.into()));
        let full = if base.contains("://") { base.to_owned() } else { format!("http://{base}") };
        let mut url = Url::parse(&full).map_err(|_| bad())?;
        if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
            return Err(bad());
        }
        let path = format!("{}{PATH}", url.path().trim_end_matches('/'));
        url.set_path(&path);
        url.set_query(None);
        url.set_fragment(None);
        // A password in the address is not shown.
        let name = format!("{}://{}", url.scheme(), url.host_str().unwrap_or_default());
        let name = url.port().map_or(name.clone(), |port| format!("{name}:{port}"));
        let trust = pinned_certificate(&url, config)?;
        let client = client(&url, trust.as_ref(), Policy::default())
            .map_err(|error| StatusError::NoResponse { from: name.clone(), reason: root_cause(&error) })?;
        Ok(Self { client, url, name, token: config.api_token.clone(), trust })
    }

    /// The node of this configuration, on this machine. Without an API token, its key opens the status.
    pub fn local(config: &Config) -> Result<Self, StatusError> {
        let address = match config.http_bind_address {
            // A node that listens on all addresses is reached on loopback.
            None => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Some(IpAddr::V4(address)) if address.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Some(IpAddr::V6(address)) if address.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            Some(address) => address,
        };
        let scheme = if config.api_tls.is_some() { "https" } else { "http" };
        let http = Self::new(&format!("{scheme}://{}", SocketAddr::new(address, config.http_bind_port)), config)?;
        let from_key = || node_key::load(config).ok().map(|identity| rhio_key::status_token(&identity.key));
        Ok(Self { token: http.token.or_else(from_key), ..http })
    }

    /// Requests the status. The token is sent only if the node asks for it, because it displaces a proxy's credentials.
    pub async fn status(&self) -> Result<StatusReply, StatusError> {
        self.resolve().await;
        match (self.status_with(HeaderMap::new()).await, self.token.as_ref().and_then(bearer)) {
            (Err(StatusError::Unauthorized(_)), Some(headers)) => self.status_with(headers).await,
            (outcome, _) => outcome,
        }
    }

    /// Whether the node shows its status to a client without a token.
    pub(crate) async fn is_open(&self) -> bool {
        self.status_with(HeaderMap::new()).await.is_ok()
    }

    /// Keeps a slow name server from using up a request's timeout. The request reports a failure.
    async fn resolve(&self) {
        let _ = timeout(LOOKUP_TIMEOUT, rhio_dial::lookup(self.url.host_str().unwrap_or_default(), 0)).await;
    }

    /// The response headers of `HEAD /` on another port of this host. Sends no token, and follows no redirect.
    pub(crate) async fn probe(&self, port: u16) -> Option<HeaderMap> {
        let mut url = self.url.join("/").ok()?;
        url.set_port(Some(port)).ok()?;
        let response = client(&url, self.trust.as_ref(), Policy::none()).ok()?.head(url).send().await.ok()?;
        Some(response.headers().clone())
    }

    async fn status_with(&self, headers: HeaderMap) -> Result<StatusReply, StatusError> {
        let unexpected = |reason: String| StatusError::Unexpected { from: self.name.clone(), reason };
        let sent = self.client.get(self.url.clone()).headers(headers).send().await;
        let response = sent.map_err(|error| {
            // A connection was made, so a server is listening.
            if error.is_request() && !error.is_connect() && !error.is_timeout() {
                unexpected(root_cause(&error))
            } else {
                self.no_response(&error)
            }
        })?;
        let status = response.status();
        if !status.is_success() {
            if response.headers().get(WWW_AUTHENTICATE).is_some_and(|value| value.as_bytes().starts_with(b"Bearer")) {
                return Err(StatusError::Unauthorized(self.name.clone()));
            }
            let failure = serde_json::from_slice::<Failure>(&self.body(response).await.unwrap_or_default());
            let detail = failure.map(|failure| format!(": {}", failure.error)).unwrap_or_default();
            return Err(unexpected(format!("{status} for {PATH}{detail}")));
        }
        StatusReply::decode(&self.name, &self.body(response).await?)
    }

    async fn body(&self, mut response: Response) -> Result<Vec<u8>, StatusError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.no_response(&error))? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > MAX_RESPONSE_LEN {
                let reason = format!("the body exceeds {MAX_RESPONSE_LEN} bytes");
                return Err(StatusError::Unexpected { from: self.name.clone(), reason });
            }
        }
        Ok(bytes)
    }

    fn no_response(&self, error: &reqwest::Error) -> StatusError {
        let reason = if error.is_timeout() {
            format!("timed out after {} s", STATUS_TIMEOUT.as_secs())
        } else {
            explain_tls_error(root_cause(error))
        };
        StatusError::NoResponse { from: self.name.clone(), reason }
    }

    /// Sends a command. Redirects are not followed, so that tokens go nowhere else.
    pub async fn command(&self, request: &Request, token: &Secret) -> Result<Outcome, String> {
        let route = request.verb.spec().route;
        let (path, body) = request.path_and_body();
        let (path, query) = path.split_once('?').map_or((path.as_str(), None), |(path, query)| (path, Some(query)));
        let mut url = self.url.clone();
        url.set_query(query);
        url.set_path(&format!("{}{path}", self.url.path().strip_suffix(PATH).unwrap_or_default()));
        let mut headers = bearer(token).ok_or("the API token has a character that HTTP does not allow")?;
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let method = route.method.as_str().parse::<Method>().map_err(|error| error.to_string())?;
        let no_response = |error: reqwest::Error| format!("no response from {}: {}", self.name, root_cause(&error));
        self.resolve().await;
        let sending = client(&url, self.trust.as_ref(), Policy::none()).map_err(no_response)?.request(method, url);
        let response =
            sending.headers(headers).body(body).timeout(COMMAND_TIMEOUT).send().await.map_err(no_response)?;
        let status = response.status();
        let body = self.body(response).await.map_err(|error| error.to_string())?;
        decode_outcome(&self.name, status, &body)
    }
}

fn bearer(token: &Secret) -> Option<HeaderMap> {
    let mut value = HeaderValue::from_str(&format!("Bearer {}", token.expose())).ok()?;
    value.set_sensitive(true);
    Some(HeaderMap::from_iter([(AUTHORIZATION, value)]))
}

/// The configured certificate, if `url` is the configured port on this machine. It rarely names that address.
fn pinned_certificate(url: &Url, config: &Config) -> Result<Option<Trust>, StatusError> {
    let is_own_host = is_local(url) || ip(url).is_some_and(|ip| config.http_bind_address == Some(ip));
    let is_own = is_own_host && url.scheme() == "https" && url.port_or_known_default() == Some(config.http_bind_port);
    let Some(files) = config.api_tls.as_ref().filter(|_| is_own) else { return Ok(None) };
    let failed = |reason: String| StatusError::Certificate(format!("{}: {reason}", files.cert.display()));
    let pem = rhio_config::read_file(&files.cert).map_err(|error| failed(error.to_string()))?;
    Trust::from_pem(&pem).map(Some).map_err(|error| failed(error.to_string()))
}

fn client(url: &Url, trust: Option<&Trust>, redirects: Policy) -> reqwest::Result<reqwest::Client> {
    rhio_tls::install_provider();
    let mut builder = reqwest::Client::builder()
        .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(rhio_dial::HttpResolver)
        .timeout(STATUS_TIMEOUT)
        .connect_timeout(STATUS_TIMEOUT)
        .redirect(redirects)
        .http1_only();
    if url.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(trust) = trust {
        builder = builder.tls_backend_preconfigured(trust.client_config());
    }
    if is_local(url) {
        builder = builder.no_proxy();
    }
    builder.build()
}

fn is_local(url: &Url) -> bool {
    url.host_str() == Some("localhost") || ip(url).is_some_and(|ip| ip.is_loopback())
}

fn ip(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_all_their_forms() {
        let url = |base: &str| Http::new(base, &Config::default()).map(|http| (http.url.to_string(), http.name)).ok();
        let pair = |url: &str, name: &str| Some((url.to_owned(), name.to_owned()));
        assert_eq!(url("localhost:3000"), pair("http://localhost:3000/api/v1/status", "http://localhost:3000"));
        assert_eq!(url("http://[::1]:3000/"), pair("http://[::1]:3000/api/v1/status", "http://[::1]:3000"));
        assert_eq!(
            url("https://me:secret@x.example/rhio?a#b"),
            pair("https://me:secret@x.example/rhio/api/v1/status", "https://x.example")
        );
        let local = |address: Option<&str>| {
            let http_bind_address = address.map(|a| a.parse().unwrap());
            Http::local(&Config { http_bind_address, http_bind_port: 1, ..Config::default() }).unwrap().name
        };
        assert_eq!((local(None), local(Some("0.0.0.0"))), ("http://127.0.0.1:1".into(), "http://127.0.0.1:1".into()));
        assert_eq!(
            (local(Some("::")), local(Some("192.0.2.7"))),
            ("http://[::1]:1".into(), "http://192.0.2.7:1".into())
        );
        for bad in ["", "ftp://x", "http://", "a b"] {
            assert_eq!(url(bad), None, "{bad}");
        }
    }
}
