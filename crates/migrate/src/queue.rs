//! Records which messages of a published queue an old log lists.
//!
//! The next log lists the messages in flight again, and subscribers pass them by their watermarks. A message leaves the
//! queue only if it was sent. Release 0.1 had no replicas and no skips, so a subscriber was sent every listed message
//! below its watermark.

use rhio_core::id::SourceSeq;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_messages_proto::queue::sent::Sent;
use rhio_nats::client::Client;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::source::SourceStream;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tracing::debug;

use crate::FAIL_POINT;
use crate::format1::descriptor::OldLog;
use crate::format1::operation::Converter;

pub async fn record_listed(client: &Client, state: &StateStore, log: &OldLog) -> Result<(), StateError> {
    let descriptor = &log.descriptor;
    let Some((source, mut listed)) = descriptor.source().zip(Sent::new(descriptor)) else { return Ok(()) };
    // An earlier attempt or release has stored it, perhaps before it purged the log's operations.
    let (handle, None) = state.record::<Sent>(&subject(descriptor)).await? else { return Ok(()) };
    let Some(first) = first_queued(client, source).await else { return Ok(()) };
    let mut converter = Converter::new(descriptor.id(), None);
    let mut commits = state.read(&state.own_subject(log.id), 1).await?;
    while let Some(commit) = commits.next().await? {
        for operation in converter.convert_commit(state, &commit)? {
            listed.add_listed(&operation, first);
        }
    }
    match state.write_record(handle, &listed).await {
        // Only draining the queue frees storage. Without the record, its messages in flight wait for a receipt.
        Err(error) if is_full(&error) => debug!(%error, "failed to record what a queue's log lists"),
        written => written?,
    }
    failpoint::hit(FAIL_POINT);
    Ok(())
}

fn is_full(error: &StateError) -> bool {
    let StateError::Nats { source, .. } = error else { return false };
    matches!(source.fault(), ServerFault::Full(Limit::Bytes | Limit::Messages | Limit::Storage))
}

/// The record applies to all subscribers, so it has the author's key and the hash of no subjects. Release 0.6 writes
/// it under the same subject.
fn subject(log: &LogDescriptor) -> StateSubject {
    let subjects = blake3::hash(b"").to_hex()[..32].to_owned();
    StateSubject::Sent { stream: log.incarnation(), log: log.id(), peer: log.author, subjects }
}

/// The sequence before which the queue holds nothing; `None` if the source is no queue.
async fn first_queued(client: &Client, source: &Source) -> Option<SourceSeq> {
    match SourceStream::open(client, &source.stream, &source.filter).await {
        Ok(stream) => stream.is_queue().then(|| stream.range().0),
        // A missing queue may be restored, and this node may have lost its permission for a stream that it no longer
        // publishes. Neither may hold up the start, and a record that is not needed does no harm.
        Err(error) => {
            debug!(%error, "failed to inspect a log's source; recording all that the log lists");
            Some(SourceSeq(0))
        }
    }
}
