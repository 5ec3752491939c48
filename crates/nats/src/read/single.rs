//! Reads single messages from a stream's leader, with one `STREAM.MSG.GET` each.
//!
//! The response is JSON, which cannot hold a subject that is not UTF-8. Except for [`get_lossy`], these functions then request
//! the exact subject by direct get, which only some streams allow.

use std::time::Duration;

use serde::Serialize;

use super::ReadError;
use crate::client::Client;
use crate::connection::pool::PooledConnection;
use crate::connection::raw::exchange::Exchange;
use crate::jetstream::RawRequests;
use crate::jetstream::wire::{Api, GetRequest, LastRequest, StoredMessage};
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
    let mut pooled = checkout(client, stream).await?;
    Ok(client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).get_message(stream, &request).await?)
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
    let mut pooled = checkout(client, stream).await?;
    get_with_subjects(&mut pooled, client.jetstream.api(), stream, requests).await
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
    for message in &mut messages {
        if let Some(message @ StoredMessage { subject: Err(_), .. }) = message
            && let Some(subject) = jetstream.exact_subject(stream, message.seq).await?
        {
            message.subject = Ok(subject);
        }
    }
    Ok(messages)
}

fn require_subject(message: Option<StoredMessage>) -> Result<Option<StoredMessage>, ReadError> {
    match message {
        Some(StoredMessage { seq, subject: Err(_), .. }) => Err(ReadError::BinarySubject(seq)),
        message => Ok(message),
    }
}
