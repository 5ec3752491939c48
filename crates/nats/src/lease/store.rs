//! Reads and writes the lease record, which names the leader among a node's processes, in rhio's state stream.
//!
//! Reads and writes do not wait until exactly one NATS server responds as the stream's leader, which would delay
//! renewals. A stale response can cost the lease but never grant it, because only a committed write does.

use std::sync::Arc;

use rhio_core::lease::Record;

use crate::fault::ServerFault;
use crate::state::subject::StateSubject;
use crate::state::{StateError, StateStore};

/// The result of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseWrite {
    /// The record is stored with this sequence.
    Stored(u64),
    /// Another record is the last.
    Conflict,
    /// The stream, the account or the server is at a limit.
    Full,
}

#[derive(Clone)]
pub(super) struct LeaseStore(pub Arc<StateStore>);

impl LeaseStore {
    /// The last record and its sequence, which is 0 if there is none. An invalid record counts as an unknown leader's, and
    /// expires.
    pub async fn read(&self) -> Result<(u64, Option<Record>), StateError> {
        let Some(message) = self.0.stream.last_message_of_any_leader(&self.subject()).await? else {
            return Ok((0, None));
        };
        Ok((message.seq, Some(serde_json::from_slice(&message.payload).unwrap_or_default())))
    }

    /// Appends a record if `expected` is the last sequence. After an error, it may be stored.
    pub async fn write(&self, record: &Record, expected: u64) -> Result<LeaseWrite, StateError> {
        let stream = &self.0.stream;
        let json = serde_json::to_vec(record).map_err(|error| stream.unencodable(error))?;
        // The write has no extra header (`None`), and no fail point to run once it is sent (`|| {}`).
        match stream.compare_and_set(&self.subject(), expected, None, json.into(), || {}).await {
            Ok(seq) => Ok(LeaseWrite::Stored(seq)),
            Err(StateError::Conflict { .. }) => Ok(LeaseWrite::Conflict),
            Err(StateError::Nats { source, .. }) if matches!(source.fault(), ServerFault::Full(_)) => {
                Ok(LeaseWrite::Full)
            }
            Err(error) => Err(error),
        }
    }

    /// Purges the records before `keep_from`.
    pub async fn prune(&self, keep_from: u64) -> Result<(), StateError> {
        self.0.stream.purge_before(&self.subject(), keep_from).await
    }

    fn subject(&self) -> String {
        StateSubject::Lease.of(self.0.node)
    }
}
