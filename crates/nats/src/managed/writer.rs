//! Publishes batches to the streams that rhio creates for its own data, pipelined, and matches their acks by
//! [reply id](crate::connection::raw::exchange).
//!
//! Only the process that holds the node's leader [`Lease`] writes. A [`Writer`] also takes a [claim](crate::sink),
//! which lasts until the server has read its connection to the end. It floods an earlier owner with filler, so that
//! NATS closes that connection if it no longer reads.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::backoff::Backoff;
use rhio_core::codec::put_decimal;
use tokio::time::{Instant, sleep, timeout};

use super::error::Error;
use super::stream::ManagedStream;
use crate::client::Client;
use crate::connection::raw::connect::Requirements;
use crate::connection::{AskError, Exchange, Incoming, Publish, WriteError};
use crate::fault::{Limit, ServerFault};
use crate::jetstream::wire::PubReply;
use crate::lease::Lease;
use crate::lease::fence::claim::{self, OnVacancy};

/// How long no ack may arrive while messages are in flight.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages in flight; far below the server's default ingest queue.
const WINDOW: usize = 1024;
/// Bytes in flight, except for a single larger message.
const WINDOW_BYTES: usize = 8 << 20;
/// The first and last delay before messages that the server dropped are sent again. A new stream's subjects take a moment
/// to reach other servers.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(320));
/// How often they are sent again before the write fails.
const MAX_RETRIES: u32 = 6;
/// How long a previous writer's connection may stay before it is flooded.
const FLOOD_DELAY: Duration = Duration::from_secs(1);
/// The same after a failover, when the new leader is already making NATS close its predecessor's connections.
const EVICTION_GRACE: Duration = Duration::from_secs(7);
/// How long it may stay after the flood. NATS's default write deadline is 10 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Clone, Debug)]
pub struct Put<'a> {
    pub stream: &'a ManagedStream,
    /// Its subject after the stream's prefix.
    pub key: String,
    /// Its payload; `None` is a KV delete marker.
    pub payload: Option<Bytes>,
    /// The sequence of the subject's last message, or 0 if it must have none.
    pub expected: Option<u64>,
    /// Whether it replaces all earlier messages of its subject.
    pub is_rollup: bool,
}

/// Why one message of a batch was not stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The subject's last sequence is not the expected one.
    #[error("write conflict: another process wrote to the stream")]
    Conflict,
    /// It exceeds the server's `max_payload` or the stream's `max_msg_size`.
    #[error("{0}")]
    TooLarge(Error),
    /// Any other refusal, such as a full stream.
    #[error("{0}")]
    Refused(Error),
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Conflict => Self::new(ServerFault::Other, rejection.to_string()),
            Rejection::TooLarge(error) | Rejection::Refused(error) => error,
        }
    }
}

/// The only connection that writes to a stream. It never reconnects, and a standby process can make NATS close it.
#[derive(Debug)]
pub struct Writer {
    exchange: Exchange,
    lease: Lease,
    /// Shrinks when the server drops messages, and grows slowly.
    window: usize,
}

impl Writer {
    /// Connects, waits until NATS has read the previous writer's connection to its end, and then takes the claim on
    /// `stream`. Fails if another connection still holds it `CLOSE_TIMEOUT` after it was flooded.
    pub async fn open(client: &Client, lease: &Lease, stream: &ManagedStream) -> Result<Self, Error> {
        check(lease)?;
        let name = stream.name();
        let needs = Requirements { max_payload: client.pool.required_max_payload(), small_buffers: true };
        let mut exchange = Exchange::open_with(&client.pool.servers, &format!("writes {name}"), needs).await?;
        exchange.allow_eviction().await.map_err(AskError::from)?;
        let subject = claim::write_subject(client.inbox_prefix(), &format!("{name} {}", stream.prefix()));
        let flood_at = Instant::now() + if lease.follows_failure() { EVICTION_GRACE } else { FLOOD_DELAY };
        if claim::wait_for_vacancy(&mut exchange, &subject, OnVacancy::Acquire, flood_at, CLOSE_TIMEOUT)
            .await?
            .is_none()
        {
            let message = "another rhio connection is writing to it; waiting for NATS to close that connection; \
                           nodes that share a NATS account cannot both use this stream";
            return Err(Error::new(ServerFault::Other, message).on(name));
        }
        Ok(Self { exchange, lease: lease.clone(), window: WINDOW })
    }

