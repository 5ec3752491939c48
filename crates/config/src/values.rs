//! The types that several sections use.

use std::path::PathBuf;

use rhio_core::id::PublicKey;
use rhio_core::settings::address::parse_host_port;
use rhio_core::settings::net::{DEFAULT_BIND_PORT, NodeEndpoint};
use rhio_core::settings::patterns::{is_bucket_name, is_pattern};
use rhio_core::settings::router::{PeerRef, check_name};
use rhio_core::settings::streams::is_jetstream_name;
use rhio_core::subject::Filter;
use serde_json::{Value, json};
use url::Url;

use crate::key_info::Role;
use crate::reader::Item;
use crate::types::{Custom, Integer, List, Raw, Text, WithRole, nullable};
use crate::units::{boolean, parse_rate, parse_size};

pub const SECTION: Raw = Raw { expected: "a section", schema: nullable };
/// The value of an obsolete key, which is never read.
pub const ANY: Raw = Raw { expected: "any value", schema: |_| json!({}) };
pub const BOOLEAN: Text<bool> =
    Text { expected: "true or false", parse: boolean, schema: || json!({"type": "boolean"}) };
pub const TEXT: Text<String> = Text { expected: "text", parse: not_empty, schema: non_empty_string };
/// The inline form of a secret. [`crate::secrets::either`] reads it together with its `_file` form.
pub const SECRET: WithRole<Text<String>> =
    WithRole { role: Role::Secret, of: Text { schema: || json!({"type": "string"}), ..TEXT } };
pub const UDP_PORT: Integer = Integer("a UDP port", 0, 65535);

pub const PATH: WithRole<Custom<PathBuf>> = WithRole {
    role: Role::File,
    of: Custom {
        expected: "a path",
        parse: |item, expected| item.clone().verbatim().path(expected),
        schema: non_empty_string,
    },
};

/// In bytes.
pub const SIZE: Text<u64> = Text {
    expected: "a size of at least 1MiB, such as 512Mi, 1GB or 1073741824",
    parse: parse_size,
    schema: string_or_integer,
};

/// In bytes per second.
pub const RATE: Text<u64> = Text {
    expected: "a rate from 64kbit/s to 1TB/s, such as 10Mbit/s or 2MB/s",
    parse: parse_rate,
    schema: || matching("^[0-9.][0-9._eE+-]* *([kKmMgGtT]i?)?([bB]its?(/s|/sec)?|[bB]ytes?/s|[bB](/s|ps)|B/sec)$"),
};

pub const NAME: Text<String> = Text {
    expected: "a name such as \"berlin-1\": up to 40 letters, digits, '-' and '_'",
    parse: |text| check_name(text).map(|()| text.to_owned()),
    schema: || {
        let like_a_key = json!({"pattern": "[0-9a-fA-F]{16}|^[0-9a-fA-F]{8,}$"});
        json!({"type": "string", "pattern": "^[a-zA-Z0-9][a-zA-Z0-9_-]{0,39}$", "not": like_a_key})
    },
};

pub const PUBLIC_KEY: Text<PublicKey> = Text {
    expected: "a public key: 64 hex digits, as `rhio id` prints it",
    parse: |text| text.parse().map_err(|_| "is not a public key"),
    schema: || matching("^[0-9a-fA-F]{64}$"),
};

pub const PEER: Text<PeerRef, String> = Text {
    expected: "the name of a node, or a public key of 64 hex digits",
    parse: peer,
    schema: || json!({"if": {"minLength": 41}, "then": (PUBLIC_KEY.schema)(), "else": (NAME.schema)()}),
};

pub const PEERS: Raw = Raw {
    expected: "a list of node names or public keys",
    schema: |_| json!({"type": "array", "items": (PEER.schema)()}),
};

pub const SUBJECT: Text<Filter, String> = Text {
    expected: "a NATS subject such as \"workload.*.energy\" or \"workload.>\"",
    parse: |text| Filter::parse(text).map_err(|error| error.to_string()),
    schema: || matching(r"^[^\s.]+(\.[^\s.]+)*$"),
};

pub const STREAM: Text<String> = Text {
    expected: "the name of a JetStream stream: no spaces, dots, slashes, '*' or '>'",
    parse: stream_name,
    schema: || json!({"type": "string", "pattern": r"^[^\s.*>/\\]+$", "maxLength": 255}),
};

