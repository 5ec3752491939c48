//! What a migration needs of the state stream. It also reaches subjects that [`StateSubject`](super::subject::StateSubject)
//! does not know, so its filters are text, without the node's prefix.

use std::fmt::Display;

use rhio_core::id::PublicKey;
use rhio_core::log::commit::Commit;

use super::stream::{FirstStored, StateMessage};
use super::subject::prefix;
use super::{LogSubject, StateError, StateStore, StoredCommit};

impl StateStore {
    pub fn node(&self) -> PublicKey {
        self.node
    }

    /// The oldest message under a filter. It takes one request and no consumer.
    pub async fn oldest_under(&self, filter: &str) -> Result<Option<StateMessage>, StateError> {
        self.stream.next_message(&format!("{}.{filter}", prefix(self.node)), 1).await
    }

    pub async fn purge_under(&self, filter: &str) -> Result<(), StateError> {
        self.stream.purge(&format!("{}.{filter}", prefix(self.node))).await
    }

    /// [Appends](Self::append) a commit that replaces `original`. Readers see the time of the original, which recovery
    /// compares with the times of the destination's messages.
    pub async fn append_moved(
        &self,
        subject: &LogSubject,
        commit: &Commit,
        original: &StoredCommit,
        expected: u64,
    ) -> Result<u64, StateError> {
        let first_stored = FirstStored { seq: original.first_seq, time: original.time }.encode();
        let header = (FirstStored::HEADER, first_stored.as_str());
        self.stream.await_leader().await?;
        self.stream.compare_and_set(subject.as_str(), expected, Some(header), commit.encode(), || {}).await
    }

    /// The error for the message at `seq`, which cannot be decoded.
    pub fn corrupt(&self, seq: u64, reason: impl Display) -> StateError {
        self.stream.corrupt(seq, reason)
    }
}
