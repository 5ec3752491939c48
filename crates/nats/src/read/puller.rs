//! Reads a pull consumer over a pooled connection. It sends the next pull request before the previous one is exhausted,
//! and bounds the messages and bytes in flight.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::budget::Allotment;
use tokio::time::{Instant, timeout_at};

use super::{ReadError, ScannedMessage, limits};
use crate::client::Client;
use crate::connection::pool::PooledConnection;
use crate::connection::protocol::reply::{inbox, parse_reply_id};
use crate::connection::{AskError, Incoming, Message, Publish, pull_size};
use crate::jetstream::wire::{Pull, PullRequest, Pulled};

/// The messages of one pull request. Its bytes are limited too.
const BATCH: u32 = 8192;
/// A connection that closes within this time may have exceeded the server's `max_pending`.
const EARLY_CLOSE: Duration = Duration::from_secs(10);
/// The lifetime of a pull request.
const EXPIRES: Duration = Duration::from_secs(30);
/// The least that a consumer's limit may reduce it to.
const MIN_EXPIRES: Duration = Duration::from_millis(100);
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The timeout for any message or heartbeat.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    /// Its consumer sequence, from 1.
    pub number: u64,
    /// The message has not been delivered before.
    pub is_first: bool,
    /// The messages that remain after it.
    pub pending: u64,
    pub ack: Option<Bytes>,
}

/// A pull request in flight, with the messages and bytes that it may still deliver.
#[derive(Debug)]
struct OpenPull {
    reply_id: u64,
    messages: u64,
    bytes: usize,
    /// Nothing was delivered for it yet.
    is_unserved: bool,
}

pub(crate) struct Puller {
    pooled: PooledConnection,
    sid: u64,
    inbox: String,
    next_subject: String,
    stream: Vec<u8>,
    consumer: Vec<u8>,
    /// The limits of one request, reduced when the consumer rejects them.
    batch: u32,
    bytes: usize,
    /// This reader's equal share of a budget for the bytes that all readers of the pool request at once.
    memory: Allotment,
    /// The `max_bytes` of the last request: less than `bytes` when many readers share the budget.
    request_bytes: usize,
    opened_at: Instant,
    /// The bytes received since then, or since `bytes` last grew.
    received: usize,
    expires: Duration,
    /// The next message exceeds a request's bytes, and is requested alone.
    is_oversized: bool,
    /// The requests in flight, oldest first, which is the order in which the server serves them.
    in_flight: VecDeque<OpenPull>,
    reply_id: u64,
    /// When the current wait started. Unset while messages are buffered, which saves a clock read for each.
    waiting_since: Option<Instant>,
    /// For a temporary or unusable consumer, the subject that deletes it when this is dropped.
    pub(super) delete_subject: Option<String>,
}

impl Drop for Puller {
    /// Deletes a temporary consumer, which would count against `max_consumers` until it expires.
    fn drop(&mut self) {
        if let Some(subject) = &self.delete_subject {
            let reply = self.pooled.reply_subject(0);
            self.pooled.writer.try_publish(&Publish::new(subject, &Bytes::new()).reply_to(&reply));
        }
    }
}

impl Puller {
    pub async fn open(client: &Client, stream: &str, consumer: &str) -> Result<Self, ReadError> {
        let mut pooled = client.pool.checkout().await?;
        let inbox = inbox(&client.pool.servers);
        let sid = pooled.subscribe(format!("{inbox}.*").as_bytes()).await?;
        let bytes = pooled.pool.pull_size.bytes();
        let memory = pooled.pool.pull_size.join();
        Ok(Self {
            pooled,
            sid,
            inbox,
            next_subject: client.jetstream.api().next(stream, consumer),
            stream: stream.as_bytes().to_vec(),
            consumer: consumer.as_bytes().to_vec(),
            batch: BATCH,
            bytes,
            memory,
            request_bytes: bytes,
            opened_at: Instant::now(),
            received: 0,
            expires: EXPIRES,
            is_oversized: false,
            in_flight: VecDeque::new(),
            reply_id: 0,
            waiting_since: None,
            delete_subject: None,
        })
    }

