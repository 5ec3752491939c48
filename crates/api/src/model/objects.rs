//! Catalogs, their objects, and transfers in progress, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::votes::ContentVerdict;

/// One page of a listing, sorted by author, bucket and key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogPage {
    /// The objects.
    pub objects: Vec<CatalogObject>,
    /// With `delimiter`: the folders, each ending with the delimiter.
    pub prefixes: Vec<String>,
    /// The catalogs that `node` and `bucket` select.
    pub catalogs: Vec<Catalog>,
    /// The next page's `cursor`; `null` on the last page.
    pub next: Option<String>,
}

/// A bucket that this node publishes or subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Catalog {
    /// The author's name, or its public key if it has none.
    pub node: String,
    /// The author's public key.
    pub author: String,
    /// The author's name for the bucket.
    pub bucket: String,
}

/// An object in a catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CatalogObject {
    /// The author's name, or its public key if it has none.
    pub node: String,
    /// The author's public key.
    pub author: String,
    /// The author's name for the bucket.
    pub bucket: String,
    /// The author's key for the object.
    pub key: String,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 hash of the content, 64 hex digits; `null` when the author cannot read the object.
    pub hash: Option<String>,
    /// Modification time at the author; the Unix epoch when `hash` is `null`.
    pub modified: String,
    /// Whether this node stores the content.
    pub local: bool,
    /// The media type that the author recorded; `null` without one.
    pub content_type: Option<String>,
    /// The voters' verdict. Absent without a `validation` section or a hash, and while the votes are unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ContentVerdict>,
}

/// An upload that is stored and in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredObject {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// BLAKE3 hash of the content, 64 hex digits.
    pub hash: String,
    /// Size in bytes.
    pub size: u64,
}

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
