//! A connection to one server, which is never made again.
//!
//! One task reads, another writes. The reader's answers `PING`, asks whether the server is still there when it is
//! silent, and hands on whatever its owner should know, in order. It reads ahead by a bounded number of bytes; then it
//! stops reading until the owner has taken some, and TCP stops the server. What is written gathers while the last write
//! is under way, and goes out in one piece.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::eviction::GROUP;
use super::protocol::encode::{EncodeError, Outbox, Publish};
use super::protocol::info::ServerInfo;
use super::protocol::parse::{Message, ParseError, Parser};
use super::servers::Servers;
use crate::fault::{is_crowded, is_long_line, is_refusal};

pub mod connect;
pub mod exchange;
mod read;
mod websocket;
mod write;

pub use super::protocol::denied::{Denied, Operation};

pub(crate) use crate::connection::eviction;
pub use crate::connection::protocol::encode; // alias
pub use crate::connection::protocol::headers; // alias
pub use crate::connection::protocol::info; // alias
pub use crate::connection::protocol::parse; // alias
pub use crate::connection::raw as connection; // alias
pub use crate::connection::servers; // alias
pub use crate::jetstream::wire as js; // alias // alias

/// So long the server may be silent before it is asked whether it is still there, and so long it may take to answer.
pub const SILENCE: Duration = Duration::from_secs(4);
/// How long the server may take to take anything of what is written.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(8);
/// How long [`WriteHalf::round_trip`] may take.
pub const ROUND_TRIP: Duration = Duration::from_secs(8);
/// Bytes that wait to be written before [`WriteHalf::publish`] waits.
const MAX_WAITING: usize = 1024 * 1024;
/// Answers to `PING` that may wait to be written.
const MAX_PONGS: usize = 10_000;
/// Bytes that are read ahead; a message that is larger may be, alone.
const MAX_AHEAD: usize = 8 * 1024 * 1024;
/// Portions of messages that are read ahead.
const MAX_PORTIONS: usize = 1024;
/// The subscriptions of an evictable connection. The read task discards their messages, however busy the owner is.
const PRESENCE_SID: u64 = 1 << 40;
const FLOOD_SID: u64 = PRESENCE_SID + 1;

/// Why a connection has ended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Lost {
    /// The server said why.
    #[error("the server closed the connection with an error: {0}")]
    Server(String),
    /// The server said nothing.
    #[error("the server closed the connection")]
    Closed,
    /// The operating system, or TLS.
    #[error("I/O error: {0}")]
    Io(String),
    /// No answer to a `PING`.
    #[error("read timed out: no data from the server for {} s", (SILENCE * 2).as_secs())]
    Silent,
    /// It takes nothing.
    #[error("write timed out: the server accepted no data for {} s", WRITE_DEADLINE.as_secs())]
    Stuck,
    /// It does not keep to the protocol.
    #[error("NATS protocol error: {0}")]
    Protocol(#[from] ParseError),
    /// Its `INFO` is of no use, or it asks whether we are there without end.
    #[error("NATS protocol error: {0}")]
    Nonsense(&'static str),
    /// Its owner gave it up.
    #[error("the connection was closed locally")]
    GivenUp,
}

impl Lost {
    /// Whether the server did not take a line as long as that of a message with its subject.
    pub fn is_long_line(&self) -> bool {
        matches!(self, Self::Server(words) if is_long_line(words))
    }

    /// Whether there are as many connections or subscriptions as there may be.
    pub fn is_crowded(&self) -> bool {
        matches!(self, Self::Server(words) if is_crowded(words))
    }

    /// Whether the server does not take us any more: a login that has expired, say.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Server(words) if is_refusal(words))
    }
}

/// Why nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    /// The connection is gone.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// It can't be said.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The server would end the connection.
    #[error("message of {len} bytes exceeds the NATS server's max_payload ({max} bytes)")]
    TooLarge {
        /// With its headers.
        len: usize,
        /// The server's limit.
        max: u64,
    },
}

