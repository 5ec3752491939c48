//! Parses the server's `INFO`.

use std::net::IpAddr;

use serde::Deserialize;

/// The server sends it first on a connection, and again when something changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ServerInfo {
    /// Changes at every restart.
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    /// The address at which this port listens, or the one that the server advertises for it.
    pub host: String,
    pub port: u16,
    pub cluster: Option<String>,
    pub domain: Option<String>,
    /// The limit for headers and payload together, in bytes; 0 if there is none.
    pub max_payload: u64,
    pub headers: bool,
    pub jetstream: bool,
    pub client_id: u64,
    pub auth_required: bool,
    pub tls_required: bool,
    /// A client certificate is required.
    pub tls_verify: bool,
    /// TLS is optional.
    pub tls_available: bool,
    /// The challenge that an nkey signs.
    pub nonce: Option<String>,
    /// The client addresses of the cluster's servers.
    pub connect_urls: Option<Vec<String>>,
    /// The leaf node addresses of the cluster's servers. Only a leaf node port sends them, unless it has `no_advertise`.
    pub leafnode_urls: Option<Vec<String>>,
    /// The server responds to `CONNECT` with an `INFO`. Only a leaf node port does.
    pub info_on_connect: bool,
    /// The server is about to shut down, and its clients should move.
    #[serde(rename = "ldm")]
    pub lame_duck: bool,
}

impl ServerInfo {
    pub fn read(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    pub fn is_leaf_port(&self) -> bool {
        self.info_on_connect || self.leafnode_urls.is_some()
    }

    /// Whether only the server's own host can reach this port.
    pub fn is_loopback(&self) -> bool {
        let address = self.host.trim_matches(['[', ']']).parse::<IpAddr>();
        address.map_or_else(|_| self.host.eq_ignore_ascii_case("localhost"), |ip| ip.to_canonical().is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_all_addresses_is_not_on_loopback() {
        let is_loopback = |host: &str| ServerInfo { host: host.to_owned(), ..ServerInfo::default() }.is_loopback();
        assert!(["127.0.0.1", "127.0.1.1", "::1", "[::1]", "localhost"].into_iter().all(is_loopback));
        assert!(!["0.0.0.0", "::", "10.0.0.1", "nats.example.org", ""].into_iter().any(is_loopback));
    }

    #[test]
    fn unknown_fields_are_ignored_and_malformed_json_is_rejected() {
        let text = br#"{"server_id":"N1","max_payload":1048576,"headers":true,"nonce":"x","new":{"a":[1]},"ldm":true}"#;
        let info = ServerInfo::read(text).unwrap();
        assert_eq!((info.server_id.as_str(), info.max_payload, info.lame_duck), ("N1", 1_048_576, true));
        assert_eq!(info.nonce.as_deref(), Some("x"));
        for bad in [&b""[..], b"{", b"[]x", br#"{"max_payload":-1}"#, br#"{"server_id":7}"#] {
            assert_eq!(ServerInfo::read(bad), None);
        }
    }
}
