//! A raw connection is one socket of rhio's own NATS client, which accepts any bytes in subjects and headers and never
//! reconnects. Its owner learns why it closed, and decides what may have been lost.
//!
//! A read task responds to `PING`, pings an idle server, and forwards everything else in order. It reads ahead by a
//! bounded number of bytes, and then TCP applies backpressure. A write task sends all that was queued during its
//! previous write at once.
//!
//! With high availability, a connection can be made evictable: it subscribes to subjects that a standby process floods
//! with filler, so that the server closes it as a slow consumer if this process is frozen.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::eviction::GROUP;
use super::protocol::encode::{EncodeError, Publish, WriteBuffer};
use super::protocol::info::ServerInfo;
use super::protocol::parse::{Interest, Message, ParseError, Parser};
use super::servers::Servers;
use crate::fault::{is_auth_error, is_connection_limit, is_control_line_error};

pub mod connect;
pub mod exchange;
mod read;
mod websocket;
mod write;

pub use super::protocol::denied::{Denied, Operation};

/// The idle time before a `PING`, and the timeout for any data after it.
pub const KEEPALIVE: Duration = Duration::from_secs(4);
/// The timeout for any progress of a write.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(8);
pub const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(8);
/// The queued bytes at which [`WriteHalf::publish`] waits.
const MAX_QUEUED: usize = 1024 * 1024;
const MAX_PONGS: usize = 10_000;
/// The most bytes that are read ahead, except for a single larger message.
const MAX_READ_AHEAD: usize = 8 * 1024 * 1024;
/// The most batches that are read ahead.
const MAX_BATCHES: usize = 1024;
/// The subscriptions of an evictable connection. The read task discards their messages, however busy the owner is.
const PRESENCE_SID: u64 = 1 << 40;
const FLOOD_SID: u64 = PRESENCE_SID + 1;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Lost {
    #[error("the server closed the connection with an error: {0}")]
    Server(String),
    #[error("the server closed the connection")]
    Closed,
    /// A socket or TLS error.
    #[error("I/O error: {0}")]
    Io(String),
    /// The server did not respond to a `PING`.
    #[error("read timed out: no data from the server for {} s", (KEEPALIVE * 2).as_secs())]
    ReadTimeout,
    #[error("write timed out: the server accepted no data for {} s", WRITE_DEADLINE.as_secs())]
    WriteTimeout,
    #[error("NATS protocol error: {0}")]
    Protocol(#[from] ParseError),
    /// The server sent a malformed `INFO`, or a flood of `PING`s.
    #[error("NATS protocol error: {0}")]
    Misbehavior(&'static str),
    /// Its owner dropped it.
    #[error("the connection was closed locally")]
    ClosedLocally,
}

impl Lost {
    /// Whether a control line exceeded the server's `max_control_line`.
    pub fn is_long_line(&self) -> bool {
        matches!(self, Self::Server(text) if is_control_line_error(text))
    }

    /// Whether a limit of connections or subscriptions is reached.
    pub fn is_crowded(&self) -> bool {
        matches!(self, Self::Server(text) if is_connection_limit(text))
    }

    /// Whether the server has rejected the credentials, for example because they expired.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Server(text) if is_auth_error(text))
    }
}

/// Why nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    #[error(transparent)]
    Lost(#[from] Lost),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// With its headers, the message exceeds `max_payload`, for which the server would close the connection.
    #[error("message of {len} bytes exceeds the NATS server's max_payload ({max} bytes)")]
    TooLarge { len: usize, max: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    Message(Message),
    /// A permissions violation. The connection stays open.
    Denied(Denied),
    /// An `INFO` update, for example for lame duck mode.
    Info(Arc<ServerInfo>),
    /// Only on a leaf node connection.
    Interest(Interest),
}

/// Events that were read together, and their share of the read-ahead budget.
#[derive(Debug)]
struct Batch {
    items: Vec<Incoming>,
    permit: OwnedSemaphorePermit,
}

/// The receiving half. Dropping it closes the connection.
#[derive(Debug)]
pub struct ReadHalf {
    batches: mpsc::Receiver<Batch>,
    items: std::vec::IntoIter<Incoming>,
    permit: Option<OwnedSemaphorePermit>,
    shared: Arc<Shared>,
    /// An event so far was a denial. The server does not restore a denied subscription when its permission returns.
    was_denied: bool,
}

/// The sending half. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WriteHalf {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the write task.
    work: Notify,
    /// The write task has emptied the queue.
    written: Notify,
    /// A write has failed. The server's error may still be readable.
    broken: CancellationToken,
    write_error: OnceLock<Lost>,
    lost: CancellationToken,
    lost_reason: OnceLock<Lost>,
    info: watch::Sender<Arc<ServerInfo>>,
    /// The `PONG`s received so far.
    pongs: watch::Sender<u64>,
    /// Records discovered servers, and logs errors.
    servers: Arc<Servers>,
    /// Held by the few evictable connections that also get the large flood, which can fill a proxy's buffers.
    flood_slot: Mutex<Option<OwnedSemaphorePermit>>,
    /// Otherwise the denial of a consumer's deletion is only logged.
    forwards_every_denial: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    buffer: WriteBuffer,
    /// The `PING`s sent so far.
    pings: u64,
    /// The `PONG`s in the buffer.
    pongs: usize,
    /// Signalled once the buffer is written and the socket flushed.
    flushes: Vec<oneshot::Sender<()>>,
}

/// Checks the size of a message against a `max_payload`, which is 0 if there is no limit.
pub(super) fn check_size(len: usize, max: u64) -> Result<(), WriteError> {
    if max > 0 && len as u64 > max { Err(WriteError::TooLarge { len, max }) } else { Ok(()) }
}

/// Spawns the read and write tasks. `buffer` and `parser` are as the handshake left them.
fn start<S>(
    socket: S,
    buffer: BytesMut,
    parser: Parser,
    info: ServerInfo,
    servers: Arc<Servers>,
) -> (WriteHalf, ReadHalf)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let shared = Arc::new(Shared {
        queue: Mutex::default(),
        work: Notify::new(),
        written: Notify::new(),
        broken: CancellationToken::new(),
        write_error: OnceLock::new(),
        lost: CancellationToken::new(),
        lost_reason: OnceLock::new(),
        info: watch::Sender::new(Arc::new(info)),
        pongs: watch::Sender::new(0),
        servers,
        flood_slot: Mutex::default(),
        forwards_every_denial: AtomicBool::new(false),
    });
    let (read_half, write_half) = tokio::io::split(socket);
    let (sender, batches) = mpsc::channel(MAX_BATCHES);
    tokio::spawn(read::run(read_half, buffer, parser, sender, Arc::clone(&shared)));
    tokio::spawn(write::run(write_half, Arc::clone(&shared)));
    let items = Vec::new().into_iter();
    let reader = ReadHalf { batches, items, permit: None, was_denied: false, shared: Arc::clone(&shared) };
    (WriteHalf { shared }, reader)
}