pub const BUCKET: Text<String> = Text {
    expected: "the name of a bucket, such as \"bucket-out-1\"",
    parse: bucket_name,
    schema: || json!({"type": "string", "pattern": "^[a-zA-Z0-9_-][a-zA-Z0-9._-]*$", "maxLength": 255}),
};

pub const NODE_ADDRESSES: List<NodeEndpoint> = List {
    expected: "a list of addresses",
    of: &Text {
        expected: "the address of a node: host, host:port or [IPv6]:port",
        parse: parse_node_endpoint,
        schema: || matching(r"^\s*[^\s/@]+\s*$"),
    },
};

pub const RELAY_URL: WithRole<Custom<String>> = WithRole {
    role: Role::Url,
    of: Custom {
        expected: "the address of a relay, such as \"https://relay.example.org\"",
        parse: relay_url,
        schema: || matching("^https?://"),
    },
};
pub const RELAY_URLS: List<String> = List { expected: "a list of relay URLs", of: &RELAY_URL };

pub fn matching(pattern: &str) -> Value {
    json!({"type": "string", "pattern": pattern})
}

pub fn non_empty_string() -> Value {
    json!({"type": "string", "minLength": 1})
}

pub fn string_or_integer() -> Value {
    json!({"type": ["string", "integer"]})
}

fn peer(text: &str) -> Result<PeerRef, String> {
    match (text.parse(), check_name(text)) {
        (Ok(key), _) => Ok(PeerRef::Key(key)),
        (_, Ok(())) => Ok(PeerRef::Name(text.to_owned())),
        _ if is_pattern(text) => {
            Err("is not a public key or a name (only a subscription's \"node\" may be a pattern)".into())
        }
        (_, Err(why)) => Err(format!("is not a public key, and as a name it {why}")),
    }
}

pub fn not_empty(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("is empty") } else { Ok(text.to_owned()) }
}

/// A relay's address is logged and shown in the status, so it keeps no credentials. A relay admits nodes by their keys.
fn relay_url(item: &Item, expected: &str) -> Option<String> {
    item.parse(expected, |text| {
        let mut url = Url::parse(text).map_err(|_| "is not a URL")?;
        if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
            return Err("is not an http:// or https:// URL");
        }
        if url.path() != "/" {
            item.warning("the path in the address is not used; a relay needs a host or a port of its own");
        }
        if !text.contains('@') {
            return Ok(text.to_owned());
        }
        if url.set_username("").and(url.set_password(None)).is_err() || url.as_str().contains('@') {
            return Err("contains credentials, which relays do not use");
        }
        item.warning(
            "the credentials in the address are ignored, because relays authenticate nodes by public key; remove them",
        );
        Ok(url.into())
    })
}

/// What nats-server accepts as a stream name.
fn stream_name(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("is empty"),
        _ if text.len() > 255 => Err("is longer than 255 bytes"),
        _ if is_pattern(text) => Err("is not a valid stream name (a pattern belongs in a \"streams\" entry)"),
        _ if !is_jetstream_name(text) => Err("is not a valid stream name"),
        _ => Ok(text.to_owned()),
    }
}

fn bucket_name(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("is empty"),
        _ if text.len() > 255 => Err("is longer than 255 bytes"),
        _ if !is_bucket_name(text) => Err("is not a valid bucket name"),
        _ => Ok(text.to_owned()),
    }
}

/// Reads the address of a node: `host` or `host:port`.
pub fn parse_node_endpoint(text: &str) -> Result<NodeEndpoint, String> {
    if text.contains("://") {
        return Err("has a URL scheme, which a peer address (QUIC over UDP) does not take".into());
    }
    let (host, port) = parse_host_port(text, DEFAULT_BIND_PORT)?;
    Ok(NodeEndpoint { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_default_to_the_nodes_port() {
        let show = |text: &str| parse_node_endpoint(text).unwrap().to_string();
        assert_eq!(show("rhio.example.org"), "rhio.example.org:9102");
        assert_eq!(show("rhio.example.org.:1"), "rhio.example.org.:1");
        assert_eq!(show("192.168.178.100:9102"), "192.168.178.100:9102");
        assert_eq!(show("[2a02::1]:9103"), "[2a02::1]:9103");
        assert!(parse_node_endpoint("https://x").is_err());
    }
}