/// What an owner gets to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A message of one of the subscriptions.
    Message(Message),
    /// The server forbids something that was tried. The connection goes on.
    Denied(Denied),
    /// Something about the server has changed; it may be about to shut down.
    Info(Arc<ServerInfo>),
}

/// Messages that were read at once, and the room that they take.
#[derive(Debug)]
struct Portion {
    items: Vec<Incoming>,
    _room: OwnedSemaphorePermit,
}

/// The half that yields what comes. The connection lives as long as this does.
#[derive(Debug)]
pub struct ReadHalf {
    portions: mpsc::Receiver<Portion>,
    items: std::vec::IntoIter<Incoming>,
    room: Option<OwnedSemaphorePermit>,
    shared: Arc<Shared>,
    was_denied: bool,
}

/// The half that sends; one of any number.
#[derive(Clone, Debug)]
pub struct WriteHalf {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    waiting: Mutex<Waiting>,
    /// Something waits to be written.
    work: Notify,
    /// Something was written.
    written: Notify,
    /// Writing has failed; what the server said about it may still be read.
    broken: CancellationToken,
    why_broken: OnceLock<Lost>,
    lost: CancellationToken,
    why_lost: OnceLock<Lost>,
    info: watch::Sender<Arc<ServerInfo>>,
    /// Answers to our `PING`s so far.
    pongs: watch::Sender<u64>,
    /// Who learns what the server says of others, and against us.
    servers: Arc<Servers>,
    /// An evictable connection's slot for the large flood.
    flood_slot: Mutex<Option<OwnedSemaphorePermit>>,
}

#[derive(Debug, Default)]
struct Waiting {
    outbox: Outbox,
    /// `PING`s so far.
    pings: u64,
    /// `PONG`s among what waits.
    pongs: usize,
}

/// Begins to read and to write. `buffer` and `parser` are where the handshake left them.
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
        waiting: Mutex::default(),
        work: Notify::new(),
        written: Notify::new(),
        broken: CancellationToken::new(),
        why_broken: OnceLock::new(),
        lost: CancellationToken::new(),
        why_lost: OnceLock::new(),
        info: watch::Sender::new(Arc::new(info)),
        pongs: watch::Sender::new(0),
        servers,
        flood_slot: Mutex::default(),
    });
    let (from, to) = tokio::io::split(socket);
    let (sender, portions) = mpsc::channel(MAX_PORTIONS);
    let budget = Arc::new(Semaphore::new(MAX_AHEAD));
    tokio::spawn(read::run(from, buffer, parser, read::Outlet::new(sender, budget), Arc::clone(&shared)));
    tokio::spawn(write::run(to, Arc::clone(&shared)));
    let reader = ReadHalf {
        portions,
        items: Vec::new().into_iter(),
        room: None,
        was_denied: false,
        shared: Arc::clone(&shared),
    };
    (WriteHalf { shared }, reader)
}

impl ReadHalf {
    /// The next thing to know. Cancel-safe.
    ///
    /// # Errors
    /// When the connection is gone, after everything that came before.
    pub async fn next(&mut self) -> Result<Incoming, Lost> {
        loop {
            if let Some(item) = self.items.next() {
                return Ok(item);
            }
            self.room = None;
            let Some(portion) = self.portions.recv().await else { return Err(self.shared.why()) };
            self.take(portion);
        }
    }

    /// The next thing to know, if it is there already.
    pub fn next_ready(&mut self) -> Option<Incoming> {
        loop {
            if let Some(item) = self.items.next() {
                return Some(item);
            }
            self.room = None;
            let portion = self.portions.try_recv().ok()?;
            self.take(portion);
        }
    }

    /// Whether the server has forbidden anything of what has come so far. What it forbids to hear is not heard again when that is
    /// allowed later.
    pub fn was_denied(&self) -> bool {
        self.was_denied
    }