    /// Fails if the connection is known to be closed, in which case nothing more will be sent.
    pub fn check_open(&self) -> Result<(), Error> {
        self.exchange.writer.close_reason().map_or(Ok(()), |lost| Err(AskError::from(lost).into()))
    }

    /// Publishes a batch, and returns each message's stream sequence. Messages are stored in order, except those that
    /// the server dropped: they are sent again after the others.
    ///
    /// Fails when the lease has expired, a stream is missing, or NATS fails. Any part of the batch may then be stored.
    pub async fn publish(&mut self, puts: &[Put<'_>]) -> Result<Vec<Result<u64, Rejection>>, Error> {
        pipeline(&mut self.exchange, &self.lease, &mut self.window, puts).await
    }
}

/// Like [`Writer::publish`] without a claim, for messages that do no harm when they arrive late or twice.
pub async fn publish(client: &Client, lease: &Lease, puts: &[Put<'_>]) -> Result<Vec<Result<u64, Rejection>>, Error> {
    let mut pooled = client.pool.checkout().await?;
    let mut window = WINDOW;
    pipeline(&mut pooled, lease, &mut window, puts).await
}

fn check(lease: &Lease) -> Result<(), Error> {
    if lease.is_held() { Ok(()) } else { Err(Error::new(ServerFault::Other, "this instance's lease has expired")) }
}

struct Item<'a> {
    put: &'a Put<'a>,
    result: Option<Result<u64, Rejection>>,
}

async fn pipeline(
    exchange: &mut Exchange,
    lease: &Lease,
    window: &mut usize,
    puts: &[Put<'_>],
) -> Result<Vec<Result<u64, Rejection>>, Error> {
    let mut items: Vec<_> = puts.iter().map(|put| Item { put, result: None }).collect();
    let mut streams: Vec<_> = puts.iter().map(|put| put.stream).collect();
    streams.sort_by_key(|stream| stream.name());
    streams.dedup_by_key(|stream| stream.name());
    let mut retries = 0;
    while items.iter().any(|item| item.result.is_none()) {
        // A deposed JetStream leader would reject messages that its successor stores.
        for stream in &streams {
            stream.await_leader(exchange).await?;
        }
        check(lease)?;
        let pending: Vec<_> = items.iter_mut().filter(|item| item.result.is_none()).collect();
        let sent = Vec::with_capacity(pending.len());
        let first_reply_id = exchange.next_reply_id() + 1;
        let round = Round { exchange, items: pending, sent, first_reply_id, in_flight: 0, bytes: 0, dropped: None };
        let Some(dropped) = round.run(*window).await? else { continue };
        if retries == MAX_RETRIES {
            return Err(dropped);
        }
        if dropped.fault() == ServerFault::IngestQueueFull {
            *window = (*window / 4).max(1);
        }
        sleep(BACKOFF.delay(retries)).await;
        retries += 1;
    }
    *window = (*window + *window / 16 + 1).min(WINDOW);
    Ok(items.into_iter().filter_map(|item| item.result).collect())
}

/// One attempt at the messages that have no result.
struct Round<'r, 'a> {
    exchange: &'r mut Exchange,
    items: Vec<&'r mut Item<'a>>,
    /// The size of each message that was sent, while it is in flight.
    sent: Vec<Option<usize>>,
    first_reply_id: u64,
    in_flight: usize,
    bytes: usize,
    /// Why the server dropped a message. Nothing more is sent then.
    dropped: Option<Error>,
}

impl Round<'_, '_> {
    /// Returns why the server dropped a message, if it did.
    async fn run(mut self, window: usize) -> Result<Option<Error>, Error> {
        let mut subject = Vec::new();
        let mut headers = Vec::new();
        let empty = Bytes::new();
        loop {
            let has_capacity = self.in_flight < window && self.bytes < WINDOW_BYTES && self.dropped.is_none();
            let Some(item) = self.items.get_mut(self.sent.len()).filter(|_| has_capacity) else {
                if self.in_flight == 0 {
                    return Ok(self.dropped);
                }
                self.receive().await?;
                continue;
            };
            encode(item.put, &mut subject, &mut headers);
            let reply_id = self.exchange.next_reply_id();
            let reply = self.exchange.reply_subject(reply_id);
            let block = [headers.as_slice()];
            let message = Publish {
                subject: &subject,
                reply: Some(reply.as_bytes()),
                headers: if headers.is_empty() { &[] } else { &block },
                payload: item.put.payload.as_ref().unwrap_or(&empty),
            };
            match self.exchange.writer.publish(&message).await {
                Ok(()) => {
                    self.sent.push(Some(message.size()));
                    self.in_flight += 1;
                    self.bytes += message.size();
                }
                Err(error @ WriteError::TooLarge { .. }) => {
                    let error = Error::new(ServerFault::Full(Limit::MessageSize), error.to_string());
                    item.result = Some(Err(Rejection::TooLarge(error)));
                    self.sent.push(None);
                }
                Err(error) => return Err(AskError::from(error).into()),
            }
        }
    }

    /// Handles one incoming message. Applications, and streams of other domains, may reply to a publish too.
    async fn receive(&mut self) -> Result<(), Error> {
        let incoming = match self.exchange.reader.next_ready() {
            Some(incoming) => incoming,
            None => match timeout(ACK_TIMEOUT, self.exchange.reader.next()).await {
                Ok(incoming) => incoming.map_err(AskError::from)?,
                Err(_) => {
                    self.exchange.record_timeout();
                    return Err(AskError::TimedOut(ACK_TIMEOUT).into());
                }
            },
        };
        let message = match incoming {
            Incoming::Message(message) => message,
            Incoming::Denied(denied) => return Err(AskError::Denied(denied).into()),
            Incoming::Info(_) | Incoming::Interest(_) => return Ok(()),
        };
        let index = Exchange::reply_id(&message)
            .and_then(|reply_id| usize::try_from(reply_id.checked_sub(self.first_reply_id)?).ok());
        let found = index.and_then(|index| self.items.get_mut(index).zip(self.sent.get_mut(index)));
        let Some((item, sent @ Some(_))) = found else { return Ok(()) };
        let own = item.put.stream;
        item.result = match PubReply::read(&message) {
            PubReply::Stored { stream, domain, seq } if stream == own.name() && domain == own.domain => {
                own.record_stored(seq);
                Some(Ok(seq))
            }
            PubReply::Rejected { stream, error } if stream == own.name() => {
                let error = Error::from(error).on(own.name());
                match error.fault() {
                    ServerFault::IngestQueueFull => {
                        self.dropped = Some(error);
                        None
                    }
                    ServerFault::Full(Limit::MessageSize) => Some(Err(Rejection::TooLarge(error))),
                    fault if fault.is_wrong_last_sequence() => Some(Err(Rejection::Conflict)),
                    _ => Some(Err(Rejection::Refused(error))),
                }
            }
            PubReply::NoResponders => {
                self.dropped = Some(Error::new(ServerFault::Missing, "it is missing or has no leader").on(own.name()));
                None
            }
            PubReply::Stored { .. } | PubReply::Rejected { .. } | PubReply::Other => return Ok(()),
        };
        self.in_flight -= 1;
        self.bytes -= sent.take().unwrap_or_default();
        Ok(())
    }
}

fn encode(put: &Put<'_>, subject: &mut Vec<u8>, headers: &mut Vec<u8>) {
    subject.clear();
    subject.extend_from_slice(put.stream.publish_prefix.as_bytes());
    subject.extend_from_slice(put.key.as_bytes());
    headers.clear();
    if put.payload.is_some() && put.expected.is_none() && !put.is_rollup {
        return;
    }
    headers.extend_from_slice(b"NATS/1.0\r\n");
    if put.payload.is_none() {
        headers.extend_from_slice(if put.is_rollup { b"KV-Operation: PURGE\r\n" } else { b"KV-Operation: DEL\r\n" });
    }
    if put.is_rollup {
        headers.extend_from_slice(b"Nats-Rollup: sub\r\n");
    }
    if let Some(expected) = put.expected {
        headers.extend_from_slice(b"Nats-Expected-Last-Subject-Sequence: ");
        put_decimal(headers, expected);
        headers.extend_from_slice(b"\r\n");
    }
    headers.extend_from_slice(b"\r\n");
}
