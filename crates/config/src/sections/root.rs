//! The top level of the configuration.

use std::net::{AddrParseError, IpAddr, Ipv6Addr};
use std::path::PathBuf;

use rhio_core::id::PublicKey;
pub use rhio_core::peers::access::Access;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::{Leaf, Nats};
use rhio_core::settings::router::{
    DesiredEntries, Forwarding, Import, Node, PeerRef, Publish, S3, Settings, Subscribe,
};
use serde_json::json;

use super::collections::{self, Collection, Validation};
use super::context::Context;
use super::network::{self, Network};
use super::relay::{self, Relay};
use super::s3_gateway::{self, S3Gateway};
use super::tracing::{self, Tracing};
use super::{TlsFiles, api, forwarding, import, nats, nodes, obsolete, publish, s3, subscribe};
use crate::key::{Key, key, keys, raw};
use crate::key_info::Role;
use crate::logging::{LogFilter, LogFilterError, LogFormat};
use crate::original::{DEFAULT_PRIVATE_KEY_PATH, KeyVariable};
use crate::reader::{Notes, Table};
use crate::types::{Choice, Custom, Integer, Text};
use crate::values;

/// Network id, unless set.
pub const DEFAULT_NETWORK_ID: &str = "rhio-default-network-1";
/// Folder for blobs' outboards, unless set; relative to the working directory.
pub const DEFAULT_BLOBS_DIR: &str = "blobs";
const MAX_REVISION_LEN: usize = 256;

keys! {
    pub KEYS;
    /// This node's [name](#names) in its own status and dashboard.
    NAME: Key<String> = key("name", &values::NAME);
    /// An opaque label of up to 256 bytes, such as a commit. `/readyz` and the status [report it](#config-revision)
    /// once the file is in effect.
    REVISION: Key<String> = key("config_revision", &LABEL);
    /// UDP port for peers. `0` picks a free one.
    BIND_PORT: Key<u16> = key("bind_port", &values::UDP_PORT).default("9102");
    /// The only IP address that is bound and advertised for peers.
    BIND_ADDRESS: Key<Option<IpAddr>> = key("bind_address", &UNICAST_ADDRESS).default_doc("all").needs_value();
    /// [HTTP](http-api.md) port. `0` disables HTTP.
    HTTP_BIND_PORT: Key<u16> = key("http_bind_port", &Integer("a TCP port", 0, 65535)).default("3000");
    /// Address of the HTTP listener.
    HTTP_BIND_ADDRESS: Key<IpAddr> = key("http_bind_address", &IP_ADDRESS).default_doc("all").needs_value();
    /// Default format of `/health`: `rhio`, or [`original`](http-api.md#health-in-the-original-format).
    HEALTH_FORMAT: Key<HealthFormat> = key("health_format", &HEALTH_FORMATS).default("rhio");
    HA: Key = raw("ha", &values::SECTION);
    /// Processes with the same key elect a leader; see [high availability](../guides/high-availability.md).
    HA_ENABLED: Key<bool> = key("ha.enabled", &values::BOOLEAN).default("false");
    /// Nodes with different ids do not connect.
    NETWORK_ID: Key<String> = key("network_id", &VERBATIM_TEXT).default(DEFAULT_NETWORK_ID).needs_value();
    /// Key file of 64 hex digits, generated with mode 0600 if there is [no other key](#private-key). A path that looks
    /// like a key is rejected; prefix it with `./`.
    PRIVATE_KEY_PATH: Key<PathBuf> = key("private_key_path", &values::PATH).default(DEFAULT_PRIVATE_KEY_PATH);
    /// `ERROR`, `WARN`, `INFO`, `DEBUG` or `TRACE` for rhio; `=TRACE` for libraries too; or a filter such as
    /// `rhio=INFO,rhio_nats=DEBUG`.
    LOG_LEVEL: Key<String> = key("log_level", &LOG_FILTER).default("INFO");
    /// `text`, or `json` for one object per line.
    LOG_FORMAT: Key<LogFormat> = key("log_format", &LOG_FORMATS).default("text");
    /// Who may read a publication without `allow`: `known` (linked peers) or `open` (any node with this
    /// `network_id`). Unset: the node's [only peer](../design/security.md#access-control), and nobody if it has several.
    ACCESS: Key<Access> = key("access", &Choice(&[("known", Access::Known), ("open", Access::Open)]));
}