impl ReadHalf {
    /// The next event. Fails once the connection is closed and all earlier events are consumed. Cancel-safe.
    pub async fn next(&mut self) -> Result<Incoming, Lost> {
        loop {
            if let Some(item) = self.items.next() {
                return Ok(item);
            }
            self.permit = None;
            let Some(batch) = self.batches.recv().await else { return Err(self.shared.reason()) };
            self.take(batch);
        }
    }

    pub fn next_ready(&mut self) -> Option<Incoming> {
        loop {
            if let Some(item) = self.items.next() {
                return Some(item);
            }
            self.permit = None;
            let batch = self.batches.try_recv().ok()?;
            self.take(batch);
        }
    }

    /// For a connection that is not pooled: it also gets the denials of consumers' deletions.
    pub(super) fn forward_every_denial(&self) {
        self.shared.forwards_every_denial.store(true, Ordering::Relaxed);
    }

    fn take(&mut self, batch: Batch) {
        self.was_denied |= batch.items.iter().any(|item| matches!(item, Incoming::Denied(_)));
        self.items = batch.items.into_iter();
        self.permit = Some(batch.permit);
    }
}

impl Drop for ReadHalf {
    fn drop(&mut self) {
        self.shared.close(Lost::ClosedLocally);
    }
}

impl WriteHalf {
    /// Queues a message after all earlier ones, and waits while the queue is full. Nothing is sent if it fails or is
    /// cancelled.
    pub async fn publish(&self, message: &Publish<'_>) -> Result<(), WriteError> {
        let max = self.shared.info.borrow().max_payload;
        self.publish_within(message, max).await
    }

