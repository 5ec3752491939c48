//! Signed operations and forks, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What an operation describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OperationKind {
    /// Messages.
    Messages,
    /// A catalog's entries.
    Catalog,
}

/// A signed operation that this node holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    /// Its hash, 64 hex digits.
    pub hash: String,
    /// The log that it belongs to, 64 hex digits.
    pub log: String,
    /// Who signed it.
    pub author: String,
    /// Its number in the log.
    pub operation: u64,
    /// The hash of the operation before it.
    pub backlink: Option<String>,
    /// When it was signed, by the author's clock.
    pub signed: String,
    /// What it describes.
    pub describes: OperationKind,
    /// How many messages or entries.
    pub count: u64,
    /// Sequence number of its first message in the author's stream; `null` for catalogs.
    pub first_sequence: Option<u64>,
    /// Sequence number of its last message.
    pub last_sequence: Option<u64>,
    /// Size of its header and body in bytes.
    pub bytes: u64,
}

/// Response of `/api/v1/operations/count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationCount {
    /// Own and replicated operations in the state stream; `null` while it is unavailable.
    pub count: Option<u64>,
}

/// How two signed operations conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Contradiction {
    /// Both have the same sequence number.
    SameNumber,
    /// The second has the next sequence number, but its backlink is not the first.
    BrokenChain,
}

/// An operation as its author signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignedOperation {
    /// Its number in the log.
    pub operation: u64,
    /// Its hash, 64 hex digits.
    pub hash: String,
    /// When it was signed, by the author's clock.
    pub signed: String,
    /// Its bytes in hex: version, length of the p2panda header (2 bytes), header, body.
    pub raw: String,
}

/// Proof that an author has signed two versions of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fork {
    /// The author's public key, 64 hex digits.
    pub author: String,
    /// The log, 64 hex digits.
    pub log: String,
    /// What is wrong.
    pub contradiction: Contradiction,
    /// The two operations.
    pub operations: Vec<SignedOperation>,
}
