//! What one voter says about a content hash (a ballot), how the collection stores it, and how the ballots on one hash
//! are counted. No IO.

use std::time::{Duration, SystemTime};

use rhio_core::id::PublicKey;
use rhio_core::text::plain;
use rhio_crdt::EntityState;
use serde_json::{Value, json};

use crate::{Error, Member};

/// The longest reason, in bytes.
pub const MAX_REASON_LEN: usize = 1024;

/// Who cast a node's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An operator's command.
    Manual,
    /// The site's validator.
    Validator,
}

impl Origin {
    pub(super) fn property(self, voter: PublicKey) -> String {
        match self {
            Self::Manual => voter.to_string(),
            Self::Validator => format!("{voter}.validator"),
        }
    }
}

/// Valid or invalid, with a reason that is one bounded, printable line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ballot {
    is_valid: bool,
    reason: String,
}

impl Ballot {
    /// Fails if the reason is longer than [`MAX_REASON_LEN`].
    pub fn new(is_valid: bool, reason: &str) -> Result<Self, Error> {
        if reason.len() > MAX_REASON_LEN {
            return Err(Error::bad_request(format!("the reason is longer than {MAX_REASON_LEN} bytes")));
        }
        Ok(Self::truncated(is_valid, reason))
    }

    /// Cuts a reason that is too long.
    pub fn truncated(is_valid: bool, reason: &str) -> Self {
        let mut reason = plain(reason.trim());
        reason.truncate(reason.floor_char_boundary(MAX_REASON_LEN));
        Self { is_valid, reason }
    }

    pub fn is_valid(&self) -> bool {
        self.is_valid
    }

    /// Empty without a reason.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    pub(super) fn to_value(&self) -> Value {
        json!({"verdict": if self.is_valid { "valid" } else { "invalid" }, "reason": self.reason})
    }

    /// Unknown fields are skipped, and an unknown verdict is no vote.
    fn from_value(value: &Value) -> Option<Self> {
        let is_valid = match value.get("verdict")?.as_str()? {
            "valid" => true,
            "invalid" => false,
            _ => return None,
        };
        Some(Self::truncated(is_valid, value.get("reason").and_then(Value::as_str).unwrap_or_default()))
    }
}

/// What more than half of the voters say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    Invalid,
    /// Neither has a majority.
    Undecided,
}

/// The vote that counts for one voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote {
    pub node: String,
    pub author: PublicKey,
    pub ballot: Ballot,
    pub origin: Origin,
    pub time: SystemTime,
}

/// The votes on one hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    pub voters: usize,
    /// In the order of the voters.
    pub votes: Vec<Vote>,
}

impl Tally {
    pub(super) fn count(state: &EntityState, voters: &[Member]) -> Self {
        let properties = state.lossless().unwrap_or_default();
        let vote = |voter: &Member| {
            let author = voter.key?;
            [Origin::Manual, Origin::Validator].into_iter().find_map(|origin| {
                let entry = properties.get(&origin.property(author))?.iter().rfind(|entry| entry.author == author)?;
                let time = SystemTime::UNIX_EPOCH + Duration::from_micros(entry.time);
                Some(Vote { node: voter.name.clone(), author, ballot: Ballot::from_value(&entry.value)?, origin, time })
            })
        };
        Self { voters: voters.len(), votes: voters.iter().filter_map(vote).collect() }
    }

    pub fn verdict(&self) -> Verdict {
        let valid = self.votes.iter().filter(|vote| vote.ballot.is_valid()).count();
        if 2 * valid > self.voters {
            Verdict::Valid
        } else if 2 * (self.votes.len() - valid) > self.voters {
            Verdict::Invalid
        } else {
            Verdict::Undecided
        }
    }

    pub fn has_voted(&self, voter: PublicKey) -> bool {
        self.votes.iter().any(|vote| vote.author == voter)
    }

    /// Whether a node asks its validator about an object that `publisher` publishes.
    pub fn needs_vote(&self, node: PublicKey, publisher: PublicKey) -> bool {
        !self.has_voted(node) && (node == publisher || self.verdict() == Verdict::Undecided)
    }
}