    /// Lets a standby process make NATS close this connection if this process freezes. A durable consumer would
    /// otherwise go on delivering to its pull requests.
    pub async fn evictable(mut self) -> Result<Self, ReadError> {
        self.pooled.allow_eviction().await?;
        Ok(self)
    }

    /// Requests one message at a time.
    pub(super) fn pull_singly(&mut self) {
        self.batch = 1;
    }

    pub fn consumer(&self) -> String {
        String::from_utf8_lossy(&self.consumer).into_owned()
    }

    /// Waits for the next message. Fails when the connection or the consumer is gone, or heartbeats stop. Cancel-safe.
    pub async fn next(&mut self) -> Result<(ScannedMessage, Delivery), ReadError> {
        let next = self.pull().await;
        // A connection that is lost this early has probably exceeded the server's `max_pending`, so pull less at once.
        if matches!(next, Err(ReadError::Request(AskError::Lost(_)))) && self.opened_at.elapsed() < EARLY_CLOSE {
            self.pooled.pool.pull_size.shrink(self.bytes, self.received);
        }
        next
    }

    /// Acknowledges a delivery on this connection, so that a denial fails a later [`Self::next`].
    pub async fn acknowledge(&mut self, delivery: &Delivery) -> Result<(), ReadError> {
        let Some(subject) = &delivery.ack else { return Ok(()) };
        let payload = Bytes::from_static(b"+ACK");
        Ok(self.pooled.writer.publish(&Publish { subject, reply: None, headers: &[], payload: &payload }).await?)
    }

    /// Each caller up the stack copies this future for every message, so its waits are boxed.
    async fn pull(&mut self) -> Result<(ScannedMessage, Delivery), ReadError> {
        loop {
            if self.needs_request() {
                Box::pin(self.request()).await?;
            }
            let incoming = match self.pooled.reader.next_ready() {
                Some(incoming) => incoming,
                None => Box::pin(self.receive()).await?,
            };
            self.waiting_since = None;
            match incoming {
                Incoming::Message(message) if message.sid() == self.sid => {
                    if let Some(delivered) = self.handle(&message)? {
                        return Ok(delivered);
                    }
                }
                Incoming::Denied(denied) => return Err(denied.into()),
                // A leftover of the connection's previous user, or an `INFO` update.
                Incoming::Message(_) | Incoming::Info(_) | Incoming::Interest(_) => {}
            }
        }
    }

    async fn receive(&mut self) -> Result<Incoming, ReadError> {
        let deadline = *self.waiting_since.get_or_insert_with(Instant::now) + IDLE_TIMEOUT;
        Ok(timeout_at(deadline, self.pooled.reader.next()).await.map_err(|_| ReadError::Stalled)??)
    }

    /// Whether at most half of a pull request is in flight.
    fn needs_request(&self) -> bool {
        if self.is_oversized {
            return self.in_flight.is_empty();
        }
        let messages: u64 = self.in_flight.iter().map(|pull| pull.messages).sum();
        let bytes: usize = self.in_flight.iter().map(|pull| pull.bytes).sum();
        messages <= u64::from(self.batch / 2) || bytes <= self.request_bytes / 2
    }

    async fn request(&mut self) -> Result<(), ReadError> {
        self.request_bytes = self.bytes.min(self.memory.part().max(pull_size::MIN_BYTES));
        let reply_id = self.reply_id + 1;
        let batch = if self.is_oversized { 1 } else { self.batch };
        let max_bytes = if self.is_oversized { 0 } else { self.request_bytes };
        let idle_heartbeat = HEARTBEAT.min(self.expires * 2 / 5);
        let payload = PullRequest { batch, max_bytes, expires: self.expires, idle_heartbeat }.json().into();
        let reply = format!("{}.{reply_id}", self.inbox);
        self.pooled.writer.publish(&Publish::new(&self.next_subject, &payload).reply_to(&reply)).await?;
        // Nothing is awaited after the publish, so a cancelled call records either both or neither.
        self.reply_id = reply_id;
        // An oversized request has no byte limit. It counts as half the maximum, so the sum above cannot overflow.
        let bytes = if self.is_oversized { usize::MAX / 2 } else { self.request_bytes };
        self.in_flight.push_back(OpenPull { reply_id, messages: u64::from(batch), bytes, is_unserved: true });
        Ok(())
    }

