//! Reads and writes the lease record.
//!
//! Neither waits for a sole leader, which would delay renewals. A stale response can cost the lease but never grant it, because
//! only a committed write does.

use rhio_core::lease::Record;

use super::subject::StateSubject;
use super::{StateError, StateStore};
use crate::fault::ServerFault;

/// What became of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseWrite {
    /// It has this sequence number.
    Stored(u64),
    /// Another record is the last.
    Conflict,
    /// The stream, the account or the server has no room.
    Full,
}

impl StateStore {
    /// The last record and its sequence number, 0 for none. An unreadable one stands for an unknown holder, and expires.
    pub(crate) async fn lease(&self) -> Result<(u64, Option<Record>), StateError> {
        let found = self.last_message_of_any_leader(&StateSubject::Lease.of(self.node)).await?;
        Ok(found.map_or((0, None), |((seq, _), json)| (seq, Some(serde_json::from_slice(&json).unwrap_or_default()))))
    }

    /// Appends a record if `expected` is the last. After an error it may have been stored.
    pub(crate) async fn write_lease(&self, record: &Record, expected: u64) -> Result<LeaseWrite, StateError> {
        let json = serde_json::to_vec(record).map_err(|error| self.failed(error))?;
        let subject = StateSubject::Lease.of(self.node);
        match self.compare_and_set(&subject, expected, async_nats::HeaderMap::new(), json.into(), || {}).await {
            Ok(seq) => Ok(LeaseWrite::Stored(seq)),
            Err(StateError::Refused { .. }) => Ok(LeaseWrite::Conflict),
            Err(StateError::Nats { source, .. }) if matches!(ServerFault::of(&source), ServerFault::Full(_)) => {
                Ok(LeaseWrite::Full)
            }
            Err(error) => Err(error),
        }
    }

    /// Drops the records before `keep_from`.
    pub(crate) async fn prune_lease(&self, keep_from: u64) -> Result<(), StateError> {
        self.purge(&StateSubject::Lease.of(self.node), keep_from).await
    }

    /// The node whose state this is.
    pub(crate) fn node(&self) -> rhio_core::id::PublicKey {
        self.node
    }
}
