//! Consumers that follow a source site, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What rhio does with a consumer at this site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerRole {
    /// It is paused, and its position follows the source's consumer.
    #[default]
    Following,
    /// It was promoted and delivers messages. rhio no longer moves it.
    Promoted,
    /// It exists here, and rhio neither created nor demoted it.
    Local,
    /// It cannot follow.
    Unsupported,
}

impl ConsumerRole {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Following, Self::Promoted, Self::Local, Self::Unsupported];

    /// Its name in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Following => "following",
            Self::Promoted => "promoted",
            Self::Local => "local",
            Self::Unsupported => "unsupported",
        }
    }
}

/// The site at which a consumer delivers messages, as this site sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActiveSite {
    /// This site.
    Here,
    /// The subscription's source. This site is the standby.
    Source,
    /// Both sites, so messages can be processed twice.
    Both,
    /// No site: it is paused at both.
    Neither,
    /// The source is unreachable, and the consumer is paused here.
    #[default]
    Unknown,
}

impl ActiveSite {
    /// Every value.
    pub const ALL: [Self; 5] = [Self::Here, Self::Source, Self::Both, Self::Neither, Self::Unknown];

    /// Its name in JSON and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Here => "here",
            Self::Source => "source",
            Self::Both => "both",
            Self::Neither => "neither",
            Self::Unknown => "unknown",
        }
    }
}

/// A durable consumer that a subscription's `consumers` selects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowedConsumer {
    /// Its name at both sites.
    pub name: String,
    /// Its role here.
    pub role: ConsumerRole,
    /// The site at which it delivers messages.
    #[serde(default)]
    pub active: ActiveSite,
    /// Rises with each promotion.
    #[serde(default)]
    pub term: u64,
    /// Whether the standby could take over; if not, `reason` says why. Only the standby can tell, so it is `null` at
    /// the active site while the other site has a copy.
    #[serde(default)]
    pub ready: Option<bool>,
    /// Messages that are pending at the source and that this site lacks; `null` if unknown.
    #[serde(default)]
    pub missing: Option<u64>,
    /// The local sequence at which it would continue.
    pub next_sequence: Option<u64>,
    /// Its ack floor in the source stream.
    pub source_ack_floor: Option<u64>,
    /// Age of the last source position that was fully applied.
    pub age_seconds: Option<u64>,
    /// The local sequence of a message that holds its position back.
    pub pinned_by: Option<u64>,
    /// Why it does not follow, is held back, or is not ready.
    pub reason: Option<String>,
}

/// A consumer after `promote` or `demote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MovedConsumer {
    /// Its name.
    pub name: String,
    /// Its role here.
    pub role: ConsumerRole,
    /// The local sequence at which it continues.
    pub next_sequence: Option<u64>,
    /// Messages that it will deliver.
    pub pending: Option<u64>,
    /// At most this many of them were already processed at the source.
    pub replayed: Option<u64>,
    /// Messages that are known to be pending at the source and that this site will not deliver; `null` if unknown.
    #[serde(default)]
    pub skipped: Option<u64>,
    /// Age of its position.
    pub age_seconds: Option<u64>,
    /// Why it was not moved, or is held back.
    pub reason: Option<String>,
}

/// The result of `promote` or `demote` for one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// The subscription's name, else its id.
    pub subscription: String,
    /// The local stream.
    pub stream: String,
    /// Whether the stream itself has moved, as one with `mirror` does.
    #[serde(default)]
    pub mirror: bool,
    /// Such a stream's last sequence at the move.
    #[serde(default)]
    pub last_sequence: Option<u64>,
    /// Whether nothing was changed.
    pub dry_run: bool,
    /// Whether the source was drained, so that nothing is skipped or repeated.
    pub drained: bool,
    /// Whether every selected consumer could move. A dry run without `force` fails if it is false.
    #[serde(default)]
    pub ready: bool,
    /// The selected consumers.
    pub consumers: Vec<MovedConsumer>,
    /// Warnings, and in a dry run what a promotion would wait for.
    pub notes: Vec<String>,
}