    /// Like [`publish`](Self::publish), with another `max_payload` than the server's `INFO` has. 0 is no limit.
    pub(crate) async fn publish_within(&self, message: &Publish<'_>, max: u64) -> Result<(), WriteError> {
        check_size(message.size(), max)?;
        Ok(self.enqueue(|out| out.publish_as(self.shared.servers.dialect, message)).await??)
    }

    /// Subscribes on a leaf node connection.
    pub(crate) async fn add_interest(&self, subject: &[u8]) -> Result<(), WriteError> {
        Ok(self.enqueue(|out| out.add_interest(subject)).await??)
    }

    /// Unsubscribes there, without waiting. An invalid subject was never subscribed to.
    pub(crate) fn remove_interest(&self, subject: &[u8]) {
        let _ = self.shared.add(&mut self.shared.queue.lock().buffer, |out| out.remove_interest(subject));
    }

    pub async fn subscribe(&self, subject: &[u8], sid: u64) -> Result<(), WriteError> {
        self.subscribe_in(subject, None, sid).await
    }

    pub async fn subscribe_in(&self, subject: &[u8], group: Option<&[u8]>, sid: u64) -> Result<(), WriteError> {
        Ok(self.enqueue(|out| out.subscribe(subject, group, sid)).await??)
    }

    /// Lets standby processes [evict](super::eviction) this connection. `replica` is unset without high availability.
    pub(crate) async fn allow_eviction(&self) -> Result<(), WriteError> {
        let Some(replica) = self.shared.servers.replica.get() else { return Ok(()) };
        let (flood, slot) = replica.flood_filter();
        *self.shared.flood_slot.lock() = slot;
        self.subscribe_in(replica.subjects.presence.as_bytes(), Some(GROUP), PRESENCE_SID).await?;
        self.subscribe(flood.as_bytes(), FLOOD_SID).await
    }

    /// Undoes [`allow_eviction`](Self::allow_eviction).
    pub(crate) fn end_eviction(&self) {
        if self.shared.servers.replica.get().is_some() {
            self.unsubscribe_now(PRESENCE_SID);
            self.unsubscribe_now(FLOOD_SID);
            *self.shared.flood_slot.lock() = None;
        }
    }

    pub async fn unsubscribe(&self, sid: u64) -> Result<(), Lost> {
        self.enqueue(|out| out.unsubscribe(sid)).await
    }

    /// Queues a message on a best-effort basis, without waiting.
    pub fn try_publish(&self, message: &Publish<'_>) {
        let mut queue = self.shared.queue.lock();
        if queue.buffer.len() < MAX_QUEUED {
            let _ = self.shared.add(&mut queue.buffer, |out| out.publish(message));
        }
    }

    /// Unsubscribes without waiting, even if the queue is full.
    pub fn unsubscribe_now(&self, sid: u64) {
        self.shared.add(&mut self.shared.queue.lock().buffer, |out| out.unsubscribe(sid));
    }

    /// Waits until the server has read everything queued so far. Its `PONG` follows the messages that it has sent, so
    /// the [`ReadHalf`] must be drained meanwhile.
    pub async fn round_trip(&self) -> Result<(), Lost> {
        let mut pongs = self.shared.pongs.subscribe();
        let number = self.shared.ping();
        let pong = tokio::time::timeout(ROUND_TRIP_TIMEOUT, pongs.wait_for(|pongs| *pongs >= number));
        tokio::select! {
            pong = pong => pong.map(|_| ()).map_err(|_| Lost::ReadTimeout),
            () = self.shared.lost.cancelled() => Err(self.shared.reason()),
        }
    }

    /// Queues a `PING` without waiting for its `PONG`.
    pub(super) fn ping(&self) {
        self.shared.ping();
    }

