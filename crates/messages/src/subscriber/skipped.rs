//! Records that a subscription has skipped messages while a replica served it, and later reports that to the author if
//! the source is a queue. A message is skipped if the replica lacks it, or if it exceeds a limit of the destination.
//!
//! The author may have sent those payloads in an interrupted session, and would delete them on the subscriber's next
//! acknowledgement. A replica does not report the source's retention, so skips are recorded for every stream.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::protocol::skipped;
use rhio_net::stream::FrameWriter;
use rhio_replication::runtime::timeouts::{RESPONSE_TIMEOUT, within};

use super::error::ApplyError;
use crate::records::{self, StoredPosition};

/// Records a skip in or before this entry of the signed log. This must precede its checkpoint.
pub async fn store(
    state: &StateStore,
    log: &LogDescriptor,
    filter: &Filter,
    operation: &Operation,
) -> Result<(), StateError> {
    let (record, stored) = state.record::<StoredPosition>(&records::skipped(log, filter)).await?;
    let later = |a: Position, b: Position| Position { seq: a.seq.max(b.seq), time: a.time.max(b.time) };
    let through = operation.records().iter().map(|entry| entry.position).fold(stored.unwrap_or_default().into(), later);
    state.write_record(record, &StoredPosition::from(through)).await
}

/// Sends the last skipped position, if there is one, so that the author keeps the skipped messages in its stream. This
/// must precede the first acknowledgement on `pull`, the QUIC stream that requested the log.
pub async fn notify(
    state: &StateStore,
    log: &LogDescriptor,
    filter: &Filter,
    pull: &mut FrameWriter,
) -> Result<(), ApplyError> {
    let (_, Some(through)) = state.record::<StoredPosition>(&records::skipped(log, filter)).await? else {
        return Ok(());
    };
    within(RESPONSE_TIMEOUT, pull.send_extension(skipped::NOTICE, &skipped::encode(through.into()))).await
}
