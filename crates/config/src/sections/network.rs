//! The section `network`.

use std::path::PathBuf;

use rhio_core::settings::net::{Compression, NodeEndpoint};

use super::rate_schedule;
use crate::key::{Key, key, keys, raw};
use crate::key_info::Role;
use crate::proxy::Proxy;
use crate::reader::Table;
use crate::schedule::RateSchedule;
use crate::types::Choice;
use crate::{secrets, values};

keys! {
    pub KEYS;
    SECTION: Key = raw("network", &values::SECTION);
    /// Send rate to all peers together, such as `500kbit/s` or `2MB/s`.
    MAX_RATE: Key<u64> = key("network.max_rate", &values::RATE).default_doc("unlimited");
    /// Compression of sent messages and objects: `auto` (on slow paths), `always` or `never`.
    COMPRESSION: Key<Compression> = key("network.compression", &COMPRESSIONS).default("auto");
    /// Advertise which logs this node holds to those who may read them.
    GOSSIP: Key<bool> = key("network.gossip", &values::BOOLEAN).grants_access().default("true").needs_value();
    /// Exchange peer addresses; see [discovery](../guides/discovery-and-relays.md#discovery).
    DISCOVERY: Key<bool> = key("network.discovery", &values::BOOLEAN).grants_access().default("false");
    /// Find known peers on the local network.
    MDNS: Key<bool> = key("network.mdns", &values::BOOLEAN).grants_access().default("false");
    /// This node's public addresses, `host` or `host:port`.
    ADDRESSES: Key<Vec<NodeEndpoint>> = key("network.addresses", &values::NODE_ADDRESSES);
    /// [Relay](../guides/discovery-and-relays.md#relays) URLs. Credentials in them are ignored.
    RELAYS: Key<Vec<String>> = key("network.relays", &values::RELAY_URLS);
    /// PEM file with the relays' CA.
    RELAY_CA: Key<PathBuf> = key("network.relay_ca", &values::PATH)
        .role(Role::CaFile)
        .default_doc("public roots, and those of this host");
    /// HTTP proxy for connections to relays, as `http://[user:password@]host:port`. `none` ignores the variables.
    PROXY: Key = raw("network.proxy", &values::SECRET)
        .role(Role::SecretUrl)
        .default_doc("`HTTPS_PROXY` and `NO_PROXY`");
    /// A [file](#secret-files) with the proxy's URL.
    PROXY_FILE: Key = raw("network.proxy_file", &values::PATH);
    /// Send keep-alives, gossip and dials rarely, for a link that is paid by volume. Failures are detected later.
    METERED: Key<bool> = key("network.metered", &values::BOOLEAN).default("false");
}

/// How peers are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the keys describe the fields")]
pub struct Network {
    pub gossip: bool,
    pub discovery: bool,
    pub mdns: bool,
    pub addresses: Vec<NodeEndpoint>,
    pub relays: Vec<String>,
    pub relay_ca: Option<PathBuf>,
    pub compression: Compression,
    /// In bytes per second.
    pub max_rate: Option<u64>,
    pub rate_schedule: RateSchedule,
    pub proxy: Proxy,
    /// The key that messages name as the source of `proxy`.
    pub proxy_key: &'static str,
    pub metered: bool,
}

pub fn decode(root: &Table) -> Network {
    let table = SECTION.section_or_empty(root);
    let given_proxy = secrets::either(&table, &PROXY, &PROXY_FILE);
    let is_proxy_in_file = matches!(given_proxy, Some(secrets::Given::File(..)));
    let network = Network {
        relays: RELAYS.value(&table),
        addresses: ADDRESSES.value(&table),
        gossip: GOSSIP.value(&table),
        discovery: DISCOVERY.value(&table),
        mdns: MDNS.value(&table),
        relay_ca: RELAY_CA.get(&table),
        compression: COMPRESSION.value(&table),
        max_rate: MAX_RATE.get(&table),
        rate_schedule: rate_schedule::decode(&table),
        proxy: given_proxy.as_ref().and_then(proxy).unwrap_or_default(),
        proxy_key: if is_proxy_in_file { PROXY_FILE.info.path } else { PROXY.info.path },
        metered: METERED.value(&table),
    };
    if network.relays.is_empty() && matches!(network.proxy, Proxy::Url(_)) {
        table.warning("the proxy is used only for relays, and 'relays' is empty");
    }
    table.done();
    network
}

fn proxy(given: &secrets::Given) -> Option<Proxy> {
    let expected = "a URL such as \"http://proxy.example.org:3128\", or \"none\"";
    given.parse(expected, Proxy::parse)
}

const COMPRESSIONS: Choice<Compression> =
    Choice(&[("auto", Compression::Auto), ("always", Compression::Always), ("never", Compression::Never)]);
