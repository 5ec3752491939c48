//! Configuration: what an operator can set, where it is read from, and what is wrong with it.
//!
//! An option on the command line wins over an environment variable, that over the file, and that over the default.
//! Every value is checked before anything starts; an error names file, line and key.

mod checks;
mod collections;
mod decode;
mod entries;
mod env;
mod error;
mod given;
mod json;
mod keys;
mod logging;
mod mistakes;
mod names;
mod network;
mod original;
mod reader;
mod s3;
mod secrets;
mod source;
mod tree;
mod units;
mod values;

use std::net::IpAddr;
use std::path::PathBuf;

use rhio_core::id::PublicKey;
use rhio_core::settings::router::{Desired, Settings};
pub use rhio_core::sources::fan_out::DEFAULT_MAX_DIRECT;

pub use collections::{Collection, Validation};
pub use error::{ConfigError, Problem};
pub use given::{Environment, Overrides, PRIVATE_KEY, environment};
pub use keys::{KEYS, KeyInfo, KeyKind};
pub use logging::{LogFilter, LogFilterError, LogFormat};
pub use network::parse_node_endpoint;
pub use original::KeyVariable;
pub use original::{ORIGINAL_KEY_FILE, default_key_file};
pub use rhio_core::messages::signed::Signatures;
pub use rhio_core::secret::Secret;
pub use rhio_core::settings::nats::{
    ClientCert, Credentials, DEFAULT_STATE_STREAM, Endpoint, Nats, State, Storage, Tls,
};
pub use rhio_core::settings::net::{Compression, DEFAULT_BIND_PORT, NodeEndpoint};
pub use rhio_core::settings::router::{
    DEFAULT_S3_REGION, Deletes, Fetch, Forwarding, Import, KeyFilter, KeyPatterns, Missing, Node, PeerRef, Publish,
    PublishBucket, PublishSubject, S3, S3Credentials, S3Endpoint, Start, Subscribe, SubscribeBucket, SubscribeSubject,
};
pub use rhio_core::settings::traces::Sample;
pub use source::{FILE_NAME, load_text};
pub use source::{Loaded, load, load_from, read_file, validate};
pub use units::parse_rate;

/// HTTP port, unless set.
pub const DEFAULT_HTTP_BIND_PORT: u16 = 3000;
/// TCP port of a relay, unless set.
pub const DEFAULT_RELAY_PORT: u16 = 9443;
/// Network id, unless set.
pub const DEFAULT_NETWORK_ID: &str = "rhio-default-network-1";
/// Private key file, unless set; relative to the working directory.
pub const DEFAULT_PRIVATE_KEY_PATH: &str = "private-key.txt";
/// Folder for blobs' outboards, unless set; relative to the working directory.
pub const DEFAULT_BLOBS_DIR: &str = "blobs";
/// Enough for 2.5 TiB of content.
const DEFAULT_BLOBS_MAX_SIZE: u64 = 10 << 30;

/// Everything that can be configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's label in its own status and dashboard. Default: none.
    pub name: Option<String>,
    /// `config_revision`: an opaque label of this version of the configuration. Default: none.
    pub revision: Option<String>,
    /// UDP port for other nodes. 0 picks a free one. Default 9102.
    pub bind_port: u16,
    /// The only address that peer traffic uses. Default: all of them.
    pub bind_address: Option<IpAddr>,
    /// TCP port for HTTP. 0 turns HTTP off. Default 3000.
    pub http_bind_port: u16,
    /// Address that HTTP listens on. Default: all of them.
    pub http_bind_address: Option<IpAddr>,
    /// The format of `/health` for a request that names none.
    pub health_format: HealthFormat,
    /// Bearer token of the HTTP routes that change something. Default: none, and those routes are disabled.
    pub api_token: Option<Secret>,
    /// `ha.enabled`: processes with this key elect a leader.
    pub ha_enabled: bool,
    /// Nodes with another id never talk. Not empty. Default `rhio-default-network-1`.
    pub network_id: String,
    /// File with the node's private key: 64 hex digits. Default `private-key.txt`.
    pub private_key_path: PathBuf,
    /// Whether `PRIVATE_KEY` holds the key instead.
    pub key_variable: KeyVariable,
    /// What is logged: a level, `=LEVEL` or a filter, as [`crate::logging::LogFilter`] reads it. Default `INFO`.
    pub log_level: String,
    /// How a log line looks. Default text.
    pub log_format: LogFormat,
    /// Who may read what has no list of its own. Default known.
    pub access: Access,
    /// Whether nodes serve to each other what they hold of others.
    pub forwarding: Forwarding,
    /// Folder for what blobs need on local disk; a cache. Default `blobs`.
    pub blobs_dir: PathBuf,
    /// The size of that cache in bytes.
    pub blobs_max_size: u64,
    /// How other nodes are reached.
    pub network: Network,
    /// What `rhio relay` does. Nothing else looks at it.
    pub relay: Relay,
    /// The local NATS.
    pub nats: Nats,
    /// The local S3, when there is one.
    pub s3: Option<S3>,
    /// What `rhio.import` may read.
    pub import: Import,
    /// Where traces go; `None`: nothing is traced.
    pub tracing: Option<Tracing>,
    /// Other nodes that this one knows.
    pub nodes: Vec<Node>,
    /// What this node offers.
    pub publish: Publish,
    /// What this node wants.
    pub subscribe: Subscribe,
    /// Records that every member can write.
    pub collections: Vec<Collection>,
    /// Votes on data sets; `None`: there are none.
    pub validation: Option<Validation>,
}

