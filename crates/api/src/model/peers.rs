//! Other nodes, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The peer dialled.
    In,
    /// This node dialled.
    Out,
}

/// Network path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Way {
    /// Direct.
    Direct,
    /// Through a relay, because no direct path is available.
    Relayed,
}

/// How an address became known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// From the peer's signed address record, possibly forwarded by other peers.
    Told,
    /// From mDNS.
    Nearby,
}

/// A log position that a peer advertises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldLog {
    /// Public key of the log's author.
    pub author: String,
    /// The log, 64 hex digits.
    pub log: String,
    /// The subject filter that it is about; `null` while this node does not know.
    pub name: Option<String>,
    /// The number of its last operation there.
    pub operation: u64,
    /// Messages in the log up to that operation; the peer stores those that it subscribes to.
    pub messages: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

/// A discovered address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LearntAddress {
    /// The address.
    pub address: String,
    /// How it became known.
    pub origin: Origin,
}

/// A peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peer {
    /// Its public key, 64 hex digits.
    pub public_key: String,
    /// This node's name for it; `null` without one.
    #[serde(default)]
    pub name: Option<String>,
    /// Whether it was added by `rhio invite` or `rhio join` rather than by the configuration file.
    #[serde(default)]
    pub joined: bool,
    /// Whether it is configured or has joined. Other subscribers of the same author, or any node in an open network, can appear too.
    pub configured: bool,
    /// Configured addresses.
    pub addresses: Vec<String>,
    /// Discovered addresses.
    #[serde(default)]
    pub learnt_addresses: Vec<LearntAddress>,
    /// Log positions that it advertises, including its own; at most 64.
    #[serde(default)]
    pub holds: Vec<HeldLog>,
    /// Whether there is a connection with it.
    pub connected: bool,
    /// Whether this node subscribes to it and therefore maintains a connection.
    pub wanted: bool,
    /// Whether it is not connected and this node keeps dialling it, with or without a subscription.
    #[serde(default)]
    pub dialling: bool,
    /// Remote address of the current connection.
    pub remote_address: Option<String>,
    /// Direction of the current connection.
    pub direction: Option<Side>,
    /// Since when it is connected.
    pub connected_since: Option<String>,
    /// The protocol version of the present connection, which is 2.
    pub protocol_version: Option<u8>,
    /// The capabilities that it advertises, sorted, including those unknown to this node. `null` while it is not
    /// connected or its list has not arrived.
    pub capabilities: Option<Vec<String>>,
    /// Whether the current connection is direct or relayed.
    pub path: Option<Way>,
    /// Round-trip time of the present connection.
    pub round_trip_seconds: Option<f64>,
    /// Its clock minus this node's, without what the round trip can explain; `null` while it is not connected or not
    /// measured.
    #[serde(default)]
    pub clock_skew_seconds: Option<f64>,
    /// Whether the present connection is metered, so that it is kept alive with less traffic.
    #[serde(default)]
    pub metered: Option<bool>,
    /// Share of the packets sent on the present connection that were lost, from 0 to 1.
    pub loss: Option<f64>,
    /// Estimated bandwidth in bytes per second; `null` until data has been sent.
    pub path_bytes_per_second: Option<u64>,
    /// UDP payload received from it since the process started.
    pub received_bytes: u64,
    /// UDP payload sent to it since the process started.
    pub sent_bytes: u64,
    /// Bytes that it did not have to send to this node since the process started.
    #[serde(default)]
    pub saved_bytes: SavedBytes,
    /// Connections made with it since the process started.
    pub connects: u64,
    /// Last connection error, if known.
    pub last_error: Option<String>,
    /// Stable error code; `null` while connected.
    pub code: Option<String>,
}

/// Bytes that did not cross the link, by method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedBytes {
    /// By compressing objects and messages.
    pub compression: u64,
    /// By reading unchanged ranges of objects from the local copy.
    pub delta: u64,
    /// By leaving out fields of messages that this node can compute.
    pub compact: u64,
}

impl SavedBytes {
    /// Each method's name and bytes.
    pub fn by_method(self) -> [(&'static str, u64); 3] {
        [("compression", self.compression), ("delta", self.delta), ("compact", self.compact)]
    }
}

/// An invite that is neither used nor expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenInvite {
    /// The name that the joining node gets.
    pub name: String,
    /// When its token expires.
    pub expires: String,
}

/// Response of `/api/v1/peers/count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerCount {
    /// Nodes that are listed by `/api/v1/peers`.
    pub count: u64,
    /// Those of them that are connected.
    pub connected: u64,
}

impl Peer {
    /// Its name, or the start of its key.
    pub fn title(&self) -> &str {
        title(self.name.as_deref(), &self.public_key)
    }

    /// The addresses that are dialled to reach it: configured, then discovered.
    pub fn dial_addresses(&self) -> impl Iterator<Item = &str> {
        let learnt = self.learnt_addresses.iter().map(|learnt| &learnt.address);
        self.addresses.iter().chain(learnt.filter(|address| !self.addresses.contains(address))).map(String::as_str)
    }
}

/// How text refers to a node: by its name, or by the first ten digits of its key, as the log does.
pub fn title<'a>(name: Option<&'a str>, public_key: &'a str) -> &'a str {
    name.unwrap_or_else(|| public_key.get(..10).unwrap_or(public_key))
}
