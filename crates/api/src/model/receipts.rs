//! Receipts and waits.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far a reader has signed for a publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReceiptState {
    /// It has signed for everything that the publication holds.
    Synced,
    /// It has signed, and lacks something.
    Behind,
    /// No receipt has arrived.
    NoReceipt,
    /// It runs a release without receipts.
    Unsupported,
    /// The comparison failed, or the source has only items from other nodes.
    Unknown,
}

/// Why objects or messages are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// The node's receipts do not cover them.
    NoReceipt,
    /// This node has not signed them into a log: not yet, or because it rejects them.
    Unsigned,
    /// No publication covers them.
    Unpublished,
    /// This node cannot read them.
    Unreadable,
    /// They were deleted before the node signed for them.
    Deleted,
}

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MissingUnit {
    /// Messages of a stream.
    Messages,
    /// Objects of a bucket.
    Objects,
}

/// Objects or messages that are missing for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Missing {
    /// The name or public key of the node that lacks them; null if every node does.
    pub node: Option<String>,
    /// Why.
    pub reason: MissingReason,
    /// What is counted.
    pub unit: MissingUnit,
    /// How many.
    pub count: u64,
    /// Up to 20 keys, or ranges of stream sequences.
    pub examples: Vec<String>,
}

/// What one reader has signed for of one publication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReaderReceipt {
    /// The publication's id.
    pub publication: String,
    /// The source stream, for messages.
    pub stream: Option<String>,
    /// The subject filter, for messages.
    pub subject: Option<String>,
    /// The source bucket, for objects.
    pub bucket: Option<String>,
    /// The reader's name, or else its public key.
    pub node: String,
    /// The reader's public key.
    pub public_key: String,
    /// How far it has signed.
    pub state: ReceiptState,
    /// Whether the state is `synced`.
    pub synced: bool,
    /// The state in words.
    pub detail: String,
    /// Why it does not get the items that the source has from other nodes, and where to subscribe to them.
    #[serde(default)]
    pub notice: Option<String>,
    /// What it lacks.
    pub missing: Vec<Missing>,
    /// When it last signed, by its own clock.
    pub signed_at: Option<String>,
}

/// How a wait stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitState {
    /// Every node has signed for everything.
    Done,
    /// Poll again with the token.
    Waiting,
    /// Something can never be signed for, or deleting the target could lose data.
    Failed,
}

/// Whether a node has checked its destination for a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditState {
    /// Not yet. None of its receipts count.
    Pending,
    /// The check has failed and is retried. None of its receipts count.
    Failed,
    /// It is not connected. Its stored receipts count unchecked.
    Offline,
    /// It has. Its receipts count from then on.
    Audited,
}

/// One node's check of its destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Audit {
    /// The node's name or public key.
    pub node: String,
    /// How it stands.
    pub state: AuditState,
    /// Why it has failed.
    pub error: Option<String>,
    /// How many replicated objects it has found missing or changed.
    pub lost: u64,
    /// Whether the node deletes its copies when the author does (`deletes: follow`); null unless audited.
    pub follows_deletes: Option<bool>,
    /// The age of an offline node's latest receipt, which is dated by that node's clock.
    pub receipt_age_seconds: Option<u64>,
}

/// The progress of a wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Wait {
    /// The bucket, prefix or stream.
    pub target: String,
    /// The names or public keys of the nodes.
    pub nodes: Vec<String>,
    /// How it stands.
    pub state: WaitState,
    /// Continues this wait.
    pub token: String,
    /// How many objects are waited for; null for a stream, and until they are listed.
    pub objects: Option<u64>,
    /// How many messages are waited for; null for a bucket, and until they are counted.
    pub messages: Option<u64>,
    /// How many more are copies of other authors' data, which is not waited for.
    pub foreign: u64,
    /// What is missing.
    pub missing: Vec<Missing>,
    /// One for each node, once the target is listed.
    pub audits: Vec<Audit>,
    /// With `failed`, why deleting the target could lose data. With `waiting`, why the last evaluation failed; it is retried.
    pub error: Option<String>,
}
