//! What each pattern has selected, and why it leaves something out.

use std::collections::BTreeSet;
use std::fmt;

use thiserror::Error;

use super::facts::{Author, Input};
use super::listing::{Cause, SourceKind};
use crate::id::PublicKey;
use crate::readiness::settings::Differences;
use crate::settings::patterns::{Selector, is_pattern};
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
    /// The entry has `mirror`.
    pub is_mirror: bool,
    /// The matches that are not proven to be at this node.
    pub gaps: Vec<Gap>,
    /// Probable mistakes in the entry.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub source: String,
    pub node: Option<String>,
    pub author: Option<PublicKey>,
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
    #[error("it is this node's mirror of another node's stream")]
    Standby,
    #[error("the author publishes it without 'mirror'; add an entry with 'mirror: true' there, or add it to 'exclude'")]
    NotMirrored,
    #[error(
        "the author publishes it only with 'mirror'; set 'mirror: true' here too, or add an entry without it there"
    )]
    OnlyMirrored,
    #[error("NATS fills it from streams that are replicated; create it here when applications need it")]
    Rebuildable,
    #[error("its original at this site is sealed or a counter, and cannot take what is written to the copy")]
    ReadOnly,
    #[error("it has sources or a subject transform; list its subjects under nats_subjects")]
    Derived,
    #[error("replication removes messages from a work queue or interest stream, so only its exact name selects it")]
    Queue,
    /// The subscriber lacks data that the author has.
    #[error("{}", advice(*.0))]
    Omitted(Cause),
    #[error("a bucket's name may have only ASCII letters, digits, '.', '-' and '_'; rename it")]
    BucketName,
    #[error(
        "this node collects other nodes' objects in it, which a mirror would lack; to publish its own objects, give it an \
         entry with its exact name"
    )]
    Collected,
    #[error(
        "'exclude' has '{0}', which resembles it; add the stream's exact name to 'exclude', or publish it in an entry of \
         its own"
    )]
    NearlyExcluded(String),
    #[error("the local stream is offline")]
    Offline,
    #[error("no stream has this name")]
    Missing,
    #[error("the author does not publish it to this node under publish.streams")]
    NotPublished,
    #[error(
        "the author publishes it by subject; publish it under 'streams' there, or subscribe to it under 'nats_subjects' \
         and add it to 'exclude'"
    )]
    BySubject,
    #[error("another entry replicates it")]
    OtherEntry,
    #[error(
        "it is a copy whose original this site lacks; restore the original (docs/operations/disaster-recovery.md), or \
         delete the copy"
    )]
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
            "it is a work queue or interest stream, whose standby needs 'mirror: true' at both sites; otherwise let its \
             workers finish, and add it to 'exclude' (a copy by its exact name would take its messages away from them, \
             and lock out a work queue's)"
        }
        Cause::Derived => {
            "it has sources or a subject transform, which a copy cannot have; add it to 'exclude', and list its subjects \
             under 'nats_subjects' at both sites to replicate its messages and consumers"
        }
        Cause::Mirror => {
            "it is a mirror with consumers, or with messages that no replicated stream holds; add it to 'exclude', and \
             list its subjects under 'nats_subjects' at both sites to replicate its messages and consumers"
        }
        Cause::Reserved => {
            "its name is reserved for rhio's collections or NATS's MQTT; rename it, or add it to 'exclude'"
        }
        Cause::Named => {
            "the author publishes it in an entry of its own, and not to this node; add this node to that entry's 'allow', \
             or leave it out of the pattern"
        }
        Cause::Collected => {
            "the author collects other nodes' objects in it, which a mirror does not cover; to move without it, replace \
             'remote_bucket' here with names or patterns that leave it out"
        }
        Cause::Other => {
            "the author cannot publish it; remove the cause that `rhio status` gives there, or leave it out of the pattern"
        }
    }
}

/// A stream or bucket of the author that this node cannot stand in for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub source: String,
    pub node: Option<String>,
    pub cause: GapCause,
    /// The source is a copy of this node's stream or bucket, so the gap concerns only a move back.
    pub is_own_original: bool,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.cause {
            GapCause::Refused(_) => "refused",
            GapCause::Skipped(_) | GapCause::OtherEntry => "incomplete without",
            _ => "no standby for",
        };
        let node = self.node.as_ref().map(|node| format!(" of {node}")).unwrap_or_default();
        write!(f, "{verdict} '{}'{node}: {}", self.source, self.cause)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum GapCause {
    #[error(transparent)]
    Refused(Reason),
    #[error(transparent)]
    Skipped(Reason),
    #[error("the author no longer publishes it; delete its copy, or add it to 'exclude' here")]
    Gone,
    #[error("another entry replicates it, but not as a whole stream with these 'consumers'; add it to 'exclude'")]
    OtherEntry,
    #[error("{0}")]
    Settings(Differences),
    #[error(
        "its copy republishes into the stream '{0}', which then gets each message twice; remove 'republish' from the \
         copy, and add the stream to 'exclude'"
    )]
    Republished(String),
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
            is_mirror: false,
            gaps: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, author: Option<Author>, source: &str, outcome: Outcome) {
        let node = author.map(|author| author.title());
        self.matches.push(Match { source: source.to_owned(), node, author: author.map(|author| author.key), outcome });
    }

    /// Warns of a subscription's `exclude` that was probably meant to name a selected stream.
    pub(super) fn check_excludes(&mut self, selector: &Selector) {
        for Match { source, .. } in self.matches.iter().filter(|found| found.outcome == Outcome::Matched) {
            if let Some(excluded) = selector.near_exclusion(source) {
                self.warnings.push(format!(
                    "'{source}' is replicated although 'exclude' has '{excluded}'; 'exclude' takes the name of its stream"
                ));
            }
        }
    }

    /// The name of an expanded entry, such as `all:orders`. It leaves out what the pattern's name already determines.
    pub(super) fn label(&self, author: Option<Author>, source: &str) -> String {
        let name = self.is_named.then(|| self.name.clone());
        let author = author.filter(|_| !self.is_named || self.node.as_deref().is_some_and(is_pattern));
        let source = (!self.is_named || source != self.selects).then(|| source.to_owned());
        [name, author.map(|author| author.title()), source].into_iter().flatten().collect::<Vec<_>>().join(":")
    }
}
