//! Records that a subscription has skipped messages while a replica served it, and reports that to a queue's author.
//!
//! The author may have sent those payloads in an interrupted session, and would treat the subscriber's position as
//! proof that they are stored. A replica does not report whether the source is a queue, so this is recorded for every
//! stream.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::connection::Connection;
use rhio_net::protocol::skipped;
use rhio_net::stream::FrameWriter;

use super::error::ApplyError;
use crate::messages::records::{self, StoredPosition};
use crate::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT, within};

/// Records a skip in or before this operation. This must precede its commit.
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

/// Sends the record, if there is one. This must precede the pull's first acknowledgement.
pub async fn notify(
    state: &StateStore,
    log: &LogDescriptor,
    filter: &Filter,
    author: &Connection,
    pull: &mut FrameWriter,
) -> Result<(), ApplyError> {
    let (_, Some(through)) = state.record::<StoredPosition>(&records::skipped(log, filter)).await? else {
        return Ok(());
    };
    if !author.try_supports(skipped::CAPABILITY).await.ok_or(PeerTimeout)? {
        return Ok(());
    }
    within(RESPONSE_TIMEOUT, pull.send_extension(skipped::NOTICE, &skipped::encode(through.into()))).await
}
