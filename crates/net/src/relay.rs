//! Relays, which connect nodes without a direct path. This file loads their CA certificates and builds the route to
//! each. [`login`] and [`address_discovery`] are parts of the relay server.

pub mod address_discovery;
pub mod failure;
mod http;
pub mod login;
pub(crate) mod metered;
pub(crate) mod monitor;
pub mod probe;
pub(crate) mod proxy;
mod proxy_login;
pub mod route;
pub(crate) mod sponsor;
pub mod tunnel;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use iroh::tls::CaTlsConfig;
use iroh::{RelayUrl, RelayUrlParseError};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use thiserror::Error;

use proxy_login::ProxyLogin;
use route::Route;
use tunnel::HttpProxy;

#[derive(Debug, Error)]
pub enum RelayError {
    #[error("cannot load certificates from {}: {reason}", .path.display())]
    Certificate { path: PathBuf, reason: String },
    #[error("invalid relay URL {0}")]
    Url(String),
    #[error("failed to configure TLS for relays: {0}")]
    Tls(std::io::Error),
}

/// The certificates in a PEM file. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, RelayError> {
    let invalid = |reason: String| RelayError::Certificate { path: path.to_owned(), reason };
    let found = CertificateDer::pem_file_iter(path).map_err(|e| invalid(e.to_string()))?;
    let found: Vec<_> = found.collect::<Result<_, _>>().map_err(|e| invalid(e.to_string()))?;
    if found.is_empty() { Err(invalid("the file contains no PEM certificate".to_owned())) } else { Ok(found) }
}

/// The CA certificates that this host trusts: those of `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Parses a relay's URL and drops its path, because iroh probes `/ping` at the root.
pub(crate) fn parse_url(text: &str) -> Result<RelayUrl, RelayUrlParseError> {
    let mut url = (*text.parse::<RelayUrl>()?).clone();
    url.set_path("/");
    Ok(url.into())
}

/// The route to each relay, in order. `proxies` is keyed by the items of `relays`, and `roots` add to the public ones.
pub fn routes(
    relays: &[String],
    proxies: &BTreeMap<String, HttpProxy>,
    roots: &[CertificateDer<'static>],
    is_metered: bool,
) -> Result<Arc<[Route]>, RelayError> {
    let roots = CaTlsConfig::default().with_extra_roots(roots.iter().cloned());
    let tls = roots.client_config(rhio_tls::provider()).map_err(RelayError::Tls)?;
    let tls = Arc::new(tls);
    let mut logins: Vec<Arc<ProxyLogin>> = Vec::new();
    let mut login_at = |proxy: &HttpProxy| {
        let known = logins.iter().find(|login| login.proxy() == *proxy).cloned();
        known.unwrap_or_else(|| Arc::clone(logins.push_mut(Arc::new(ProxyLogin::new(proxy.clone())))))
    };
    let route = |relay: &String| {
        let login = proxies.get(relay).map(&mut login_at);
        let route = parse_url(relay).ok().and_then(|url| Route::new(url, login, Arc::clone(&tls), is_metered));
        let mut route = route.ok_or_else(|| RelayError::Url(relay.clone()))?;
        route.ignored_path = relay.parse::<RelayUrl>().ok().map(|url| url.path().to_owned()).filter(|path| path != "/");
        Ok(route)
    };
    relays.iter().map(route).collect()
}

/// Gives the routes new credentials for the proxies that they use. Returns whether any has changed.
pub(crate) fn rotate_logins(routes: &[Route], proxies: &BTreeMap<String, HttpProxy>) -> bool {
    let logins = routes.iter().filter_map(|route| route.login.as_ref());
    let rotated = logins.filter(|login| proxies.values().any(|proxy| login.rotate(proxy))).count();
    if rotated > 0 {
        routes.iter().for_each(|route| route.pause(route.way()).end());
    }
    rotated > 0
}
