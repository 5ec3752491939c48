//! Appends, reads, searches and prunes the commits of one log in the state stream, which has a node's durable state.
//!
//! A log's commits share a subject: one for the author's own log, and one for each subscription's copy of it.

use rhio_core::headers;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::append::{PendingCommit, to_copy, to_own};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Operation, OperationError};
use rhio_core::receipts::replay::CommitSummary;

use super::stream::{FirstStored, StateMessage, StateStream};
use super::subject::StateSubject;
use super::{StateError, StateStore};
use crate::read::range::RangeReader;

/// The header whose JSON lists which of a commit's messages the destination has stored. Earlier versions ignore it.
const SUMMARY_HEADER: &str = "X-Rhio-Stored";
/// A log is *outgrown*, and worth replacing, when it mostly lists records that its stream no longer has. One with up to
/// this many records never is.
const MIN_OUTGROWN_RECORDS: u64 = 100_000;
/// A log is outgrown when it lists more than this many records per message in its stream.
const OUTGROWN_RATIO: u64 = 8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogSubject(pub(super) String);

impl LogSubject {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Clone, Debug)]
pub struct StoredCommit {
    /// Its sequence in the state stream.
    pub seq: u64,
    /// The sequence at which it was first stored, which orders the commits of different logs. It differs from `seq`
    /// only if a migration has moved the commit.
    pub first_seq: u64,
    /// When it was first stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    pub commit: Commit,
}

impl StoredCommit {
    fn decode(stream: &StateStream, message: StateMessage) -> Result<Self, StateError> {
        let commit = Commit::decode(message.payload).map_err(|error| stream.undecodable(message.seq, error))?;
        let first = message.moved_from.unwrap_or(FirstStored { seq: message.seq, time: message.time });
        Ok(Self { seq: message.seq, first_seq: first.seq, time: first.time, commit })
    }

    /// Decodes the operations. They were verified before they were stored.
    pub fn operations(&self, state: &StateStore) -> Result<Vec<Operation>, StateError> {
        let operations: Result<_, _> = self.commit.operations.iter().cloned().map(Operation::read_stored).collect();
        operations.map_err(|error| self.invalid(state, error))
    }

    pub(super) fn first_operation(&self, state: &StateStore) -> Result<Operation, StateError> {
        let raw = self.commit.operations.first().cloned().unwrap_or_default();
        Operation::read_stored(raw).map_err(|error| self.invalid(state, error))
    }

    pub fn last_operation(&self, state: &StateStore) -> Result<Operation, StateError> {
        let raw = self.commit.operations.last().cloned().unwrap_or_default();
        Operation::read_stored(raw).map_err(|error| self.invalid(state, error))
    }

    fn invalid(&self, state: &StateStore, error: OperationError) -> StateError {
        match error {
            OperationError::Decode(error) => state.stream.undecodable(self.seq, error),
            error => state.stream.corrupt(self.seq, error),
        }
    }
}

impl StateStore {
    /// The subject of one of this node's own logs.
    pub fn own_subject(&self, log: LogId) -> LogSubject {
        LogSubject(StateSubject::Operations { author: self.node, log, subscription: None }.of(self.node))
    }

    /// The subject of a subscription's copy of another author's log.
    pub fn copy_subject(&self, author: PublicKey, log: LogId, subscription: &str) -> LogSubject {
        LogSubject(StateSubject::Operations { author, log, subscription: Some(subscription.to_owned()) }.of(self.node))
    }

    /// Appends a commit if the subject's last message has the sequence `expected`, which is 0 for an empty subject. Returns
    /// the commit's sequence.
    ///
    /// Fails with [`StateError::Conflict`] if another message is the last. After any other error, the commit may be stored.
    pub async fn append(&self, subject: &LogSubject, commit: &Commit, expected: u64) -> Result<u64, StateError> {
        self.append_with_summary(subject, commit, None, expected).await
    }

