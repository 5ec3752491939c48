//! Records where a destination stream has [early messages](EarlyRecords).
//!
//! If early messages cannot be deleted, the missing ones are appended after them, and the checkpoint passes both.
//! Recovery scans only after the checkpoint, so without this record it would write the early ones again.

use rhio_core::id::LocalSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_messages_proto::subscriber::applier::EarlyRecords;
use rhio_nats::state::{StateError, StateStore};
use serde::{Deserialize, Serialize};

use crate::records::{self, StoredPosition};

/// The early messages follow the destination sequence `after`, and `last` is the latest source position among them.
#[derive(Serialize, Deserialize)]
struct Record {
    after: u64,
    last: StoredPosition,
}

/// Replaces the record before the missing messages are written. `early` already spans the old range's uncommitted part.
pub async fn store(
    state: &StateStore,
    log: &LogDescriptor,
    subscription: &str,
    early: EarlyRecords,
) -> Result<(), StateError> {
    let (handle, _) = state.record::<Record>(&records::early(log, subscription)).await?;
    state.write_record(handle, &Record { after: early.after.0, last: early.last.into() }).await
}

pub async fn load(
    state: &StateStore,
    log: &LogDescriptor,
    subscription: &str,
) -> Result<Option<EarlyRecords>, StateError> {
    let (_, record) = state.record::<Record>(&records::early(log, subscription)).await?;
    Ok(record.map(|record| EarlyRecords { after: LocalSeq(record.after), last: record.last.into() }))
}
