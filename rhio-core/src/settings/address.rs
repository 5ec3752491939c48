//! Parses NATS server addresses and `host:port`.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

use crate::secret::Secret;

use super::nats::{Credentials, DEFAULT_NATS_PORT, Endpoint, Transport};

/// Parses one NATS address: `host`, `host:port`, `nats://…`, `tls://…`, `ws://…` or `wss://…`, optionally with `user:password@`
/// or `token@` before the host. A WebSocket address may have a path. An error message never contains a secret.
pub fn parse(text: &str) -> Result<(Endpoint, Option<Credentials>), String> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("nats", text));
    let (tls, is_websocket, default_port) = match scheme.to_ascii_lowercase().as_str() {
        // Kubernetes service links and older NATS clients write tcp://.
        "nats" | "tcp" => (false, false, DEFAULT_NATS_PORT),
        "tls" => (true, false, DEFAULT_NATS_PORT),
        "ws" => (false, true, 80),
        "wss" => (true, true, 443),
        _ => return Err(format!("has the unsupported scheme {}", quoted_scheme(scheme))),
    };
    let (user, rest) = match rest.rsplit_once('@') {
        // The '@' may belong to the path, and what follows it must not be taken for the host.
        Some((user, _)) if is_websocket && user.contains('/') => {
            return Err("has a '/' before an '@' (encode '/' in a password as %2F, and '@' in a path as %40)".into());
        }
        Some((user, rest)) => (Some(user_info(user)?), rest),
        None => (None, rest),
    };
    let (authority, transport) = if is_websocket {
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        (authority, websocket(path)?)
    } else {
        (rest.strip_suffix('/').unwrap_or(rest), Transport::Tcp)
    };
    let (host, port) = parse_host_port(authority, default_port)?;
    Ok((Endpoint { tls, host, port, transport }, user))
}

/// Anything but a short word before `://` may be a secret.
fn quoted_scheme(scheme: &str) -> String {
    let is_word = scheme.len() <= 5 && scheme.bytes().all(|b| b.is_ascii_alphabetic());
    if is_word { format!("\"{scheme}://\"") } else { "[redacted]".into() }
}

/// The address is logged, so it takes no query, which might hold a token.
fn websocket(path: &str) -> Result<Transport, String> {
    if !path.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-._~%".contains(&b)) {
        return Err("has a query string, or a path character that must be percent-encoded".into());
    }
    Ok(Transport::WebSocket { path: path.into() })
}

fn user_info(text: &str) -> Result<Credentials, String> {
    let decode = |text: &str| percent_decode(text).ok_or("has invalid percent-encoding in its credentials");
    Ok(match text.split_once(':') {
        Some((user, password)) => {
            Credentials::UserPassword { username: decode(user)?, password: Secret::new(decode(password)?) }
        }
        None => Credentials::Token(Secret::new(decode(text)?)),
    })
}

/// Refuses a `%` without two hex digits, which the library would keep.
fn percent_decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

/// Parses `host` or `host:port`; an IPv6 address with a port is in brackets. An error message never quotes the input.
pub fn parse_host_port(text: &str, default_port: u16) -> Result<(String, u16), String> {
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or("has a '[' without a closing ']'")?;
        host.parse::<Ipv6Addr>().map_err(|_| "has an invalid IPv6 address in brackets")?;
        (host, port)
    } else if text.parse::<Ipv6Addr>().is_ok() {
        return Ok((text.into(), default_port));
    } else {
        let (host, port) = text.find(':').map_or((text, ""), |colon| text.split_at(colon));
        check_name(host)?;
        (host, port)
    };
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => default_port,
        Some(port) => match port.parse() {
            Ok(port) if port > 0 => port,
            // A password with a comma in it, or without its `@host`, is taken for a port.
            _ => return Err("has the port [redacted], which is not a number from 1 to 65535".into()),
        },
        None => return Err("has text other than ':port' after the ']'".into()),
    };
    Ok((host.to_owned(), port))
}

fn check_name(host: &str) -> Result<(), String> {
    let name = host.strip_suffix('.').unwrap_or(host);
    let label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    if name.len() <= 253 && name.split('.').all(label) {
        Ok(())
    } else {
        Err("does not start with a valid host name or IP address".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(text: &str) -> String {
        parse(text).map_or_else(|why| format!("! {why}"), |(endpoint, _)| endpoint.url())
    }

    #[test]
    fn nats_addresses_in_all_their_forms() {
        assert_eq!(endpoint("localhost:4222"), "nats://localhost:4222");
        assert_eq!(endpoint("localhost"), "nats://localhost:4222");
        assert_eq!(endpoint("tls://nats.example.org"), "tls://nats.example.org:4222");
        assert_eq!(endpoint("nats://10.0.0.1:5222/"), "nats://10.0.0.1:5222");
        assert_eq!(endpoint("nats://[::1]:5222"), "nats://[::1]:5222");
        assert_eq!(endpoint("::1"), "nats://[::1]:4222");
        for bad in ["", "ws://", "http://x", "a b", "host:0", "host:70000", "host:", "[::1", "[::1]x", "a..b", "-:1:2"]
        {
            assert!(endpoint(bad).starts_with('!'), "{bad} should be refused");
        }
    }

    #[test]
    fn websocket_addresses_have_http_ports_and_a_path() {
        assert_eq!(endpoint("ws://host"), "ws://host:80");
        assert_eq!(endpoint("wss://u:p@host/nats/"), "wss://host:443/nats/");
        assert_eq!(endpoint("wss://[::1]:8443/a%40b"), "wss://[::1]:8443/a%40b");
        for bad in ["ws://h/?token=sesame", "ws://h/sesame b", "ws://h/sesame@other", "ws://u:sesame", "nats://h/path"]
        {
            let said = endpoint(bad);
            assert!(said.starts_with('!') && !said.contains("sesame"), "{bad}: {said}");
        }
    }

    #[test]
    fn credentials_in_an_address_are_taken_out_of_it() {
        let (endpoint, user) = parse("nats://me:p%40ss@host:1").unwrap();
        assert_eq!(endpoint.url(), "nats://host:1");
        assert!(matches!(user, Some(Credentials::UserPassword { username, password })
            if username == "me" && password.expose() == "p@ss"));
        assert!(matches!(parse("tls://s3cr3t@host").unwrap().1, Some(Credentials::Token(token))
            if token.expose() == "s3cr3t"));
        assert!(parse("nats://a%zz@host").is_err());
    }
}