keys! {
    pub BLOBS_KEYS;
    /// Cache of hash trees and of the buckets' indexes.
    BLOBS_DIR: Key<PathBuf> = key("blobs_dir", &values::PATH).role(Role::Folder).default(DEFAULT_BLOBS_DIR);
    // The default is enough for 2.5 TiB of large objects, or 2.6 million small ones.
    /// Size of the cached hash trees. The least recently used ones are evicted.
    BLOBS_MAX_SIZE: Key<u64> = key("blobs_max_size", &values::SIZE).default("10GiB");
    // Whoever lowers `blobs_max_size` has a small disk. In the released charts, both together take 94 % of the volume.
    /// Size of the buckets' indexes together. One that does not fit is kept in memory. Unset: a quarter of
    /// `blobs_max_size` if that is below its default, else no limit.
    INDEX_MAX_SIZE: Key<u64> = key("index_max_size", &values::SIZE);
}

/// A validated configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the keys describe the fields")]
pub struct Config {
    pub name: Option<String>,
    pub revision: Option<String>,
    pub bind_port: u16,
    pub bind_address: Option<IpAddr>,
    pub http_bind_port: u16,
    pub http_bind_address: Option<IpAddr>,
    pub health_format: HealthFormat,
    pub api_token: Option<Secret>,
    pub api_token_file: Option<PathBuf>,
    pub api_require_token: bool,
    /// `api.require_token` is set to `true`, so it also covers what its default leaves open for the original's clients.
    pub api_is_strict: bool,
    pub api_tls: Option<TlsFiles>,
    pub ha_enabled: bool,
    pub network_id: String,
    pub private_key_path: PathBuf,
    /// Another file that a relative `private_key_path` would name if it were resolved from the configuration file's folder.
    pub key_beside_config: Option<PathBuf>,
    /// Whether `PRIVATE_KEY` holds the key instead.
    pub key_variable: KeyVariable,
    pub log_level: String,
    pub log_format: LogFormat,
    pub access: Access,
    pub forwarding: Forwarding,
    pub blobs_dir: PathBuf,
    /// In bytes.
    pub blobs_max_size: u64,
    /// In bytes; `None` is no limit.
    pub index_max_size: Option<u64>,
    pub network: Network,
    pub relay: Relay,
    pub nats: Nats,
    /// `nats.leaf_endpoint`.
    pub nats_leaf: Option<Leaf>,
    pub s3: Option<S3>,
    pub s3_gateway: Option<S3Gateway>,
    pub import: Import,
    pub tracing: Option<Tracing>,
    pub nodes: Vec<Node>,
    pub publish: Publish,
    pub subscribe: Subscribe,
    pub collections: Vec<Collection>,
    pub validation: Option<Validation>,
}

/// The result is meaningless if an error was reported.
pub fn decode(table: Table) -> Config {
    let api = api::decode(&table);
    let blobs_max_size = BLOBS_MAX_SIZE.value(&table);
    let is_small_disk = BLOBS_MAX_SIZE.default_value().is_some_and(|default| blobs_max_size < default);
    let (nats, nats_leaf) = nats::decode(&table);
    let mut config = Config {
        name: NAME.get(&table),
        revision: REVISION.get(&table),
        bind_port: BIND_PORT.value(&table),
        http_bind_port: HTTP_BIND_PORT.value(&table),
        bind_address: BIND_ADDRESS.value(&table),
        http_bind_address: HTTP_BIND_ADDRESS.get(&table),
        health_format: HEALTH_FORMAT.value(&table),
        api_token: api.token,
        api_token_file: api.token_file,
        api_require_token: api.require_token,
        api_is_strict: api.is_strict,
        api_tls: api.tls,
        ha_enabled: ha_enabled(HA.section_or_empty(&table)),
        network_id: NETWORK_ID.value(&table),
        private_key_path: private_key_path(&table),
        key_beside_config: None,
        key_variable: KeyVariable::Unset,
        log_level: LOG_LEVEL.value(&table),
        log_format: LOG_FORMAT.value(&table),
        access: ACCESS.get(&table).unwrap_or_default(),
        forwarding: forwarding::decode(&table),
        blobs_dir: BLOBS_DIR.configured(&table).unwrap_or_else(|| table.notes().default_path(DEFAULT_BLOBS_DIR)),
        blobs_max_size,
        index_max_size: INDEX_MAX_SIZE.get(&table).or(is_small_disk.then_some(blobs_max_size / 4)),
        network: network::decode(&table),
        relay: relay::decode(&table),
        nats,
        nats_leaf,
        s3: s3::decode(&table),
        s3_gateway: None,
        import: import::decode(&table),
        tracing: tracing::decode(&table),
        nodes: nodes::decode(&table),
        collections: Vec::new(),
        validation: None,
        publish: Publish::default(),
        subscribe: Subscribe::default(),
    };
    decode_entries(&table, &mut config);
    config.s3_gateway = s3_gateway::decode(&table, config.http_bind_port);
    obsolete::warn(&table);
    table.done();
    config
}