/// How other nodes are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    /// Nodes tell each other which of them holds what. Default true.
    pub gossip: bool,
    /// Nodes that know each other tell each other where they are. Default false.
    pub discovery: bool,
    /// Nodes are looked for on the local network. Default false.
    pub mdns: bool,
    /// Where others reach this node, when neither it nor they can find that out. Default: none.
    pub addresses: Vec<NodeEndpoint>,
    /// Addresses of relays, `https://…`, by which nodes reach each other that can't do so directly. Default: none.
    pub relays: Vec<String>,
    /// PEM file with the authorities that vouch for the relays, besides those that browsers know.
    pub relay_ca: Option<PathBuf>,
    /// Whether batches are made smaller before they are sent. Default auto.
    pub compression: Compression,
    /// Bytes per second that this node sends to all others together; `None`: as many as it can.
    pub max_rate: Option<u64>,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            gossip: true,
            discovery: false,
            mdns: false,
            addresses: Vec::new(),
            relays: Vec::new(),
            relay_ca: None,
            compression: Compression::default(),
            max_rate: None,
        }
    }
}

/// A relay of one's own. Those listed under `nodes` may use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    /// TCP port for nodes. Default 9443.
    pub bind_port: u16,
    /// Its certificate; `None`: plain HTTP, for an ingress that has one.
    pub tls: Option<RelayTls>,
    /// The URLs under which nodes reach it. They let a node bind its login to this relay through a TLS proxy.
    pub urls: Vec<String>,
    /// Whether it refuses logins that another relay could have obtained from a node.
    pub require_bound_login: bool,
    /// UDP port at which nodes ask for the address that they are seen at. 0: none. Without a certificate there is none
    /// either. Default 7842, which is where nodes ask.
    pub address_port: u16,
    /// Connections of nodes at once. Default 1024.
    pub max_connections: usize,
    /// Bytes per second that each node may send by it; `None`: as many as it can.
    pub max_rate: Option<u64>,
}

/// Where a relay's certificate is. Both files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayTls {
    /// PEM file with the certificate and those between it and its authority.
    pub cert: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
}

impl Default for Relay {
    fn default() -> Self {
        Self {
            bind_port: DEFAULT_RELAY_PORT,
            tls: None,
            urls: Vec::new(),
            require_bound_login: false,
            address_port: rhio_core::settings::net::DEFAULT_ADDRESS_PORT,
            max_connections: 1024,
            max_rate: None,
        }
    }
}

/// Export of traces by OpenTelemetry's protocol, OTLP over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// The collector: `http://` or `https://`, host, and a path if `/v1/traces` is not at the root.
    pub otlp_endpoint: String,
    /// The share of batches that is traced. Default: all of them.
    pub sample: Sample,
    /// Headers of every request.
    pub headers: Vec<(String, Secret)>,
}

/// The shape of the response of `/health`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthFormat {
    /// Problems and checks.
    #[default]
    Rhio,
    /// That of the original rhio.
    Original,
}

/// Who may read what has no `allow` list of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// The nodes listed under `nodes`.
    #[default]
    Known,
    /// Any node with the same network id.
    Open,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: None,
            revision: None,
            bind_port: DEFAULT_BIND_PORT,
            bind_address: None,
            http_bind_port: DEFAULT_HTTP_BIND_PORT,
            http_bind_address: None,
            health_format: HealthFormat::default(),
            api_token: None,
            ha_enabled: false,
            network_id: DEFAULT_NETWORK_ID.into(),
            private_key_path: DEFAULT_PRIVATE_KEY_PATH.into(),
            key_variable: KeyVariable::Unset,
            log_level: crate::logging::DEFAULT_LEVEL.into(),
            log_format: LogFormat::default(),
            access: Access::default(),
            forwarding: Forwarding::default(),
            blobs_dir: DEFAULT_BLOBS_DIR.into(),
            blobs_max_size: DEFAULT_BLOBS_MAX_SIZE,
            network: Network::default(),
            relay: Relay::default(),
            nats: Nats::default(),
            s3: None,
            import: Import::default(),
            tracing: None,
            nodes: Vec::new(),
            publish: Publish::default(),
            subscribe: Subscribe::default(),
            collections: Vec::new(),
            validation: None,
        }
    }
}

