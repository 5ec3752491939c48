//! Appends to logs and to copies: [`rhio_core::log::append`] decides, this looks and writes for it.

use rhio_core::log::append::{PendingCommit, to_copy, to_own};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::receipts::replay::CommitSummary;

use super::{LogSubject, StateError, StateStore, describes};

impl StateStore {
    /// [Appends](Self::append) a new operation to an own log.
    ///
    /// # Errors
    /// [`StateError::Refused`] also when the stream has lost the log before its first commit, as it is at any later one.
    pub async fn append_own(
        &self,
        log: &LogDescriptor,
        subject: &LogSubject,
        commit: &Commit,
        expected: u64,
    ) -> Result<u64, StateError> {
        let stored = to_own(&StateCommit { state: self, log, subject, commit, summary: None }, expected).await?;
        stored.ok_or_else(|| StateError::Refused { stream: self.name.clone() })
    }

    /// [Appends](Self::append) to a copy, so that it is found again.
    ///
    /// # Errors
    /// [`StateError::Refused`] when another message is the last; any other error leaves open whether it was stored.
    pub async fn append_copy(
        &self,
        log: &LogDescriptor,
        subject: &LogSubject,
        commit: &Commit,
        summary: Option<&CommitSummary>,
        expected: u64,
    ) -> Result<u64, StateError> {
        to_copy(&StateCommit { state: self, log, subject, commit, summary }, expected).await
    }
}

/// A commit, and where it belongs.
struct StateCommit<'a> {
    state: &'a StateStore,
    log: &'a LogDescriptor,
    subject: &'a LogSubject,
    commit: &'a Commit,
    summary: Option<&'a CommitSummary>,
}

impl PendingCommit for StateCommit<'_> {
    type Error = StateError;

    async fn append(&self, expected: u64) -> Result<u64, StateError> {
        self.state.append_with(self.subject, self.commit, self.summary, expected).await
    }

    async fn is_described(&self) -> Result<bool, StateError> {
        let subject = describes(self.log).of(self.state.node);
        Ok(self.state.last_message(&subject).await?.is_some())
    }

    async fn describe(&self) -> Result<(), StateError> {
        self.state.put_descriptor(self.log).await
    }

    async fn withdraw(&self, seq: u64) -> Result<(), StateError> {
        self.state.prune(self.subject, seq + 1).await
    }
}