    /// [Appends](Self::append) a new operation to an own log. It is also a conflict if the stream has lost the log's
    /// descriptor before the first commit.
    pub async fn append_own(
        &self,
        log: &LogDescriptor,
        subject: &LogSubject,
        commit: &Commit,
        expected: u64,
    ) -> Result<u64, StateError> {
        let stored = to_own(&Append { state: self, log, subject, commit, summary: None }, expected).await?;
        stored.ok_or_else(|| self.stream.conflict())
    }

    /// [Appends](Self::append) to a copy, and makes sure that the descriptor by which it is found is stored.
    pub async fn append_copy(
        &self,
        log: &LogDescriptor,
        subject: &LogSubject,
        commit: &Commit,
        summary: Option<&CommitSummary>,
        expected: u64,
    ) -> Result<u64, StateError> {
        to_copy(&Append { state: self, log, subject, commit, summary }, expected).await
    }

    async fn append_with_summary(
        &self,
        subject: &LogSubject,
        commit: &Commit,
        summary: Option<&CommitSummary>,
        expected: u64,
    ) -> Result<u64, StateError> {
        let summary = summary.map(serde_json::to_string).transpose().map_err(|error| self.stream.unencodable(error))?;
        let header = summary.as_deref().map(|json| (SUMMARY_HEADER, json));
        let on_sent = || failpoint::hit("commit-sent");
        self.stream.await_leader().await?;
        self.stream.compare_and_set(&subject.0, expected, header, commit.encode(), on_sent).await
    }

    /// A log's first commit at or after the state stream's sequence `from`.
    pub async fn first(&self, subject: &LogSubject, from: u64) -> Result<Option<StoredCommit>, StateError> {
        let message = self.stream.next_message(&subject.0, from).await?;
        message.map(|message| StoredCommit::decode(&self.stream, message)).transpose()
    }

    pub async fn last(&self, subject: &LogSubject) -> Result<Option<StoredCommit>, StateError> {
        let message = self.stream.last_message(&subject.0).await?;
        message.map(|message| StoredCommit::decode(&self.stream, message)).transpose()
    }

    /// The number of a log's stored commits.
    pub async fn count_commits(&self, subject: &LogSubject) -> Result<u64, StateError> {
        self.stream.count(&subject.0).await
    }

    /// The commit that holds operation `wanted`, or the first later one if that was pruned.
    pub async fn find(&self, subject: &LogSubject, wanted: OpSeq) -> Result<Option<StoredCommit>, StateError> {
        self.find_by(subject, |last| last.seq() >= wanted).await
    }

    /// The first commit whose last operation satisfies `is_reached`, which must then hold for every later one. The binary
    /// search takes O(log n) requests for a state stream of n messages.
    pub async fn find_by(
        &self,
        subject: &LogSubject,
        is_reached: impl Fn(&Operation) -> bool,
    ) -> Result<Option<StoredCommit>, StateError> {
        let is_reached = |stored: &StoredCommit| stored.last_operation(self).map(|last| is_reached(&last));
        let Some(last) = self.last(subject).await? else { return Ok(None) };
        if !is_reached(&last)? {
            return Ok(None);
        }
        let Some(first) = self.first(subject, 1).await? else { return Ok(None) };
        if is_reached(&first)? {
            return Ok(Some(first));
        }
        // Invariant: the first commit at or after `low` is not reached; `best` is.
        let mut low = first.seq;
        let mut high = last.seq;
        let mut best = last;
        while low + 1 < high {
            let middle = low + (high - low) / 2;
            match self.first(subject, middle).await? {
                Some(stored) if !is_reached(&stored)? => low = stored.seq.min(high - 1).max(middle),
                Some(stored) => {
                    high = middle;
                    best = stored;
                }
                None => high = middle,
            }
        }
        Ok(Some(best))
    }