impl Config {
    /// The settings that are fixed for the life of a router.
    pub fn router_settings(&self) -> Settings {
        Settings {
            network_id: self.network_id.clone(),
            gossip: self.network.gossip,
            discovery: self.network.discovery,
            mdns: self.network.mdns,
            addresses: self.network.addresses.clone(),
            forwarding: self.forwarding,
            s3: self.s3.clone(),
            import: self.import.clone(),
        }
    }

    /// Whether it has nothing to replicate.
    pub fn is_idle(&self) -> bool {
        self.publish == Publish::default()
            && self.subscribe == Subscribe::default()
            && self.all_collections().is_empty()
    }

    /// The entries of `collections`, and the collection of the votes.
    pub fn all_collections(&self) -> Vec<Collection> {
        let votes = self.validation.iter().map(|validation| Collection {
            name: rhio_crdt::VOTES.into(),
            members: validation.voters.clone(),
            ..Collection::default()
        });
        self.collections.iter().cloned().chain(votes).collect()
    }

    /// A peer's name, or else the start of its key.
    pub fn title(&self, peer: &PeerRef) -> String {
        match peer {
            PeerRef::Name(name) => name.clone(),
            PeerRef::Key(key) => {
                let name = self.nodes.iter().find(|node| node.public_key == *key).and_then(|node| node.name.clone());
                name.unwrap_or_else(|| key.short().to_string())
            }
        }
    }

    /// Whether an entry means this node, whose key is `me` if that is known.
    pub fn is_own(&self, peer: &PeerRef, me: Option<PublicKey>) -> bool {
        match (peer.resolve(&self.nodes), peer) {
            (None, PeerRef::Name(name)) => name == "self" || self.name.as_ref() == Some(name),
            (key, _) => key == me,
        }
    }

    /// The peers and entries for the router, without those of collections.
    pub fn desired(&self) -> Desired {
        Desired {
            repaired_streams: Vec::new(),
            name: self.name.clone(),
            nodes: self.nodes.clone(),
            is_open: self.access == Access::Open,
            max_rate: self.network.max_rate,
            publish: self.publish.clone(),
            subscribe: self.subscribe.clone(),
        }
    }

    /// The keys whose values differ and that a reload cannot apply.
    pub fn needs_restart(&self, new: &Self) -> Vec<&'static str> {
        // Every field is named, so that a new key has to be classified here.
        let Self {
            bind_port,
            bind_address,
            http_bind_port,
            http_bind_address,
            ha_enabled,
            network_id,
            private_key_path,
            log_format,
            blobs_dir,
            blobs_max_size,
            network:
                Network { relays, relay_ca, compression, gossip: _, discovery: _, mdns: _, addresses: _, max_rate: _ },
            name: _,
            revision: _,
            log_level: _,
            key_variable: _,
            health_format: _,
            api_token: _,
            access: _,
            forwarding: _,
            relay: _,
            nats: _,
            s3: _,
            import: _,
            tracing: _,
            nodes: _,
            publish: _,
            subscribe: _,
            collections: _,
            validation: _,
        } = self;
        let differs = [
            ("bind_port", *bind_port != new.bind_port),
            ("bind_address", *bind_address != new.bind_address),
            ("http_bind_port", *http_bind_port != new.http_bind_port),
            ("http_bind_address", *http_bind_address != new.http_bind_address),
            ("ha.enabled", *ha_enabled != new.ha_enabled),
            ("network_id", *network_id != new.network_id),
            ("private_key_path", *private_key_path != new.private_key_path),
            ("log_format", *log_format != new.log_format),
            ("blobs_dir", *blobs_dir != new.blobs_dir),
            ("blobs_max_size", *blobs_max_size != new.blobs_max_size),
            ("network.relays", *relays != new.network.relays),
            ("network.relay_ca", *relay_ca != new.network.relay_ca),
            ("network.compression", *compression != new.network.compression),
        ];
        differs.iter().filter(|(_, differs)| *differs).map(|(key, _)| *key).collect()
    }
}
