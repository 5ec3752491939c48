//! How far other nodes have replicated this node's publications.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far a subscriber is, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SubscriberState {
    /// It lacks data, and is offline or has lacked it for a while.
    Behind,
    /// It has not confirmed data that it may subscribe to, or a publication cannot be compared.
    Unknown,
    /// It lacks only recent data.
    Replicating,
    /// It has a bucket's current catalog, and stores only the objects that it selects.
    Partial,
    /// It has confirmed everything.
    UpToDate,
    /// It is allowed to read, and replicates nothing.
    NotReading,
}

impl SubscriberState {
    /// Whether the summary of a status reports it. It never affects `health`.
    pub fn needs_attention(self) -> bool {
        matches!(self, Self::Behind | Self::Unknown)
    }
}

/// How a count relates to the true number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// It is what the subscriber has not confirmed.
    #[default]
    Exact,
    /// Some of the lag is not counted.
    AtLeast,
    /// The subscriber may not want all of it.
    AtMost,
}

/// What a subscriber has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SubscriberLag {
    /// Messages of streams.
    pub messages: u64,
    /// Object changes in buckets.
    pub objects: u64,
    /// How to read the two counts.
    pub bound: Bound,
    /// For how long it has lacked the oldest item; `null` if that is not known.
    pub seconds: Option<f64>,
}

/// A publication for which a subscriber is `behind` or `unknown`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LaggingPublication {
    /// The publication's `label`, or else its `name`.
    pub name: String,
    /// The subscriber's state for this publication.
    pub state: SubscriberState,
    /// Its lag; `null` if that is not known.
    pub lag: Option<SubscriberLag>,
}

/// A node that replicates this node's publications, or is listed as allowed to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Subscriber {
    /// Its public key.
    pub public_key: String,
    /// Its name; `null` without one.
    pub name: Option<String>,
    /// Its worst state over all publications.
    pub state: SubscriberState,
    /// Whether it is connected to this node.
    pub connected: bool,
    /// The name or short key of the connected peer that forwards its receipts; `null` without one.
    pub via: Option<String>,
    /// When it was last connected to this process or last signed a receipt, whichever is later; `null` if neither.
    pub last_contact: Option<String>,
    /// Number of publications that it is known to replicate.
    pub publications: u64,
    /// Its lag over all publications; `null` if that is not known.
    pub lag: Option<SubscriberLag>,
    /// Number of publications for which it is `behind` or `unknown`.
    pub lagging_count: u64,
    /// The worst 5 of them.
    pub lagging: Vec<LaggingPublication>,
}

/// The subscribers of one publication.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    /// Number of nodes that are known to replicate it, whether or not they are connected.
    pub subscribers: u64,
    /// The state of the slowest subscriber.
    pub state: SubscriberState,
    /// That subscriber's lag; `null` if it is not known.
    pub lag: Option<SubscriberLag>,
}