    /// The hash of operation `wanted`; `None` if it was pruned, or is not stored yet.
    pub async fn hash_of(&self, subject: &LogSubject, wanted: OpSeq) -> Result<Option<OpHash>, StateError> {
        let Some(stored) = self.find(subject, wanted).await? else { return Ok(None) };
        let found = stored.operations(self)?.into_iter().find(|operation| operation.seq() == wanted);
        Ok(found.map(|operation| operation.hash()))
    }

    /// Reads a log's commits in order, from the state stream's sequence `from` to its current end.
    pub async fn read(&self, subject: &LogSubject, from: u64) -> Result<StateReader, StateError> {
        Ok(StateReader { messages: self.stream.messages(&subject.0, from).await?, stream: self.stream.clone() })
    }

    /// Purges a log's commits before the state stream's sequence `keep_from`.
    pub async fn prune(&self, subject: &LogSubject, keep_from: u64) -> Result<(), StateError> {
        self.stream.purge_before(&subject.0, keep_from).await
    }

    /// Whether the unpruned part of a log lists many times more records than its stream has `messages`. `total_records` counts
    /// the pruned ones too.
    pub async fn is_outgrown(
        &self,
        subject: &LogSubject,
        total_records: u64,
        messages: u64,
    ) -> Result<bool, StateError> {
        let min_records = failpoint::setting("RHIO_TEST_FEW_RECORDS").unwrap_or(MIN_OUTGROWN_RECORDS);
        let limit = min_records.max(messages.saturating_mul(OUTGROWN_RATIO));
        if total_records <= limit {
            return Ok(false);
        }
        let Some(oldest) = self.first(subject, 1).await? else { return Ok(false) };
        let pruned = oldest.operations(self)?.first().map_or(total_records, |first| first.before().items);
        Ok(total_records.saturating_sub(pruned) > limit)
    }
}

/// The IO for one append, whose steps [`rhio_core::log::append`] decides. A log's first commit expects an empty
/// subject, so its compare-and-set also succeeds if the state stream has been wiped. The descriptor is therefore
/// checked afterwards: an own log withdraws the commit if the descriptor is gone, and a copy stores the descriptor.
struct Append<'a> {
    state: &'a StateStore,
    log: &'a LogDescriptor,
    subject: &'a LogSubject,
    commit: &'a Commit,
    summary: Option<&'a CommitSummary>,
}

impl PendingCommit for Append<'_> {
    type Error = StateError;

    /// Appends the commit if the subject's last sequence is `expected`, and returns the commit's sequence.
    async fn append(&self, expected: u64) -> Result<u64, StateError> {
        self.state.append_with_summary(self.subject, self.commit, self.summary, expected).await
    }

    /// Whether the log's descriptor is stored.
    async fn is_described(&self) -> Result<bool, StateError> {
        Ok(self.state.stream.last_message(&self.state.descriptor_subject(self.log)).await?.is_some())
    }

    async fn describe(&self) -> Result<(), StateError> {
        self.state.put_descriptor(self.log).await
    }

    /// Removes the first commit again, which was just stored with the sequence `seq`.
    async fn withdraw(&self, seq: u64) -> Result<(), StateError> {
        self.state.prune(self.subject, seq + 1).await
    }
}

pub struct StateReader {
    messages: RangeReader,
    stream: StateStream,
}

impl StateReader {
    /// The next commit; `None` at the end. Commits that were appended after reading began may be left out.
    pub async fn next(&mut self) -> Result<Option<StoredCommit>, StateError> {
        Ok(self.next_with_summary().await?.map(|(stored, _)| stored))
    }

    /// The next commit, with its summary if it has a valid one.
    pub async fn next_with_summary(&mut self) -> Result<Option<(StoredCommit, Option<CommitSummary>)>, StateError> {
        let Some(message) = self.messages.next().await? else { return Ok(None) };
        let summary = headers::get(&message.headers, SUMMARY_HEADER).and_then(|json| serde_json::from_slice(json).ok());
        Ok(Some((StoredCommit::decode(&self.stream, StateMessage::copy_of(&message))?, summary)))
    }
}
