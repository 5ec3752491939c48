//! The section `relay`.

use std::path::PathBuf;

use super::{TlsFiles, tls_files};
use crate::key::{Key, key, keys, raw};
use crate::reader::Table;
use crate::types::{Integer, Type};
use crate::values;

keys! {
    pub KEYS;
    /// Applies only to `rhio relay`, which admits the peers in `nodes`.
    SECTION: Key = raw("relay", &values::SECTION);
    /// TCP port.
    BIND_PORT: Key<u16> = key("relay.bind_port", &Integer("a TCP port", 1, 65535)).default("9443");
    /// Without it the relay serves plain HTTP.
    TLS: Key = raw("relay.tls", &values::SECTION).needs_value();
    /// PEM file with the certificate chain.
    TLS_CERT: Key<PathBuf> = key("relay.tls.cert", &values::PATH).required();
    /// PEM file with the certificate's key.
    TLS_KEY: Key<PathBuf> = key("relay.tls.key", &values::PATH).required();
    /// The URLs under which nodes list this relay, for [bound logins](../guides/discovery-and-relays.md#logins) through
    /// a TLS proxy.
    URLS: Key = raw("relay.urls", &values::RELAY_URLS);
    /// Refuse logins that another relay could have obtained from a node. Needs `relay.tls` or `relay.urls`.
    REQUIRE_BOUND_LOGIN: Key<bool> = key("relay.require_bound_login", &values::BOOLEAN).default("true").needs_value();
    /// Also admit the nodes that a node in `nodes` has [invited](../guides/discovery-and-relays.md#invited-nodes).
    ADMIT_INVITED: Key<bool> = key("relay.admit_invited", &values::BOOLEAN).grants_access().default("false");
    /// UDP port for address discovery. `0` disables it.
    ADDRESS_PORT: Key<u16> = key("relay.address_port", &values::UDP_PORT).default("7842");
    /// Concurrent connections.
    MAX_CONNECTIONS: Key<usize> = key("relay.max_connections", &Integer("a number of connections", 1, 100_000))
        .default("1024");
    /// Send rate per node. Excess packets are dropped.
    MAX_RATE: Key<u64> = key("relay.max_rate", &values::RATE).default_doc("unlimited");
}

/// The settings of `rhio relay`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the keys describe the fields")]
pub struct Relay {
    pub bind_port: u16,
    pub tls: Option<TlsFiles>,
    pub urls: Vec<String>,
    pub require_bound_login: bool,
    pub admit_invited: bool,
    /// Unused without a certificate.
    pub address_port: u16,
    pub max_connections: usize,
    /// In bytes per second.
    pub max_rate: Option<u64>,
}

impl Relay {
    /// Whether it requires bound logins, and has neither a TLS session nor a URL to bind them to.
    pub fn admits_nobody(&self) -> bool {
        self.require_bound_login && self.tls.is_none() && self.urls.is_empty()
    }
}

pub fn decode(root: &Table) -> Relay {
    let table = SECTION.section_or_empty(root);
    let bind_port = BIND_PORT.value(&table);
    let address_port = ADDRESS_PORT.value(&table);
    let tls = TLS.section(&table).and_then(|table| tls_files(table, &TLS_CERT, &TLS_KEY));
    let urls = URLS.items(&table).iter().filter_map(|item| values::RELAY_URL.parse_item(item)).collect();
    let relay = Relay {
        bind_port,
        address_port,
        tls,
        urls,
        require_bound_login: REQUIRE_BOUND_LOGIN.value(&table),
        admit_invited: ADMIT_INVITED.value(&table),
        max_connections: MAX_CONNECTIONS.value(&table),
        max_rate: MAX_RATE.get(&table),
    };
    table.done();
    relay
}
