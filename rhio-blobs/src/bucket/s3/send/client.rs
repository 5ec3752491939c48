//! The HTTP client.

use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{Certificate, Client, Url, redirect};

use super::super::words::words;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most headers of a response.
const MAX_HEADERS: usize = 2048;

/// A client for requests to this endpoint.
pub(in super::super) fn client(endpoint: &Url, ca_pem: Option<&[u8]>) -> Result<Client, String> {
    // The same as everywhere in this program; who has chosen before is not overruled.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder()
        .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        // An object may have as many attributes as fit into its 2 KiB, and each is one.
        .http1_max_headers(MAX_HEADERS)
        // Several connections carry more than several requests on one.
        .http1_only()
        // A signature is for one host.
        .redirect(redirect::Policy::none())
        // Content is what is stored, also when it is compressed.
        .no_gzip()
        .no_brotli()
        .no_deflate()
        .no_zstd();
    if endpoint.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(pem) = ca_pem {
        builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem).map_err(|e| words(&e))?);
    }
    if is_loopback(endpoint) {
        builder = builder.no_proxy();
    }
    builder.build().map_err(|e| words(&e))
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
