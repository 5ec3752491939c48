//! Settings of the NATS connection and the state stream.
//!
//! `rhio-client` re-exports [`Nats`], [`Credentials`], [`Tls`] and [`ClientCert`], so they and their fields are released API.

use std::fmt;
use std::path::PathBuf;

use super::net::write_host_port;
use crate::secret::Secret;

/// Stream for rhio's own operation log, unless set.
pub const DEFAULT_STATE_STREAM: &str = "RHIO";
/// The default inbox prefix.
pub const DEFAULT_INBOX_PREFIX: &str = "_INBOX";
/// Port of a NATS server, unless set.
pub const DEFAULT_NATS_PORT: u16 = 4222;

/// A NATS server. Displays as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// `tls://` or `wss://`: TLS is required.
    pub tls: bool,
    /// Name or IP address; IPv6 without brackets.
    pub host: String,
    /// TCP port. Default 4222.
    pub port: u16,
    /// What carries the NATS protocol.
    pub transport: Transport,
}

/// What carries the NATS protocol to a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Transport {
    /// TCP. Whether the TLS handshake comes before or after the server's `INFO` is detected.
    #[default]
    Tcp,
    /// TCP, with the TLS handshake before anything else (`handshake_first`).
    TlsFirst,
    /// A WebSocket.
    WebSocket {
        /// Empty, or beginning with `/`.
        path: String,
    },
}

impl Default for Endpoint {
    fn default() -> Self {
        Self { tls: false, host: "localhost".into(), port: DEFAULT_NATS_PORT, transport: Transport::Tcp }
    }
}

impl Endpoint {
    /// The address as the NATS client takes it, without credentials.
    pub fn url(&self) -> String {
        match &self.transport {
            Transport::WebSocket { path } => format!("{}://{self}{path}", if self.tls { "wss" } else { "ws" }),
            Transport::Tcp | Transport::TlsFirst => format!("{}://{self}", if self.tls { "tls" } else { "nats" }),
        }
    }

    /// Whether it is a `ws://` or `wss://` address.
    pub fn is_websocket(&self) -> bool {
        matches!(self.transport, Transport::WebSocket { .. })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_host_port(f, &self.host, self.port)
    }
}

/// The local NATS and how to connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nats {
    /// Servers of one cluster, tried in random order. At least one. Default `localhost:4222`.
    pub endpoint: Vec<Endpoint>,
    /// How to authenticate. Default: not at all.
    pub credentials: Option<Credentials>,
    /// TLS settings. When set, TLS is required; else a server that asks for TLS gets it with the system's CAs.
    pub tls: Option<Tls>,
    /// The prefix of reply subjects. Default `_INBOX`.
    pub inbox_prefix: String,
    /// The JetStream domain to talk to. Default: the one of the server.
    pub domain: Option<String>,
    /// Where rhio keeps its operation log.
    pub state: State,
}

/// The leaf node ports of the local NATS. TLS is as for its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// Tried in random order. At least one.
    pub endpoint: Vec<Endpoint>,
    /// Those in the address. Default: the client's.
    pub credentials: Option<Credentials>,
}

/// How to authenticate at NATS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// User name and password.
    UserPassword {
        /// The user's name.
        username: String,
        /// Its password.
        password: Secret,
    },
    /// A token.
    Token(Secret),
    /// The seed of a user's nkey, `SU…`.
    Nkey(Secret),
    /// A file with a user JWT and its seed, read again on every connect, so that it can be renewed at any time.
    CredsFile(PathBuf),
}

/// TLS towards NATS. All files are PEM and are read again on every connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA that signed the server's certificate, or that certificate itself. Default: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Our own certificate and its key, for servers that verify clients.
    pub client: Option<ClientCert>,
}

/// A client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCert {
    /// The certificate, with its chain.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// rhio's own stream, which holds the operation logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Its name. Default `RHIO`.
    pub stream: String,
    /// Its replicas, 1 to 5, for when rhio creates it. Default 0: three where the cluster and the account have room, else one.
    pub replicas: u8,
    /// Its storage, for when rhio creates it. Default file.
    pub storage: Storage,
    /// Its `max_bytes` when rhio creates it, which some accounts require. A full stream rejects writes.
    /// Default: no limit, or a share of the account's storage if it requires one.
    pub max_bytes: Option<u64>,
}

/// Where JetStream keeps a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Storage {
    /// On disk.
    #[default]
    File,
    /// In memory: gone when the server restarts.
    Memory,
}

impl Nats {
    /// Requires TLS, and starts its handshake without waiting for the server's `INFO`. A WebSocket always does that.
    pub fn handshake_first(&mut self) {
        for endpoint in &mut self.endpoint {
            endpoint.tls = true;
            if !endpoint.is_websocket() {
                endpoint.transport = Transport::TlsFirst;
            }
        }
    }
}

impl Default for Nats {
    fn default() -> Self {
        let state =
            State { stream: DEFAULT_STATE_STREAM.into(), replicas: 0, storage: Storage::default(), max_bytes: None };
        Self {
            endpoint: vec![Endpoint::default()],
            credentials: None,
            tls: None,
            inbox_prefix: DEFAULT_INBOX_PREFIX.into(),
            domain: None,
            state,
        }
    }
}
