//! The response of `/health` in the format of the original rhio. Its clients reject unknown enum values, so none is added.

use schemars::JsonSchema;
use serde::Serialize;

/// Response of `/health?format=original`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalHealth {
    /// Overall status.
    pub status: OriginalStatus,
    /// The most severe problem; `null` without any.
    pub msg: Option<String>,
    /// Entries for subjects.
    pub streams: OriginalStreams,
    /// Entries for buckets.
    pub stores: OriginalStores,
}

/// Overall status in the original format.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub enum OriginalStatus {
    /// The node is running or degraded.
    Running,
    /// NATS, the state stream or the UDP port is unavailable.
    Error,
}

/// Published and subscribed subjects.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct OriginalStreams {
    /// Publications.
    pub published: Vec<OriginalPublishedStream>,
    /// Subscriptions.
    pub subscribed: Vec<OriginalSubscribedStream>,
}

/// Published and subscribed buckets.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct OriginalStores {
    /// Publications.
    pub published: Vec<OriginalPublishedStore>,
    /// Subscriptions.
    pub subscribed: Vec<OriginalSubscribedStore>,
}

/// A published subject.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalPublishedStream {
    /// The source stream.
    pub stream: String,
    /// The subject filter.
    pub subject: String,
    /// Its state.
    #[serde(flatten)]
    pub state: OriginalEntryState,
}

/// A subscribed subject.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalSubscribedStream {
    /// The author's public key; empty while the entry names a peer that has not joined.
    pub source: String,
    /// The destination stream.
    pub stream: String,
    /// The subject filter.
    pub subject: String,
    /// Its state.
    #[serde(flatten)]
    pub state: OriginalEntryState,
}

/// A published bucket.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalPublishedStore {
    /// The source bucket.
    pub bucket: String,
    /// Its state.
    #[serde(flatten)]
    pub state: OriginalEntryState,
}

/// A subscribed bucket.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalSubscribedStore {
    /// The author's public key; empty while the entry names a peer that has not joined.
    pub source: String,
    /// The author's bucket.
    pub remote_bucket: String,
    /// The destination bucket; empty without one.
    pub local_bucket: String,
    /// Its state.
    #[serde(flatten)]
    pub state: OriginalEntryState,
}

/// The fields that every entry has.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OriginalEntryState {
    /// The entry's status.
    pub status: OriginalEntryStatus,
    /// Why it is inactive; otherwise `null`.
    pub last_error: Option<String>,
    /// When its local stream or bucket was last checked, in Unix milliseconds.
    pub last_check_time: Option<u64>,
}

/// An entry's status in the original format.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub enum OriginalEntryStatus {
    /// Starting up.
    New,
    /// Running.
    Active,
    /// Waiting or paused.
    Inactive,
}