/// Adds the sections that refer to nodes, to streams and to each other.
fn decode_entries(table: &Table, config: &mut Config) {
    let mut context = Context::new(&config.nodes, &config.nats.state.stream, config.name.as_deref());
    config.collections = collections::decode(table, &context);
    config.validation = collections::decode_validation(table, &context);
    context.has_leaf_endpoint = config.nats_leaf.is_some();
    context.has_validation = config.validation.is_some();
    let class = config.s3.as_ref().and_then(|s3| s3.storage_class.as_deref()).unwrap_or_default();
    context.archives_objects = ["GLACIER", "DEEP_ARCHIVE"].iter().any(|name| name.eq_ignore_ascii_case(class));
    for collection in config.all_collections() {
        context.reserve_streams(&collection.name);
    }
    config.publish = publish::decode(table, &context);
    config.subscribe = subscribe::decode(table, &context);
    let mut subscribed = config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns);
    let stores = subscribed.any(|entry| entry.local_bucket.is_some());
    let publishes = !config.publish.s3_buckets.is_empty() || !config.publish.bucket_patterns.is_empty();
    if config.s3.is_none() && (stores || publishes) {
        let message = "is missing, so no bucket is replicated; add an s3 section";
        table.notes().warning(&table.at().origin, "s3", message.into());
    }
}

fn ha_enabled(table: Table) -> bool {
    let enabled = HA_ENABLED.value(&table);
    table.done();
    enabled
}

fn private_key_path(table: &Table) -> PathBuf {
    let name = table.notes().default_key_file.unwrap_or(DEFAULT_PRIVATE_KEY_PATH);
    PRIVATE_KEY_PATH.configured(table).unwrap_or_else(|| table.notes().default_path(name))
}

