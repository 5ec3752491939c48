//! Catalogs and their objects, as JSON.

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
