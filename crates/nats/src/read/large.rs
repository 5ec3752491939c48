//! Reads large messages from another JetStream domain without `STREAM.MSG.GET`.
//!
//! That request's response has the message in base64, which adds a third. NATS closes a leaf node link that carries one above
//! `max_payload`, and that link is also the applications'. A direct get or a consumer sends the message as it is. Any replica
//! may serve those, so they replace the leader's response only for a message that is large.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::codec::decimal;
use tokio::time::timeout;

use super::ordered::first_message;
use super::puller::IDLE_TIMEOUT;
use super::{Content, ReadError, ScannedMessage, Start, StreamReader};
use crate::client::Client;
use crate::connection::AskError;
use crate::connection::protocol::headers;
use crate::jetstream::Stream;
use crate::jetstream::facts::{Retention, StreamFacts};
use crate::jetstream::stream_info::StreamSummary;
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::{Lookup, StoredMessage};

const DIRECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most temporary consumers of one call at once.
const MAX_CONSUMERS: usize = 8;
/// The most headers that are read to save a consumer for each lookup.
const MAX_SCANNED: u64 = 4096;

/// The message of each lookup, if it is known to be large. The leader is asked for the others.
/// Fails if it cannot find out which are large.
pub(super) async fn read(
    client: &Client,
    stream: &str,
    info: &StreamSummary,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let largest = u64::try_from(info.config.max_msg_size).ok().filter(|limit| *limit > 0).unwrap_or(u64::MAX);
    if lookups.is_empty() || !is_large(client, largest.min(info.state.bytes)) {
        return Ok(vec![None; lookups.len()]);
    }
    if info.config.allow_direct {
        match by_direct_get(client, stream, lookups).await {
            Err(ReadError::Request(AskError::Denied(_))) => {}
            found => return found,
        }
    }
    // A further consumer would take a queue's messages, or keep them.
    if info.config.retention == RetentionPolicy::Limits {
        match by_consumers(client, stream, info, lookups).await {
            Err(error) if error.is_consumer_limit() => {}
            found => return found,
        }
    }
    // NATS does not tell the size of one message, so any of them may be large.
    Err(ReadError::NeedsDirectGet(stream.to_owned()))
}

/// Whether reads of this stream are refused once its messages together are large.
pub fn needs_direct_get(client: &Client, stream: &StreamFacts) -> bool {
    client.is_remote_domain()
        && stream.retention != Retention::Limits
        && !stream.allow_direct
        && is_large(client, stream.max_message_size.unwrap_or(u64::MAX))
}

pub(super) fn is_large_message(client: &Client, message: &StoredMessage) -> bool {
    is_large(client, (message.headers.len() + message.payload.len()) as u64)
}

/// Leaves room for the subject and the rest of the response.
fn is_large(client: &Client, len: u64) -> bool {
    len > client.max_payload() as u64 / 3 * 2
}

async fn by_direct_get(
    client: &Client,
    stream: &str,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let mut pooled = client.pool.checkout().await?;
    let found = client.jetstream.over(&mut pooled, DIRECT_TIMEOUT).direct_get_originals(stream, lookups).await?;
    Ok(found.into_iter().map(|message| message.filter(|message| is_large_message(client, message))).collect())
}

async fn by_consumers(
    client: &Client,
    name: &str,
    info: &StreamSummary,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let small_through = client.small_messages.through(name, info);
    if small_through == info.state.last_seq {
        return Ok(vec![None; lookups.len()]);
    }
    let opened = client.jetstream.get_stream(name).await?;
    let unscanned = info.state.messages.min(info.state.last_seq - small_through);
    if unscanned <= MAX_SCANNED && Box::pin(are_all_small(client, &opened, info, small_through)).await? {
        return Ok(vec![None; lookups.len()]);
    }
    // A deleted consumer keeps its slot for a moment.
    let at_once = if opened.cached_info().config.max_consumers > 0 { 1 } else { MAX_CONSUMERS };
    let mut reads = Vec::new();
    for lookup in lookups {
        reads.push(Box::pin(by_consumer(client, &opened, *lookup)));
    }
    stream::iter(reads).buffered(at_once).try_collect().await
}

/// Reads the headers of the messages after a sequence, and remembers how far they are small.
async fn are_all_small(client: &Client, stream: &Stream, info: &StreamSummary, after: u64) -> Result<bool, ReadError> {
    let mut reader = StreamReader::open(client, stream, ">", Start::At(after + 1), Content::HeadersOnly).await?;
    let mut through = after;
    while reader.pending() > 0 && through < info.state.last_seq {
        let head = timeout(IDLE_TIMEOUT, reader.next()).await.map_err(|_| ReadError::Stalled)??;
        if is_large(client, stored_len(&head)) {
            return Ok(false);
        }
        through = head.seq.min(info.state.last_seq);
        client.small_messages.set_through(stream.name(), info, through);
    }
    Ok(true)
}

async fn by_consumer(client: &Client, stream: &Stream, lookup: Lookup<'_>) -> Result<Option<StoredMessage>, ReadError> {
    let (filter, start) = match lookup {
        Lookup::Sequence(seq) => (">", Start::At(seq)),
        Lookup::Next(filter, from) => (filter, Start::At(from)),
        Lookup::Last(filter) => (filter, Start::Last),
    };
    let is_match = |message: &ScannedMessage| !matches!(lookup, Lookup::Sequence(seq) if seq != message.seq);
    let head = first_message(client, stream, filter, start, Content::HeadersOnly).await?;
    if !head.filter(is_match).is_some_and(|head| is_large(client, stored_len(&head))) {
        return Ok(None);
    }
    let whole = first_message(client, stream, filter, start, Content::WithPayloads).await?;
    Ok(whole.filter(is_match).map(StoredMessage::from))
}

/// Of a message that was delivered without its payload.
fn stored_len(head: &ScannedMessage) -> u64 {
    let payload_len = headers::get(&head.headers, "Nats-Msg-Size").and_then(decimal).unwrap_or_default();
    (head.headers.len() as u64).saturating_add(payload_len)
}