    /// Handles a message on the inbox; `None` unless it is a delivery.
    fn handle(&mut self, message: &Message) -> Result<Option<(ScannedMessage, Delivery)>, ReadError> {
        match Pulled::read(message, self.inbox.as_bytes(), &self.stream, &self.consumer) {
            Pulled::Delivered(delivery) => {
                let scanned = ScannedMessage::delivered(message, &delivery);
                let ack = message.shared_reply();
                let is_first = delivery.count == 1;
                let delivery = Delivery { number: delivery.consumer_seq, is_first, pending: delivery.pending, ack };
                self.record_delivery(message.wire_len());
                Ok(Some((scanned, delivery)))
            }
            Pulled::Unreadable => Err(ReadError::InvalidAckSubject(
                String::from_utf8_lossy(message.reply().unwrap_or_default()).into_owned(),
            )),
            Pulled::Status(Pull::Heartbeat) | Pulled::Stray => Ok(None),
            Pulled::Status(status) => {
                self.end_request(parse_reply_id(message.subject()).unwrap_or_default(), status).map(|()| None)
            }
        }
    }

    /// Counts a delivery against the oldest request.
    fn record_delivery(&mut self, len: usize) {
        self.is_oversized = false;
        self.received = self.received.saturating_add(len);
        if let Some(more) = self.pooled.pool.pull_size.grow(self.bytes, self.received) {
            self.bytes = more;
            self.received = 0;
        }
        if let Some(pull) = self.in_flight.front_mut() {
            pull.is_unserved = false;
            pull.messages -= 1;
            pull.bytes = pull.bytes.saturating_sub(len);
            if pull.messages == 0 {
                self.in_flight.pop_front();
            }
        }
    }

    /// Ends a request, and all earlier ones, whose final status may have been lost.
    fn end_request(&mut self, reply_id: u64, status: Pull<'_>) -> Result<(), ReadError> {
        let is_unserved = self.in_flight.iter().any(|pull| pull.reply_id == reply_id && pull.is_unserved);
        self.in_flight.retain(|pull| pull.reply_id > reply_id);
        match status {
            Pull::Heartbeat | Pull::Ended => Ok(()),
            Pull::MaxBytesExceeded => {
                self.is_oversized |= is_unserved;
                Ok(())
            }
            Pull::NoConsumer => Err(ReadError::Ended { code: 503, text: "no responders for the consumer".to_owned() }),
            Pull::Failed { code, text } if self.shrink(text) => {
                tracing::debug!(
                    status = code,
                    text = %String::from_utf8_lossy(text),
                    "pull request exceeds a consumer limit; retrying with a smaller one"
                );
                Ok(())
            }
            Pull::Failed { code, text } => {
                Err(ReadError::Ended { code, text: String::from_utf8_lossy(text).into_owned() })
            }
        }
    }

    /// Reduces the limit that an error status names. `false` if it names none, or that cannot be reduced further.
    fn shrink(&mut self, text: &[u8]) -> bool {
        let mentions = |what: &[u8]| memchr::memmem::find(text, what).is_some();
        let reported = limits::parse_limit(text);
        if mentions(b"MaxRequestBatch") {
            let batch = reported.and_then(|limit| limit.try_into().ok()).unwrap_or(self.batch / 2);
            let smaller = (1..self.batch).contains(&batch);
            self.batch = if smaller { batch } else { self.batch };
            smaller
        } else if mentions(b"MaxRequestMaxBytes") {
            let bytes = reported.and_then(|limit| limit.try_into().ok()).unwrap_or(self.bytes / 2);
            let smaller = (1..self.bytes).contains(&bytes);
            self.bytes = if smaller { bytes } else { self.bytes };
            smaller
        } else if mentions(b"MaxRequestExpires") {
            self.expires /= 2;
            self.expires >= MIN_EXPIRES
        } else {
            false
        }
    }
}
