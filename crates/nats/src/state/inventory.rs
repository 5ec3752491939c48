//! Queries across the subjects of the state stream, where a node keeps its durable state: which logs, copies and
//! checkpoints it holds.
//!
//! Each subscription stores a copy of a log, in commits of which the last is its checkpoint.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::codec::Decoder;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;

use super::logs::{LogSubject, StoredCommit};
use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore};

/// Maximum number of log subjects that are listed. A node has a few for each publication and subscription.
const MAX_LOGS: usize = 4096;
const MAX_PRUNABLE_LOGS: usize = 100_000;
/// Maximum number of subjects that match a pattern and are returned.
const MAX_SUBJECTS: usize = 1024;
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// The last commit of a log into a destination stream.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// Whether it is stored under this node's current key.
    pub is_own: bool,
    pub author: PublicKey,
    /// `None` if the log's descriptor is missing or in another format.
    pub descriptor: Option<LogDescriptor>,
    /// The subject of the log's commits.
    pub subject: LogSubject,
    pub stored: StoredCommit,
}

impl StateStore {
    /// The ids of the stored logs, both own logs and copies.
    pub async fn logs(&self) -> Result<Vec<LogId>, StateError> {
        let mut logs: Vec<_> = self.log_subjects().await?.into_iter().map(|(log, _)| log).collect();
        logs.sort_unstable();
        logs.dedup();
        Ok(logs)
    }

    /// The subjects of the own logs and copies that have more than their last commit.
    pub async fn prunable_logs(&self) -> Result<Vec<StateSubject>, StateError> {
        let subjects =
            self.stream.repeated_subjects(&StatePattern::Operations.of(self.node), MAX_PRUNABLE_LOGS).await?;
        Ok(subjects.iter().filter_map(|subject| StateSubject::parse(self.node, subject)).collect())
    }

    /// The subjects of this node's copies of an author's log, one per subscription.
    pub async fn copies(&self, author: PublicKey, log: LogId) -> Result<Vec<LogSubject>, StateError> {
        let subjects = self.stream.subjects(&StatePattern::Copies { author, log }.of(self.node), usize::MAX).await?;
        Ok(subjects.into_iter().map(LogSubject).collect())
    }

