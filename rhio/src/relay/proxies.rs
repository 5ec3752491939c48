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

/// The proxy of each relay that has one. `key` is where `setting` comes from, and `variable` reads the environment.
pub(super) fn choose(
    setting: &Proxy,
    key: &'static str,
    relays: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, HttpProxy> {
    let first = |names: [&'static str; 2]| {
        names.into_iter().find_map(|name| Some((name, variable(name).filter(|value| !value.trim().is_empty())?)))
    };
    let (proxy, no_proxy) = match (setting, first(["HTTPS_PROXY", "https_proxy"])) {
        (Proxy::Direct, _) | (Proxy::Environment, None) => return BTreeMap::new(),
        (Proxy::Url(url), _) => {
            (HttpProxy { source: key, server: parse(url.expose()), is_optional: false }, String::new())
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

/// Whether `NO_PROXY` covers the relay. Besides the entries that S3 requests follow, it may have `*.domain` and ports.
fn is_exempt(relay: &str, no_proxy: &str) -> bool {
    let Ok(url) = Url::parse(relay) else { return false };
    let Ok(origin) = url.origin().ascii_serialization().parse::<Uri>() else { return false };
    let port = format!(":{}", url.port_or_known_default().unwrap_or_default());
    no_proxy.split(',').map(str::trim).any(|entry| {
        // An entry with another port keeps it, and so matches no host. A bare IPv6 address has no port.
        let host = entry.strip_suffix(&port).filter(|host| host.ends_with(']') || !host.contains(':')).unwrap_or(entry);
        let host = match host.strip_prefix("*.") {
            Some(domain) if origin.host().is_some_and(|own| own.eq_ignore_ascii_case(domain)) => return false,
            Some(domain) => domain,
            None => host.trim_matches(['[', ']']),
        };
        // The matcher needs some proxy to return, and applies `*` to names only.
        entry == "*"
            || Matcher::builder().all("http://proxy.invalid").no(host).build_lossy().intercept(&origin).is_none()
    })
}

/// Parses a proxy's URL. In the environment, it may lack the scheme.
fn parse(text: &str) -> Result<ProxyServer, &'static str> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = Proxy::parse_url(&format!("{scheme}{text}"))?;
    let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or("has no host")?;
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
        for text in [
            "http://ann:12/34@proxy",
            "ann:12#34@proxy",
            "ann:12?34@proxy",
            "socks5://proxy",
            "http://",
            "a b",
            "proxy:0",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn no_proxy_applies_only_to_a_proxy_from_the_environment() {
        let relays = ["http://10.1.2.3:9443", "https://u:p@relay.example.org/path"].map(String::from);
        let chosen = |setting: &Proxy, no_proxy: &str| {
            let variables = BTreeMap::from([("HTTPS_PROXY", ""), ("https_proxy", "proxy:1"), ("no_proxy", no_proxy)]);
            let proxies =
                choose(setting, "network.proxy_file", &relays, |name| variables.get(name).map(ToString::to_string));
            relays.each_ref().map(|relay| proxies.get(relay).map(|proxy| (proxy.source, proxy.is_optional)))
        };
        let optional = Some(("https_proxy", true));
        assert_eq!(chosen(&Proxy::Environment, ""), [optional; 2]);
        assert_eq!(chosen(&Proxy::Environment, "other, .example.org"), [optional, None]);
        assert_eq!(chosen(&Proxy::Environment, "10.0.0.0/8"), [None, optional]);
        assert_eq!(chosen(&Proxy::Environment, "*"), [None; 2]);
        assert_eq!(chosen(&Proxy::Direct, ""), [None; 2]);
        assert_eq!(chosen(&Proxy::Url(Secret::new("http://proxy:2/")), "*"), [Some(("network.proxy_file", false)); 2]);
    }

    #[test]
    fn no_proxy_takes_wildcards_and_ports() {
        for (relay, no_proxy, expected) in [
            ("https://relay.example.org", "*.example.org", true),
            ("https://relay.example.org", "other, *.Example.org:443", true),
            ("https://example.org", "*.example.org", false),
            ("https://badexample.org", "*.example.org", false),
            ("https://relay.example.org", "relay.example.org:443", true),
            ("https://relay.example.org", "relay.example.org:8443", false),
            ("https://relay.example.org:8443", "relay.example.org:443", false),
            ("https://relay.example.org:8443", "example.org", true),
            ("https://relay.example.org", ",:443,*.", false),
            ("http://10.1.2.3", "10.1.2.3:80", true),
            ("http://10.1.2.3", "other,*", true),
            ("https://[fd00::1]", "[fd00::1]:443", true),
            ("https://[fd00::1]", "[fd00::1]:80", false),
            ("https://[fd00::1]", "fd00::1:443", false),
            ("https://[fd00::1:443]", "fd00::1:443", true),
        ] {
            assert_eq!(is_exempt(relay, no_proxy), expected, "{relay} with {no_proxy}");
        }
    }

    #[test]
    fn the_hint_for_a_malformed_url_survives_redaction() {
        let hint = parse("http://ann:a#b@proxy:3128").unwrap_err();
        assert_eq!(rhio_key::redact::urls(hint), hint);
    }
}
