//! Objects and content on its way, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Direction of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From a local file or bucket into a catalog.
    Import,
    /// To another node.
    Send,
    /// From another node.
    Receive,
}

/// Object transfer in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Transfer {
    /// Direction.
    pub direction: Direction,
    /// The local bucket.
    pub bucket: String,
    /// Object key.
    pub key: String,
    /// Size in bytes.
    pub size: u64,
    /// Bytes transferred.
    pub done: u64,
    /// Average rate since the transfer started.
    pub bytes_per_second: f64,
    /// Estimated seconds remaining; `null` before any progress.
    pub seconds_left: Option<f64>,
    /// The other node; `null` for imports.
    pub peer: Option<String>,
    /// The other node's name; `null` without one.
    #[serde(default)]
    pub peer_name: Option<String>,
    /// Start time.
    pub begun: String,
}

/// A known object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Blob {
    /// BLAKE3 hash of its content, 64 hex digits; `null` when its author can't read it.
    pub hash: Option<String>,
    /// Size in bytes.
    pub size: u64,
    /// The local bucket.
    pub bucket: String,
    /// Object key.
    pub key: String,
    /// Public key of the publisher; this node's for a published bucket.
    pub origin: String,
    /// Whether it is stored in the local bucket.
    pub here: bool,
    /// Why it failed to replicate; `null` if it is stored or only queued.
    #[serde(default)]
    pub problem: Option<String>,
    /// Stable error code.
    #[serde(default)]
    pub code: Option<String>,
}

/// Totals of all known objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlobTotals {
    /// Number of objects.
    pub count: u64,
    /// Total size in bytes.
    pub bytes: u64,
}