    /// The number of stored operations. Those in several copies of one log count once.
    pub async fn count_operations(&self) -> Result<u64, StateError> {
        let ranges = stream::iter(self.log_subjects().await?).map(|(log, subject)| async move {
            match self.operation_range(&subject).await {
                Ok(range) => Ok(range.map(|(first, last)| (log, first, last))),
                // A log in another format is no longer read.
                Err(StateError::Format { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let ranges: Vec<_> = ranges.buffer_unordered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
        let mut logs: BTreeMap<LogId, (OpSeq, OpSeq)> = BTreeMap::new();
        for (log, first, last) in ranges.into_iter().flatten() {
            let known = logs.entry(log).or_insert((first, last));
            *known = (known.0.min(first), known.1.max(last));
        }
        Ok(logs.values().map(|(first, last)| last.0 - first.0 + 1).sum())
    }

    /// Up to `max` operations of a log that follow operation `after`, in order. Empty if no signed one is stored.
    pub async fn operations(&self, log: LogId, after: Option<OpSeq>, max: usize) -> Result<Vec<Operation>, StateError> {
        let from = after.map_or(OpSeq(0), OpSeq::next);
        let mut found = Vec::new();
        let Some(subject) = self.any_subject_of(log).await? else { return Ok(found) };
        let first = match self.find(&subject, from).await {
            Ok(Some(first)) if first.last_operation(self)?.is_signed() => first,
            Ok(_) | Err(StateError::Format { .. }) => return Ok(found),
            Err(error) => return Err(error),
        };
        let mut reader = self.read(&subject, first.seq).await?;
        while found.len() < max
            && let Some(stored) = reader.next().await?
        {
            let wanted = stored.operations(self)?.into_iter().filter(|operation| operation.seq() >= from);
            found.extend(wanted.take(max - found.len()));
        }
        Ok(found)
    }

    pub async fn subjects(&self, pattern: &StatePattern) -> Result<Vec<StateSubject>, StateError> {
        Ok(self.matching(&pattern.of(self.node)).await?.into_iter().map(|(_, subject)| subject).collect())
    }

    /// The ids (`Created` times) under which a destination stream has been written, each with a subscription's id.
    /// Includes those under other node keys, so that a node finds its checkpoints after a key rotation.
    pub async fn destinations(&self, stream: &str) -> Result<Vec<(u64, String)>, StateError> {
        let subjects = self.matching(&StatePattern::Destinations(stream.to_owned()).of("*")).await?;
        let ids = subjects.into_iter().filter_map(|(_, subject)| match subject {
            StateSubject::Filter { created, subscription, .. } => Some((created, subscription)),
            _ => None,
        });
        Ok(ids.collect())
    }

    /// The checkpoints under a subscription's id: of every author and log, and under every node key. Those in another
    /// format are left out.
    pub async fn checkpoints(&self, subscription: &str) -> Result<Vec<Checkpoint>, StateError> {
        self.select_checkpoints(subscription, |_, _| true).await
    }

    /// Like [`Self::checkpoints`], but reads only those for whose node and author `is_wanted` holds.
    pub async fn select_checkpoints(
        &self,
        subscription: &str,
        is_wanted: impl Fn(PublicKey, PublicKey) -> bool,
    ) -> Result<Vec<Checkpoint>, StateError> {
        let mut checkpoints = Vec::new();
        for (node, subject) in self.matching(&StatePattern::Checkpoints(subscription.to_owned()).of("*")).await? {
            let StateSubject::Operations { author, log, .. } = subject else { continue };
            if !is_wanted(node, author) {
                continue;
            }
            let subject = LogSubject(subject.of(node));
            let stored = match self.last(&subject).await {
                Ok(Some(stored)) if matches!(stored.last_operation(self), Err(StateError::Format { .. })) => continue,
                Ok(Some(stored)) => stored,
                Ok(None) | Err(StateError::Format { .. }) => continue,
                Err(error) => return Err(error),
            };
            let message = self.stream.last_message(&StateSubject::Descriptor { author, log }.of(node)).await?;
            let descriptor = message.and_then(|message| LogDescriptor::read(&mut Decoder::new(message.payload)).ok());
            checkpoints.push(Checkpoint { is_own: node == self.node, author, descriptor, subject, stored });
        }
        Ok(checkpoints)
    }

    /// The subjects under a filter, each with the node that it belongs to.
    pub(super) async fn matching(&self, filter: &str) -> Result<Vec<(PublicKey, StateSubject)>, StateError> {
        self.matching_up_to(filter, MAX_SUBJECTS).await
    }

    pub(super) async fn matching_up_to(
        &self,
        filter: &str,
        limit: usize,
    ) -> Result<Vec<(PublicKey, StateSubject)>, StateError> {
        let parse = |subject: String| {
            let node = subject.split('.').nth(1)?.parse().ok()?;
            Some((node, StateSubject::parse(node, &subject)?))
        };
        Ok(self.stream.subjects(filter, limit).await?.into_iter().filter_map(parse).collect())
    }

    async fn log_subjects(&self) -> Result<Vec<(LogId, LogSubject)>, StateError> {
        let subjects = self.stream.subjects(&StatePattern::Operations.of(self.node), MAX_LOGS).await?;
        let with_id = |subject: String| match StateSubject::parse(self.node, &subject)? {
            StateSubject::Operations { log, .. } => Some((log, LogSubject(subject))),
            _ => None,
        };
        Ok(subjects.into_iter().filter_map(with_id).collect())
    }

    /// The subject of an own log, or else of one of its copies.
    async fn any_subject_of(&self, log: LogId) -> Result<Option<LogSubject>, StateError> {
        for pattern in [StatePattern::Log(log), StatePattern::CopiesOf(log)] {
            if let Some(subject) = self.stream.subjects(&pattern.of(self.node), 1).await?.pop() {
                return Ok(Some(LogSubject(subject)));
            }
        }
        Ok(None)
    }

    /// The numbers of the first and the last stored operation. The first is searched from stream sequence 1.
    async fn operation_range(&self, subject: &LogSubject) -> Result<Option<(OpSeq, OpSeq)>, StateError> {
        let Some(last) = self.last(subject).await? else { return Ok(None) };
        let Some(first) = self.first(subject, 1).await? else { return Ok(None) };
        Ok(Some((first.first_operation(self)?.seq(), last.last_operation(self)?.seq())))
    }
}
