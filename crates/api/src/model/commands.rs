//! Requests and results of commands, and the jobs of those that can outlast a request, as JSON. Types that hold a token
//! are not `Debug`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::consumers::Move;
use super::patterns::PeerPublications;
use super::verification::{Pruned, Restored, Verification};

/// A duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Ttl {
    /// Seconds.
    Seconds(u64),
    /// As in the configuration, such as `1h30m` or `1.5h`.
    Text(String),
}

/// Request body of `POST /api/v1/invites`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteRequest {
    /// This node's name for the node that will join.
    pub name: String,
    /// How long the token is valid. Default 15 minutes.
    #[serde(default)]
    pub ttl: Option<Ttl>,
    /// Where the other node reaches this one, each as `host:port`. Default: `network.addresses`, else this host's addresses.
    #[serde(default)]
    pub endpoints: Vec<String>,
}

/// Request body of `POST /api/v1/peers`.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The inviter's token.
    pub token: String,
    /// This node's name for the inviter.
    pub name: String,
}

/// An open invite.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Invite {
    /// The single-use token. It is a secret until it is used or expires.
    pub token: String,
    /// This node's name for the node that will join.
    pub name: String,
    /// When the token expires.
    pub expires: String,
}

/// The peer that this node has joined.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JoinedPeer {
    /// This node's name for it.
    pub name: String,
    /// Its public key, 64 hex digits.
    pub public_key: String,
    /// The result as a sentence.
    pub message: String,
}

/// The result of any other command.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CommandResult {
    /// What was done, one line per affected subscription or peer.
    pub message: String,
}

/// The result of a command.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Outcome {
    /// Of `invite`.
    Invite(Invite),
    /// Of `join`.
    Joined(JoinedPeer),
    /// Of `peers show`.
    Published(PeerPublications),
    /// Of a job. It also has a `message`, so it must be tried before `Done`.
    Job(Box<Job>),
    /// Of the others.
    Done(CommandResult),
}

impl Outcome {
    /// The plain-text form: an invite's token, or the message.
    pub fn text(&self) -> String {
        match self {
            Self::Invite(Invite { token: text, .. })
            | Self::Joined(JoinedPeer { message: text, .. })
            | Self::Done(CommandResult { message: text }) => text.clone(),
            Self::Published(published) => published.text(),
            Self::Job(job) => job.message.clone(),
        }
    }
}

/// How far a job has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobProgress {
    /// What it is doing or waiting for.
    pub phase: String,
    /// Items done in this phase.
    pub done: u64,
    /// Items in this phase.
    pub total: Option<u64>,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// It is queued or running.
    #[default]
    Running,
    /// It has ended, and none of the reasons for `failed` applies.
    Succeeded,
    /// It has an error, a verification that is not `equal`, or a dry run of a promotion that would have to wait.
    Failed,
}

/// A run of `promote`, `demote`, `verify` or `resync --prune`. It has results once it has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// Its id in `/api/v1/jobs`.
    pub id: String,
    /// Its state.
    pub state: JobState,
    /// The results and errors as lines of text; a summary if there are more than 20.
    pub message: String,
    /// Its progress.
    pub progress: JobProgress,
    /// The results of `promote` or `demote`.
    pub moves: Vec<Move>,
    /// The results of `verify`.
    pub verifications: Vec<Verification>,
    /// The results of `resync --prune`.
    pub pruned: Vec<Pruned>,
    /// The results of `restore`.
    #[serde(default)]
    pub restored: Vec<Restored>,
    /// One error for each subscription that has no result, and for each pattern that the results do not cover.
    pub errors: Vec<String>,
    /// Whether results and errors are left out to fit the NATS server's `max_payload`. Never true over HTTP.
    #[serde(default)]
    pub is_truncated: bool,
}