    fn take(&mut self, portion: Portion) {
        let Portion { items, _room } = portion;
        self.was_denied |= items.iter().any(|item| matches!(item, Incoming::Denied(_)));
        (self.items, self.room) = (items.into_iter(), Some(_room));
    }
}

impl Drop for ReadHalf {
    fn drop(&mut self) {
        self.shared.lose(Lost::GivenUp);
    }
}

impl WriteHalf {
    /// Sends a message: when this returns it is in order behind what was sent before, and goes out as soon as the
    /// server takes it. Waits while too much waits already. Cancel-safe: it is sent, or not at all.
    ///
    /// # Errors
    /// When it can't be sent, or the connection is gone. Nothing was sent then.
    pub async fn publish(&self, message: &Publish<'_>) -> Result<(), WriteError> {
        let (len, max) = (message.len(), self.shared.info.borrow().max_payload);
        if max > 0 && len as u64 > max {
            return Err(WriteError::TooLarge { len, max });
        }
        self.say(|outbox| outbox.publish(message)).await
    }

    /// Asks for messages under a subject, which come with this number.
    ///
    /// # Errors
    /// When it is no subject, or the connection is gone.
    pub async fn subscribe(&self, subject: &[u8], sid: u64) -> Result<(), WriteError> {
        self.say(|outbox| outbox.subscribe(subject, sid)).await
    }

    /// The same as a member of a queue group.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe).
    pub async fn join(&self, subject: &[u8], group: &[u8], sid: u64) -> Result<(), WriteError> {
        self.say(|outbox| outbox.join(subject, group, sid)).await
    }

    /// Lets other replicas [evict](crate::fence::evict) this connection. Does nothing without high availability.
    pub(crate) async fn allow_eviction(&self) -> Result<(), WriteError> {
        let Some(replica) = self.shared.servers.replica.get() else { return Ok(()) };
        let (flood, slot) = replica.flood_filter();
        self.shared.set_flood_slot(slot);
        self.join(replica.presence().as_bytes(), GROUP, PRESENCE_SID).await?;
        self.subscribe(flood.as_bytes(), FLOOD_SID).await
    }

    /// Undoes [`allow_eviction`](Self::allow_eviction).
    pub(crate) fn end_eviction(&self) {
        if self.shared.servers.replica.get().is_some() {
            self.forget(PRESENCE_SID);
            self.forget(FLOOD_SID);
            self.shared.set_flood_slot(None);
        }
    }

    /// Asks for no more messages with this number, at once or after so many in all.
    ///
    /// # Errors
    /// When the connection is gone.
    pub async fn unsubscribe(&self, sid: u64, after: Option<u64>) -> Result<(), WriteError> {
        self.say(|outbox| {
            outbox.unsubscribe(sid, after);
            Ok(())
        })
        .await
    }

    /// Sends a message if that can be done at once, and never says whether it did.
    pub fn mention(&self, message: &Publish<'_>) {
        let mut waiting = self.shared.waiting.lock();
        if waiting.outbox.len() < MAX_WAITING {
            let _ = self.shared.add(&mut waiting.outbox, |outbox| outbox.publish(message));
        }
    }

    /// Asks for no more messages with this number, without waiting for room.
    pub fn forget(&self, sid: u64) {
        let mut waiting = self.shared.waiting.lock();
        let Ok(()) = self.shared.add(&mut waiting.outbox, |outbox| {
            outbox.unsubscribe(sid, None);
            Ok::<_, std::convert::Infallible>(())
        });
    }

    /// Waits until the server has read all that was sent before. Its answer comes behind what it sent until then, so
    /// somebody must take that from the reader meanwhile.
    ///
    /// # Errors
    /// When the connection is gone, or the server does not answer in time.
    pub async fn round_trip(&self) -> Result<(), Lost> {
        let mut pongs = self.shared.pongs.subscribe();
        let number = self.shared.ping();
        let answer = tokio::time::timeout(ROUND_TRIP, pongs.wait_for(|pongs| *pongs >= number));
        tokio::select! {
            answer = answer => answer.map(|_| ()).map_err(|_| Lost::Silent),
            () = self.shared.lost.cancelled() => Err(self.shared.why()),
        }
    }