    /// The `PONG`s received so far.
    pub(super) fn pongs(&self) -> u64 {
        *self.shared.pongs.borrow()
    }

    /// Signals `flushed` once everything queued so far is written to the socket. It is dropped with a closed connection.
    pub(super) fn signal_when_flushed(&self, flushed: oneshot::Sender<()>) {
        self.shared.queue.lock().flushes.push(flushed);
        self.shared.work.notify_one();
    }

    /// Whether the server accepts a control line with `len` bytes after its verb. If not, it has closed the connection.
    pub async fn accepts_control_line(&self, len: usize) -> Result<bool, WriteError> {
        self.enqueue(|out| out.noop_line(len)).await?;
        match self.round_trip().await {
            Ok(()) => Ok(true),
            Err(lost) if lost.is_long_line() => Ok(false),
            Err(lost) => Err(lost.into()),
        }
    }

    pub fn info(&self) -> Arc<ServerInfo> {
        Arc::clone(&self.shared.info.borrow())
    }

    /// Cancelled when the connection closes.
    pub fn lost(&self) -> &CancellationToken {
        &self.shared.lost
    }

    pub(crate) fn close(&self) {
        self.shared.close(Lost::ClosedLocally);
    }

    pub fn close_reason(&self) -> Option<Lost> {
        self.shared.lost.is_cancelled().then(|| self.shared.reason())
    }

    /// Encodes an operation into the queue, once that has capacity.
    async fn enqueue<T>(&self, encode: impl FnOnce(&mut WriteBuffer) -> T) -> Result<T, Lost> {
        let shared = &*self.shared;
        loop {
            if shared.lost.is_cancelled() {
                return Err(shared.reason());
            }
            {
                let mut queue = shared.queue.lock();
                if queue.buffer.len() < MAX_QUEUED {
                    return Ok(shared.add(&mut queue.buffer, encode));
                }
            }
            // Boxed, because each caller up the stack copies this future for every message.
            Box::pin(shared.wait_for_capacity()).await;
        }
    }
}

impl Shared {
    /// Waits until the queue may have capacity, or the connection is closed.
    async fn wait_for_capacity(&self) {
        let mut written = std::pin::pin!(self.written.notified());
        written.as_mut().enable();
        // The queue may have been emptied before the notification was enabled.
        if self.queue.lock().buffer.len() >= MAX_QUEUED {
            self.lost.run_until_cancelled(written).await;
        }
    }

    /// Encodes an operation, and wakes the write task if it is the first in the queue.
    fn add<T>(&self, buffer: &mut WriteBuffer, encode: impl FnOnce(&mut WriteBuffer) -> T) -> T {
        let was_empty = buffer.is_empty();
        let encoded = encode(buffer);
        if was_empty && !buffer.is_empty() {
            self.work.notify_one();
        }
        encoded
    }

    /// Queues a `PING`, and returns the number of its `PONG`.
    fn ping(&self) -> u64 {
        let mut queue = self.queue.lock();
        queue.pings += 1;
        self.add(&mut queue.buffer, WriteBuffer::ping);
        queue.pings
    }

    fn pong(&self) -> Result<(), Lost> {
        let mut queue = self.queue.lock();
        queue.pongs += 1;
        if queue.pongs > MAX_PONGS {
            return Err(Lost::Misbehavior("the server sent too many PINGs without reading the PONGs"));
        }
        self.add(&mut queue.buffer, WriteBuffer::pong);
        Ok(())
    }

    /// Moves the queue into `empty`, and returns those who wait for it to be flushed.
    fn take(&self, empty: &mut WriteBuffer) -> Vec<oneshot::Sender<()>> {
        let mut queue = self.queue.lock();
        std::mem::swap(empty, &mut queue.buffer);
        queue.pongs = 0;
        std::mem::take(&mut queue.flushes)
    }

    fn close(&self, reason: Lost) {
        let _ = self.lost_reason.set(reason);
        self.lost.cancel();
        *self.flood_slot.lock() = None;
    }

    fn reason(&self) -> Lost {
        self.lost_reason.get().cloned().unwrap_or(Lost::Closed)
    }
}