impl Default for Config {
    fn default() -> Self {
        decode(Table::empty(&Notes::default(), ""))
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
            leaf: self.nats_leaf.clone(),
            import: self.import.clone(),
        }
    }

    /// Whether it has nothing to replicate.
    pub fn is_idle(&self) -> bool {
        self.publish == Publish::default()
            && self.subscribe == Subscribe::default()
            && self.all_collections().is_empty()
    }

    /// The number of entries in `publish`. A pattern counts once.
    pub fn publication_count(&self) -> usize {
        let Publish { s3_buckets, nats_subjects, streams, bucket_patterns } = &self.publish;
        s3_buckets.len() + nats_subjects.len() + streams.len() + bucket_patterns.len()
    }

    /// The number of entries in `subscribe`. A pattern counts once.
    pub fn subscription_count(&self) -> usize {
        let Subscribe { s3_buckets, nats_subjects, streams, subject_patterns, bucket_patterns } = &self.subscribe;
        s3_buckets.len() + nats_subjects.len() + streams.len() + subject_patterns.len() + bucket_patterns.len()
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
    pub fn desired(&self) -> DesiredEntries {
        DesiredEntries {
            repaired_streams: Vec::new(),
            name: self.name.clone(),
            nodes: self.nodes.clone(),
            access: self.access,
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
            api_tls,
            s3_gateway,
            ha_enabled,
            network_id,
            private_key_path,
            log_format,
            blobs_dir,
            blobs_max_size,
            index_max_size,
            network:
                Network {
                    relays,
                    relay_ca,
                    compression,
                    proxy,
                    metered,
                    gossip: _,
                    discovery: _,
                    mdns: _,
                    addresses: _,
                    max_rate: _,
                    rate_schedule: _,
                    proxy_key: _,
                },
            name: _,
            revision: _,
            log_level: _,
            key_beside_config: _,
            key_variable: _,
            health_format: _,
            api_token: _,
            api_token_file: _,
            api_require_token: _,
            api_is_strict: _,
            access: _,
            forwarding: _,
            relay: _,
            nats: _,
            nats_leaf: _,
            s3: _,
            import: _,
            tracing: _,
            nodes: _,
            publish: _,
            subscribe: _,
            collections: _,
            validation: _,
        } = self;
        let port = |gateway: &S3Gateway| gateway.bind_port;
        let differs = [
            ("bind_port", *bind_port != new.bind_port),
            ("bind_address", *bind_address != new.bind_address),
            ("http_bind_port", *http_bind_port != new.http_bind_port),
            ("http_bind_address", *http_bind_address != new.http_bind_address),
            ("api.tls", *api_tls != new.api_tls),
            ("s3_gateway.bind_port", s3_gateway.as_ref().map(port) != new.s3_gateway.as_ref().map(port)),
            ("ha.enabled", *ha_enabled != new.ha_enabled),
            ("network_id", *network_id != new.network_id),
            ("private_key_path", *private_key_path != new.private_key_path),
            ("log_format", *log_format != new.log_format),
            ("blobs_dir", *blobs_dir != new.blobs_dir),
            ("blobs_max_size", *blobs_max_size != new.blobs_max_size),
            ("index_max_size", *index_max_size != new.index_max_size),
            ("network.relays", *relays != new.network.relays),
            ("network.relay_ca", *relay_ca != new.network.relay_ca),
            ("network.compression", *compression != new.network.compression),
            ("network.proxy", proxy.without_credentials() != new.network.proxy.without_credentials()),
            ("network.metered", *metered != new.network.metered),
        ];
        differs.iter().filter(|(_, differs)| *differs).map(|(key, _)| *key).collect()
    }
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

const HEALTH_FORMATS: Choice<HealthFormat> =
    Choice(&[("rhio", HealthFormat::Rhio), ("original", HealthFormat::Original)]);
const LOG_FORMATS: Choice<LogFormat> = Choice(&[("text", LogFormat::Text), ("json", LogFormat::Json)]);

const LOG_FILTER: Text<String, LogFilterError> = Text {
    expected: "ERROR, WARN, INFO, DEBUG or TRACE, \"=TRACE\" for everything, or a filter like \
               \"rhio=INFO,rhio_nats=DEBUG\"",
    parse: |text| LogFilter::parse(text).map(|_| text.to_owned()),
    schema: values::non_empty_string,
};

const VERBATIM_TEXT: Custom<String> = Custom {
    expected: "text",
    parse: |item, expected| item.clone().verbatim().parse(expected, values::not_empty),
    schema: values::non_empty_string,
};

const IP_ADDRESS: Text<IpAddr, AddrParseError> = Text {
    expected: "an IP address such as \"127.0.0.1\" or \"::\"",
    parse: str::parse,
    schema: values::non_empty_string,
};

const UNICAST_ADDRESS: Text<Option<IpAddr>> =
    Text { expected: IP_ADDRESS.expected, parse: bind_address, schema: IP_ADDRESS.schema };

const LABEL: Text<String, String> = Text {
    expected: "one line of text, such as a commit or a checksum",
    parse: revision,
    schema: || json!({"type": "string", "maxLength": MAX_REVISION_LEN}),
};

/// Parses `bind_address`. `::` means all addresses of both families, as it does for HTTP.
fn bind_address(text: &str) -> Result<Option<IpAddr>, &'static str> {
    let address = text.parse::<IpAddr>().map_err(|_| "is not an IP address without a port")?.to_canonical();
    if address.is_multicast() || matches!(address, IpAddr::V4(v4) if v4.is_broadcast()) {
        return Err("is not a unicast address");
    }
    Ok((address != Ipv6Addr::UNSPECIFIED).then_some(address))
}

fn revision(text: &str) -> Result<String, String> {
    if text.len() > MAX_REVISION_LEN {
        Err(format!("is longer than {MAX_REVISION_LEN} bytes"))
    } else if text.contains(char::is_control) {
        Err("contains a control character".to_owned())
    } else {
        Ok(text.to_owned())
    }
}
