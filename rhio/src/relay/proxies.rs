//! Chooses the HTTP proxy for each relay, from `network.proxy` or the environment.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;
use reqwest::Url;
use rhio_config::Proxy;
use rhio_core::secret::Secret;
use rhio_net::relay::tunnel::{HttpProxy, ProxyServer};

/// The proxy of each relay that has one. `variable` reads the environment.
pub(super) fn choose(
    setting: &Proxy,
    relays: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, HttpProxy> {
    let first = |names: [&'static str; 2]| {
        names.into_iter().find_map(|name| Some((name, variable(name).filter(|value| !value.trim().is_empty())?)))
    };
    let (proxy, no_proxy) = match (setting, first(["HTTPS_PROXY", "https_proxy"])) {
        (Proxy::Direct, _) | (Proxy::Environment, None) => return BTreeMap::new(),
        (Proxy::Url(url), _) => {
            (HttpProxy { source: "network.proxy", server: parse(url.expose()), is_optional: false }, String::new())
        }
        // The variable may be meant for S3 only, on a host that reaches its relays directly.
        (Proxy::Environment, Some((source, url))) => (
            HttpProxy { source, server: parse(url.trim()), is_optional: true },
            first(["NO_PROXY", "no_proxy"]).map(|(_, hosts)| hosts).unwrap_or_default(),
        ),
    };
    let proxied = relays.iter().filter(|relay| !is_exempt(relay, &no_proxy));
    proxied.map(|relay| (relay.clone(), proxy.clone())).collect()
}

/// Whether `NO_PROXY` covers the relay, by the same rules as for S3.
fn is_exempt(relay: &str, no_proxy: &str) -> bool {
    // The matcher needs some proxy to return, and applies `*` to names only.
    let matcher = Matcher::builder().all("http://proxy.invalid").no(no_proxy).build();
    let origin = Url::parse(relay).ok().and_then(|url| url.origin().ascii_serialization().parse::<Uri>().ok());
    no_proxy.trim() == "*" || origin.is_some_and(|origin| matcher.intercept(&origin).is_none())
}

/// Parses `[scheme://][user:password@]host[:port]`.
fn parse(text: &str) -> Result<ProxyServer, &'static str> {
    const MALFORMED: &str = "expected http://[user:password@]host:port, with the user and password percent-encoded";
    let url = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) };
    let url = url.map_err(|_| MALFORMED)?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("only http:// and https:// proxies are supported");
    }
    // After an unencoded '/', '?' or '#' in a password, the start of the credentials would pass for the address.
    if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
        return Err(MALFORMED);
    }
    let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or(MALFORMED)?;
    let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
    let authorization = (credentials != b":").then(|| Secret::new(format!("Basic {}", BASE64.encode(&credentials))));
    Ok(ProxyServer { authority: format!("{host}:{port}"), has_tls: url.scheme() == "https", authorization })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let server = parse("corp%5Cann:p%40ss%2F%3A@proxy:3128").unwrap();
        assert_eq!(server.authority, "proxy:3128");
        assert!(!format!("{server:?}").contains("Basic"));
        assert_eq!(server.authorization.unwrap().expose(), format!("Basic {}", BASE64.encode(b"corp\\ann:p@ss/:")));
        let expected = ProxyServer { authority: "[::1]:443".into(), has_tls: true, authorization: None };
        assert_eq!(parse("https://[::1]"), Ok(expected));
        for text in ["http://ann:12/34@proxy", "ann:12#34@proxy", "ann:12?34@proxy", "socks5://proxy", "http://", "a b"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn no_proxy_applies_only_to_a_proxy_from_the_environment() {
        let relays = ["http://10.1.2.3:9443", "https://u:p@relay.example.org/path"].map(String::from);
        let chosen = |setting: &Proxy, no_proxy: &str| {
            let variables = BTreeMap::from([("HTTPS_PROXY", ""), ("https_proxy", "proxy:1"), ("no_proxy", no_proxy)]);
            let proxies = choose(setting, &relays, |name| variables.get(name).map(ToString::to_string));
            relays.each_ref().map(|relay| proxies.get(relay).map(|proxy| (proxy.source, proxy.is_optional)))
        };
        let optional = Some(("https_proxy", true));
        assert_eq!(chosen(&Proxy::Environment, ""), [optional; 2]);
        assert_eq!(chosen(&Proxy::Environment, "other, .example.org"), [optional, None]);
        assert_eq!(chosen(&Proxy::Environment, "10.0.0.0/8"), [None, optional]);
        assert_eq!(chosen(&Proxy::Environment, "*"), [None; 2]);
        assert_eq!(chosen(&Proxy::Direct, ""), [None; 2]);
        assert_eq!(chosen(&Proxy::Url(Secret::new("http://proxy:2/")), "*"), [Some(("network.proxy", false)); 2]);
    }
}
