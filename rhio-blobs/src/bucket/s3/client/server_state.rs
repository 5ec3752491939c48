//! The state that all buckets of one S3 server share, including the HTTP client and its choice of proxy.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hyper_util::client::proxy::matcher::Matcher;
use parking_lot::Mutex;
use reqwest::{Certificate, Client, Url, redirect};

use super::credentials::CredentialCache;
use super::error_chain::error_chain;
use super::retry::Retrier;
use crate::bucket::s3::config::S3Config;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of headers in a response.
const MAX_HEADERS: usize = 2048;

#[derive(Debug)]
pub(crate) struct ServerState {
    pub(super) http: Client,
    pub(crate) endpoint: Url,
    pub(crate) config: S3Config,
    pub(crate) credentials: CredentialCache,
    pub(crate) retrier: Retrier,
    /// When each bucket was last listed. Any failure that may affect a whole bucket removes its entry.
    pub(crate) last_listed: Mutex<HashMap<String, Instant>>,
}

impl ServerState {
    /// Fails if TLS cannot be set up.
    pub(crate) fn new(endpoint: Url, config: S3Config) -> Result<Self, String> {
        Ok(Self {
            http: http_client(&endpoint, config.ca_pem.as_deref())?,
            credentials: CredentialCache::new(&config.login, config.ca_pem.as_deref()),
            endpoint,
            config,
            retrier: Retrier::default(),
            last_listed: Mutex::default(),
        })
    }
}

fn http_client(endpoint: &Url, ca_pem: Option<&[u8]>) -> Result<Client, String> {
    rhio_tls::install_provider();
    let mut builder = Client::builder()
        .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(rhio_dial::HttpResolver)
        .connect_timeout(CONNECT_TIMEOUT)
        // Each metadata entry is a header, and 2 KiB of metadata can hold many.
        .http1_max_headers(MAX_HEADERS)
        // Parallel connections have more throughput than streams on one connection.
        .http1_only()
        // A signature is valid for one host only.
        .redirect(redirect::Policy::none())
        // Objects must be read as stored, even if they are compressed.
        .no_gzip()
        .no_brotli()
        .no_deflate()
        .no_zstd();
    if endpoint.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(pem) = ca_pem {
        builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem).map_err(|e| error_chain(&e))?);
    }
    if is_loopback(endpoint) {
        builder = builder.no_proxy();
    }
    builder.build().map_err(|e| error_chain(&e))
}

/// The host and port of the proxy that the client of `endpoint` uses for `url`. Never its credentials.
pub(super) fn proxy(endpoint: &Url, url: &Url) -> Option<String> {
    if is_loopback(endpoint) {
        return None;
    }
    let proxy = Matcher::from_system().intercept(&url.as_str().parse().ok()?)?;
    let host = proxy.uri().host()?;
    Some(proxy.uri().port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")))
}

fn is_loopback(endpoint: &Url) -> bool {
    let host = endpoint.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}
