//! The list `nodes`.

use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::settings::router::Node;

use super::checks;
use crate::key::{Key, key, keys, raw};
use crate::reader::{At, Item, Table};
use crate::types::{Raw, array_of};
use crate::values;

keys! {
    pub KEYS;
    /// Known peers.
    NODES: Key = raw("nodes", &Raw { expected: "a list of nodes", schema: array_of });
    /// A local [name](#names) for the peer, for `allow`, `node`, commands and status.
    NAME: Key<String> = key("nodes[].name", &values::NAME);
    /// The peer's public key.
    PUBLIC_KEY: Key<PublicKey> = key("nodes[].public_key", &values::PUBLIC_KEY).required();
    /// `host`, `host:port` or `[IPv6]:port`; the default port is 9102. Names are resolved on every attempt.
    ENDPOINTS: Key<Vec<NodeEndpoint>> = key("nodes[].endpoints", &values::NODE_ADDRESSES);
    /// Send rate to this peer.
    MAX_RATE: Key<u64> = key("nodes[].max_rate", &values::RATE).default_doc("unlimited");
}

pub fn decode(root: &Table) -> Vec<Node> {
    checks::nodes(root.notes(), NODES.items(root).iter().filter_map(node).collect())
}

fn node(item: &Item) -> Option<(At, Node)> {
    let table = item.table("a node with public_key and endpoints")?;
    let name = NAME.get(&table);
    let public_key = PUBLIC_KEY.get(&table);
    let endpoints = ENDPOINTS.value(&table);
    let max_rate = MAX_RATE.get(&table);
    table.done();
    Some((item.at().clone(), Node { name, public_key: public_key?, endpoints, max_rate }))
}