    /// Whether the server takes a line with so many bytes behind its verb. If not, it has ended the connection.
    ///
    /// # Errors
    /// As [`round_trip`](Self::round_trip).
    pub async fn takes_line(&self, len: usize) -> Result<bool, WriteError> {
        self.say(|outbox| {
            outbox.idle_line(len);
            Ok(())
        })
        .await?;
        match self.round_trip().await {
            Ok(()) => Ok(true),
            Err(lost) if lost.is_long_line() => Ok(false),
            Err(lost) => Err(lost.into()),
        }
    }

    /// What the server says about itself now.
    pub fn info(&self) -> Arc<ServerInfo> {
        Arc::clone(&self.shared.info.borrow())
    }

    /// Cancelled when the connection is gone.
    pub fn lost(&self) -> &CancellationToken {
        &self.shared.lost
    }

    /// Why the connection is gone, if it is.
    pub fn why(&self) -> Option<Lost> {
        self.shared.lost.is_cancelled().then(|| self.shared.why())
    }

    async fn say(&self, say: impl FnOnce(&mut Outbox) -> Result<(), EncodeError>) -> Result<(), WriteError> {
        let shared = &*self.shared;
        loop {
            if shared.lost.is_cancelled() {
                return Err(shared.why().into());
            }
            {
                let mut waiting = shared.waiting.lock();
                if waiting.outbox.len() < MAX_WAITING {
                    return Ok(shared.add(&mut waiting.outbox, say)?);
                }
            }
            let mut written = std::pin::pin!(shared.written.notified());
            written.as_mut().enable();
            // It may have been written in between.
            if shared.waiting.lock().outbox.len() < MAX_WAITING {
                continue;
            }
            tokio::select! {
                () = written => {}
                () = shared.lost.cancelled() => {}
            }
        }
    }
}

impl Shared {
    fn add<E>(&self, outbox: &mut Outbox, say: impl FnOnce(&mut Outbox) -> Result<(), E>) -> Result<(), E> {
        let was_empty = outbox.is_empty();
        say(outbox)?;
        if was_empty {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Asks whether the server is there; returns how many `PONG`s there will have been with its answer.
    fn ping(&self) -> u64 {
        let mut waiting = self.waiting.lock();
        waiting.pings += 1;
        let number = waiting.pings;
        let Ok(()) = self.add(&mut waiting.outbox, |outbox| {
            outbox.ping();
            Ok::<_, std::convert::Infallible>(())
        });
        number
    }

    /// Answers that we are here.
    fn pong(&self) -> Result<(), Lost> {
        let mut waiting = self.waiting.lock();
        waiting.pongs += 1;
        if waiting.pongs > MAX_PONGS {
            return Err(Lost::Nonsense("the server sent too many PINGs without reading the PONGs"));
        }
        self.add(&mut waiting.outbox, |outbox| {
            outbox.pong();
            Ok(())
        })
    }

    /// Takes what waits, for an empty outbox.
    fn take(&self, mine: &mut Outbox) {
        let mut waiting = self.waiting.lock();
        std::mem::swap(mine, &mut waiting.outbox);
        waiting.pongs = 0;
    }

    fn lose(&self, why: Lost) {
        let _ = self.why_lost.set(why);
        self.lost.cancel();
        self.set_flood_slot(None);
    }

    fn set_flood_slot(&self, slot: Option<OwnedSemaphorePermit>) {
        *self.flood_slot.lock() = slot;
    }

    fn break_off(&self, why: Lost) {
        let _ = self.why_broken.set(why);
        self.broken.cancel();
    }

    fn why(&self) -> Lost {
        self.why_lost.get().cloned().unwrap_or(Lost::Closed)
    }
}
