//! What each pattern has selected, and why it leaves something out.

use std::collections::BTreeSet;

use thiserror::Error;

use super::facts::{Author, Input};
use super::listing::{Cause, SourceKind};
use crate::id::PublicKey;
use crate::settings::patterns::is_pattern;
use crate::settings::router::{ConsumerPatterns, PeerRef};
use crate::subject::Filter;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The entry's `name`, or else its pattern.
    pub name: String,
    is_named: bool,
    /// Its list in the configuration.
    pub section: &'static str,
    pub selects: String,
    pub node: Option<String>,
    pub matches: Vec<Match>,
    /// Without these, `matches` may be incomplete or outdated.
    pub missing: BTreeSet<Input>,
    /// The authors' listings that `matches` is derived from.
    pub listings: Vec<(PublicKey, SourceKind)>,
    /// The consumers that its subscriptions follow.
    pub consumers: ConsumerPatterns,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub source: String,
    pub node: Option<String>,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Matched,
    /// Left out by design.
    Skipped(Reason),
    /// Left out although the operator probably expects it.
    Refused(Reason),
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Reason {
    #[error("the stream's name is reserved for the state of rhio or NATS")]
    Internal,
    #[error("it is a mirror; replicate its origin")]
    Mirror,
    #[error("it has sources or a subject transform; list its subjects under nats_subjects")]
    Derived,
    #[error("replication removes messages from a work queue or interest stream, so only its exact name selects it")]
    Queue,
    /// The subscriber lacks data that the author has.
    #[error("{}", advice(*.0))]
    Omitted(Cause),
    #[error("a bucket's name may have only ASCII letters, digits, '.', '-' and '_'; rename it")]
    BucketName,
    #[error("the local stream is offline")]
    Offline,
    #[error("no stream has this name")]
    Missing,
    #[error("the author does not publish it to this node under publish.streams")]
    NotPublished,
    #[error("the author publishes it by subject; subscribe to it under nats_subjects")]
    BySubject,
    #[error("another entry replicates it")]
    OtherEntry,
    #[error("it is only a copy; to get what is written to it, create its destination yourself")]
    Copy,
    #[error("a local stream of this name was not created for this source; to write into it, give its exact name")]
    Exists,
    #[error("its subject '{0}' overlaps those of NATS, rhio, inboxes, or another KV bucket or object store")]
    Reserved(Filter),
    #[error("its subject '{subject}' overlaps the local stream '{stream}'")]
    Overlaps { subject: Filter, stream: String },
    #[error("its subject '{subject}' is moving from the copy '{stream}', which must first catch up with its source")]
    Moving { subject: Filter, stream: String },
    #[error("it conflicts with another subscription into '{0}'")]
    Conflict(String),
    #[error("it gives the invalid name or subject '{0}'")]
    Invalid(String),
    #[error("the entry has reached its max_streams of {0}")]
    MaxStreams(usize),
    #[error("it exceeds the limit of {0} {1}")]
    Limit(usize, &'static str),
}

fn advice(cause: Cause) -> &'static str {
    match cause {
        Cause::Queue => {
            "it is a work queue or interest stream; add an entry with its exact name to 'streams' at both sites, or add \
             it to 'exclude'"
        }
        Cause::Derived => {
            "it has sources or a subject transform; list its subjects under 'nats_subjects' at both sites, or add it to \
             'exclude'"
        }
        Cause::Other => {
            "the author cannot publish it; remove the cause that `rhio status` gives there, or leave it out of the pattern"
        }
    }
}

impl Match {
    /// Whether it is skipped although it has data of its own, so that the pattern's copies are not the whole.
    pub fn is_omitted(&self) -> bool {
        matches!(self.outcome, Outcome::Skipped(Reason::Omitted(_)))
    }
}

impl Report {
    pub(super) fn new(section: &'static str, name: Option<&str>, selects: &str, node: Option<&PeerRef>) -> Self {
        let node = node.map(PeerRef::to_string);
        let fallback = node.as_deref().filter(|node| is_pattern(node)).unwrap_or(selects);
        Self {
            name: name.unwrap_or(fallback).to_owned(),
            is_named: name.is_some(),
            section,
            selects: selects.to_owned(),
            node,
            matches: Vec::new(),
            missing: BTreeSet::new(),
            listings: Vec::new(),
            consumers: ConsumerPatterns::default(),
        }
    }

    pub(super) fn add(&mut self, author: Option<Author>, source: &str, outcome: Outcome) {
        self.matches.push(Match { source: source.to_owned(), node: author.map(|author| author.title()), outcome });
    }

    /// The name of an expanded entry, such as `all:orders`. It leaves out what the pattern's name already determines.
    pub(super) fn label(&self, author: Option<Author>, source: &str) -> String {
        let name = self.is_named.then(|| self.name.clone());
        let author = author.filter(|_| !self.is_named || self.node.as_deref().is_some_and(is_pattern));
        let source = (!self.is_named || source != self.selects).then(|| source.to_owned());
        [name, author.map(|author| author.title()), source].into_iter().flatten().collect::<Vec<_>>().join(":")
    }
}
