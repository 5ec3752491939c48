//! Parses the server's `INFO`.

use serde::Deserialize;

/// The server sends it first on a connection, and again when something changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ServerInfo {
    /// Changes at every restart.
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    pub cluster: Option<String>,
    pub domain: Option<String>,
    /// The limit for headers and payload together, in bytes; 0 if there is none.
    pub max_payload: u64,
    pub headers: bool,
    pub jetstream: bool,
    pub client_id: u64,
    pub auth_required: bool,
    pub tls_required: bool,
    /// TLS is optional.
    pub tls_available: bool,
    /// The challenge that an nkey signs.
    pub nonce: Option<String>,
    /// The client addresses of the cluster's servers.
    pub connect_urls: Option<Vec<String>>,
    /// The leaf node addresses of the cluster's servers. Only a leaf node port sends them.
    pub leafnode_urls: Option<Vec<String>>,
    /// The server is about to shut down, and its clients should move.
    #[serde(rename = "ldm")]
    pub lame_duck: bool,
}

impl ServerInfo {
    pub fn read(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
