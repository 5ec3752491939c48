//! Reads single messages from a stream's leader, with one `STREAM.MSG.GET` each.
//!
//! The response is JSON, which cannot hold a subject that is not UTF-8. Except for [`get_lossy`], these functions then request
//! the exact subject by direct get, which only some streams allow.
//!
//! In another JetStream domain, the functions that take a [`Client`] read [large](super::large) messages in another way.

use std::time::Duration;

use serde::Serialize;

use super::{ReadError, large};
use crate::client::Client;
use crate::connection::pool::PooledConnection;
use crate::connection::raw::exchange::Exchange;
use crate::jetstream::RawRequests;
use crate::jetstream::stream_info::StreamSummary;
use crate::jetstream::wire::{Api, GetRequest, LastRequest, Lookup, StoredMessage};
use crate::leader::gate::{Raw, require_leader};

/// The timeout of one request, or of several that are pipelined.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A pooled connection on which only the stream's current leader responds.
pub(crate) async fn checkout(client: &Client, stream: &str) -> Result<PooledConnection, ReadError> {
    let mut pooled = client.pool.checkout().await?;
    await_leader(client, &mut pooled, stream).await?;
    Ok(pooled)
}

/// Waits until only the stream's current leader responds on a connection that has nothing in flight.
pub(crate) async fn await_leader(client: &Client, exchange: &mut Exchange, stream: &str) -> Result<(), ReadError> {
    let wait = client.await_leader(Raw::new(exchange, |_, _| {}), stream).await;
    let wait = wait.inspect_err(|_| exchange.record_timeout())?;
    require_leader(wait).map_err(|error| ReadError::Nats(error.into()))
}

/// Reads a message, whose subject is `Err` if it is not UTF-8.
pub(crate) async fn get_lossy(
    client: &Client,
    stream: &str,
    request: GetRequest<'_>,
) -> Result<Option<StoredMessage>, ReadError> {
    Ok(look_up(client, stream, &[request.into()]).await?.pop().flatten())
}

/// Like [`get_lossy`] for the last message under a filter.
pub(crate) async fn last_lossy(
    client: &Client,
    stream: &str,
    filter: &str,
) -> Result<Option<StoredMessage>, ReadError> {
    Ok(look_up(client, stream, &[Lookup::Last(filter)]).await?.pop().flatten())
}

/// Like [`get_lossy`] for several messages, which are all in flight at once.
pub(crate) async fn look_up(
    client: &Client,
    stream: &str,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    if client.is_remote_domain() {
        return Box::pin(look_up_over_link(client, stream, lookups)).await;
    }
    ask_leader(client, stream, lookups).await
}

async fn ask_leader(
    client: &Client,
    stream: &str,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let mut pooled = checkout(client, stream).await?;
    Ok(client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).get_messages(stream, lookups).await?)
}

async fn look_up_over_link(
    client: &Client,
    stream: &str,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let mut pooled = checkout(client, stream).await?;
    let info = client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).stream_info(stream).await?;
    drop(pooled);
    let mut found = read_up_to_end(client, stream, &info, lookups).await?;
    for (lookup, message) in lookups.iter().zip(&mut found) {
        let (Lookup::Last(filter), Some(last)) = (lookup, message) else { continue };
        // A replica that lags may have sent an earlier message as the last.
        while info.config.num_replicas > 1 && large::is_large_message(client, last) {
            let after = [Lookup::Next(filter, last.seq + 1)];
            let Some(later) = read_up_to_end(client, stream, &info, &after).await?.pop().flatten() else { break };
            *last = later;
        }
    }
    Ok(found)
}

/// Requests nothing beyond the end in `info`, where a large message may have been stored since.
async fn read_up_to_end(
    client: &Client,
    stream: &str,
    info: &StreamSummary,
    lookups: &[Lookup<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let is_within = |lookup: &Lookup<'_>| match *lookup {
        Lookup::Sequence(seq) | Lookup::Next(_, seq) => seq <= info.state.last_seq,
        Lookup::Last(_) => true,
    };
    let within: Vec<Lookup<'_>> = lookups.iter().copied().filter(is_within).collect();
    let large = large::read(client, stream, info, &within).await?;
    let others: Vec<Lookup<'_>> =
        within.iter().zip(&large).filter(|(_, large)| large.is_none()).map(|(lookup, _)| *lookup).collect();
    let mut from_leader = ask_leader(client, stream, &others).await?.into_iter();
    let mut found = large.into_iter().map(|large| large.or_else(|| from_leader.next().flatten()));
    Ok(lookups.iter().map(|lookup| if is_within(lookup) { found.next().flatten() } else { None }).collect())
}

/// Reads a message. Fails with [`ReadError::BinarySubject`] if its exact subject is unavailable.
pub(crate) async fn get(
    client: &Client,
    stream: &str,
    request: GetRequest<'_>,
) -> Result<Option<StoredMessage>, ReadError> {
    require_subject(get_all(client, stream, &[request]).await?.pop().flatten())
}

/// Reads messages in the order of the requests. All are in flight at once, so the caller bounds their number and size. A
/// subject that is unavailable stays `Err`.
pub(crate) async fn get_all(
    client: &Client,
    stream: &str,
    requests: &[GetRequest<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let lookups: Vec<Lookup<'_>> = requests.iter().copied().map(Lookup::from).collect();
    let mut messages = look_up(client, stream, &lookups).await?;
    if messages.iter().flatten().any(|message| message.subject.is_err()) {
        let mut pooled = client.pool.checkout().await?;
        add_exact_subjects(&mut client.jetstream.over(&mut pooled, REQUEST_TIMEOUT), stream, &mut messages).await?;
    }
    Ok(messages)
}

/// Like [`get`] for several messages, over a given connection and without waiting for a sole leader.
pub async fn get_over(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    requests: &[GetRequest<'_>],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    get_with_subjects(exchange, api, stream, requests).await?.into_iter().map(require_subject).collect()
}

/// Like [`get_over`] for the last message under a filter.
pub async fn last_over(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    filter: &str,
) -> Result<Option<StoredMessage>, ReadError> {
    require_subject(get_with_subjects(exchange, api, stream, &[LastRequest { filter }]).await?.pop().flatten())
}

async fn get_with_subjects(
    exchange: &mut Exchange,
    api: &Api,
    stream: &str,
    requests: &[impl Serialize + Sync],
) -> Result<Vec<Option<StoredMessage>>, ReadError> {
    let mut jetstream = RawRequests::new(api, exchange, REQUEST_TIMEOUT);
    let mut messages = jetstream.get_messages(stream, requests).await?;
    add_exact_subjects(&mut jetstream, stream, &mut messages).await?;
    Ok(messages)
}

async fn add_exact_subjects(
    jetstream: &mut RawRequests<'_>,
    stream: &str,
    messages: &mut [Option<StoredMessage>],
) -> Result<(), ReadError> {
    for message in messages {
        if let Some(message @ StoredMessage { subject: Err(_), .. }) = message
            && let Some(subject) = jetstream.exact_subject(stream, message.seq).await?
        {
            message.subject = Ok(subject);
        }
    }
    Ok(())
}

fn require_subject(message: Option<StoredMessage>) -> Result<Option<StoredMessage>, ReadError> {
    match message {
        Some(StoredMessage { seq, subject: Err(_), .. }) => Err(ReadError::BinarySubject(seq)),
        message => Ok(message),
    }
}
