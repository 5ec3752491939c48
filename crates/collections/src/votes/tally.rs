//! Counts the votes on one hash. No IO.

use std::time::{Duration, SystemTime};

use rhio_core::id::PublicKey;
use rhio_crdt::EntityState;

use super::ballot::{Ballot, Origin};
use crate::Member;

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
