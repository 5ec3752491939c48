//! What a round has found for one consumer.

use anyhow::{Context as _, Result};
use rhio_api::model::ConsumerRole;
use rhio_core::messages::consumers::cursor::Cursor;
use rhio_core::messages::consumers::promotion::Candidate;
use rhio_core::messages::consumers::roles::{Relation, Site};
use rhio_nats::consumers::ConsumerSnapshot;

use crate::messages::consumer_state::{Cache, Lookback};
use crate::messages::description::DescribedStream;

/// A consumer at the source.
#[derive(Clone)]
pub struct Source {
    /// Its stream's index in the snapshot.
    pub stream: usize,
    pub consumer: ConsumerSnapshot,
    pub site: Site,
}

impl Source {
    /// Its stream in the snapshot that it was taken from.
    pub fn stream<'a>(&self, cache: &'a Cache) -> Result<&'a DescribedStream> {
        cache.streams().get(self.stream).context("the snapshot has changed")
    }
}

#[derive(Default)]
pub struct Outcome {
    pub name: String,
    pub role: ConsumerRole,
    pub reason: Option<String>,
    /// Another subscription manages it.
    pub is_taken: bool,
    /// It is paused here, and has no position of its own.
    pub is_copy: bool,
    /// It cannot follow, but a promotion can create it at the end of the stream.
    pub starts_at_end: bool,
    pub source: Option<Source>,
    /// Its roles at the end of the round, if it exists at both sites.
    pub candidate: Option<Candidate>,
    /// The scan, if its position has been applied.
    pub cursor: Option<Cursor>,
    pub lookback: Option<Lookback>,
}

impl Outcome {
    /// The scan, if it has applied the whole snapshot.
    pub fn completed(&self) -> Option<&Cursor> {
        self.cursor.as_ref().filter(|cursor| cursor.is_complete())
    }

    pub fn relation(&self) -> Option<Relation> {
        self.candidate.map(|candidate| candidate.relation())
    }
}

/// How to end a conflict in which rhio cannot tell whose position is right.
pub const CONFLICT_REMEDY: &str =
    "run 'rhio demote' at the site whose position is wrong, then 'rhio promote --force' at the other";

/// How to end the state in which both sites are active.
pub fn both_active_remedy(Candidate { local, source, .. }: &Candidate) -> &'static str {
    if local.is_drill() && !source.is_drill() {
        "to end this site's drill, run 'rhio demote' here"
    } else if source.is_drill() && !local.is_drill() {
        "to end the other site's drill, run 'rhio demote' there"
    } else if source.succeeds(*local) && !local.succeeds(*source) {
        "the other site has the newer position, so run 'rhio demote' here"
    } else if local.succeeds(*source) && !source.succeeds(*local) {
        "this site has the newer position, so run 'rhio demote' at the other"
    } else {
        "run 'rhio demote' at the standby"
    }
}
