//! Validation votes and the validator's status, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What more than half of the voters say of some content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ContentVerdict {
    /// A majority voted `valid`.
    Valid,
    /// A majority voted `invalid`.
    Invalid,
    /// Neither has a majority.
    Undecided,
}

/// What one voter says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum VoteVerdict {
    /// The content is valid.
    Valid,
    /// It is not.
    Invalid,
}

/// The votes on one content hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Votes {
    /// BLAKE3 hash of the content, 64 hex digits.
    pub hash: String,
    /// The result.
    pub verdict: ContentVerdict,
    /// The number of configured voters, this node included.
    pub voters: usize,
    /// One for each voter that has voted.
    pub votes: Vec<Vote>,
}

/// One voter's vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Vote {
    /// The voter's name, or its public key if it has none.
    pub node: String,
    /// The voter's public key.
    pub author: String,
    /// What it says.
    pub verdict: VoteVerdict,
    /// Why; empty without a reason.
    pub reason: String,
    /// When it voted.
    pub time: String,
    /// Whether the vote was cast by a command, and not by the voter's validator.
    pub manual: bool,
}

/// This node's vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VoteRequest {
    /// What it says.
    pub verdict: VoteVerdict,
    /// Why, in at most 1024 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The voters, and the requests to this site's validator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValidationStatus {
    /// The number of configured voters, this node included.
    pub voters: usize,
    /// The validator's NATS subject; `null` if this node votes only by command.
    pub subject: Option<String>,
    /// Objects that are queued, in flight or waiting for a retry. A larger backlog is queued in parts.
    pub pending: usize,
    /// Requests in flight.
    pub in_flight: usize,
    /// Replies that were recorded as votes since replication started.
    pub recorded: u64,
    /// Requests that gave no vote since replication started.
    pub failures: u64,
    /// Why pending objects have no vote; `null` if none has failed.
    pub error: Option<String>,
}
