//! Predicts whether a destination stream that rejects messages when it is full (`discard: new`) has capacity for a
//! write.

use rhio_core::headers::{Condition, Stamp};
use rhio_core::jetstream::burst::BurstLimit;
use rhio_core::jetstream::outgoing::Outgoing;

use crate::fault::{Limit, ServerFault};
use crate::jetstream::facts::{Retention, StreamFacts};
use crate::jetstream::limits::MESSAGE_OVERHEAD;
use crate::jetstream::types::DiscardPolicy;
use crate::sink::destination::Destination;
use crate::sink::error::SinkError;

/// Upper bound on the bytes that NATS counts for a message besides its subject, headers and payload.
const FRAMING_LEN: usize = 34;

/// Fails if a record would exceed a limit of a stream that remembers the ids of rejected messages, as a replicated
/// stream on an older server does. Such a stream would take the retry for a duplicate.
pub async fn check_record(destination: &Destination, stamp: &Stamp, record: &Outgoing) -> Result<(), SinkError> {
    if !StreamFacts::from(destination.info_at_open()).remembers_rejected_ids() {
        return Ok(());
    }
    let Some((limit, name)) = exceeded_limit(destination, stamp, record).await? else { return Ok(()) };
    Err(destination.refused(ServerFault::Full(limit), format!("the next message would exceed its {name}")))
}

/// The limit that a record would exceed, with the name of its setting. Its size includes a `Nats-Msg-Id` (`Unique`).
async fn exceeded_limit(
    destination: &Destination,
    stamp: &Stamp,
    record: &Outgoing,
) -> Result<Option<(Limit, &'static str)>, SinkError> {
    let stream = StreamFacts::from(&destination.current_info().await?);
    let parts = &record.parts;
    if let Some(max) = stream.max_messages_per_subject
        && destination.client.stored_count(destination.name(), &String::from_utf8_lossy(&parts.subject)).await? >= max
    {
        if stream.discards_new_per_subject {
            return Ok(Some((Limit::PerSubject, "max_msgs_per_subject")));
        }
        // The record replaces the subject's oldest. Only work-queue and interest streams check other limits first.
        if stream.retention == Retention::Limits {
            return Ok(None);
        }
    }
    if stream.max_messages.is_some_and(|max| stream.messages >= max) {
        return Ok(Some((Limit::Messages, "max_msgs")));
    }
    let headers = destination.headers_len(stamp, record, Some(Condition::Unique(&parts.subject)));
    let size = (FRAMING_LEN + parts.subject.len() + headers + parts.payload.len()) as u64;
    Ok(stream.max_bytes.filter(|max| stream.bytes + size >= *max).map(|_| (Limit::Bytes, "max_bytes")))
}

/// Lowers `limit` as the stream nears its limits. A full stream may reject one record and store the next, so the last
/// records are sent one at a time. A burst has at least one record, even under a limit of 0.
pub async fn limit_burst(destination: &Destination, limit: BurstLimit) -> Result<BurstLimit, SinkError> {
    let config = destination.config();
    let is_limited = config.max_messages > 0 || config.max_bytes > 0;
    if config.discard != DiscardPolicy::New || !is_limited && !config.discard_new_per_subject {
        return Ok(limit);
    }
    if config.discard_new_per_subject {
        return Ok(BurstLimit { records: 1, bytes: 0 });
    }
    let state = destination.current_info().await?.state;
    let messages = usable(config.max_messages, state.messages);
    let bytes = usable(config.max_bytes, state.bytes);
    Ok(BurstLimit {
        records: limit.records.min(messages).min(bytes / MESSAGE_OVERHEAD as usize),
        bytes: limit.bytes.min(bytes),
    })
}

/// A quarter of what is left under a limit: other clients may write too, and a stored message is larger than a sent one.
fn usable(limit: i64, used: u64) -> usize {
    match u64::try_from(limit) {
        Ok(limit) if limit > 0 => usize::try_from(limit.saturating_sub(used) / 4).unwrap_or(usize::MAX),
        _ => usize::MAX,
    }
}
