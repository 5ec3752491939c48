//! The read task of one socket of rhio's own NATS client: parses its bytes, handles keepalives, and forwards events in
//! batches to the connection's owner. It pauses while the owner has `MAX_READ_AHEAD` bytes of them unconsumed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::{Batch, FLOOD_SID, Incoming, KEEPALIVE, Lost, MAX_READ_AHEAD, PRESENCE_SID, Shared};
use crate::connection::idle::MAX_IDLE_INTERVAL;
use crate::connection::protocol::denied::Denied;
use crate::connection::protocol::info::ServerInfo;
use crate::connection::protocol::parse::{Parser, ServerOp};

/// The read buffer grows by the connection's share of a budget, within these bounds in bytes.
const MIN_CHUNK: usize = 16 * 1024;
const MAX_CHUNK: usize = 64 * 1024;
/// The most that it grows by for the rest of a large message, in bytes.
const MAX_RESERVE: usize = 1024 * 1024;
/// The bytes at which a batch is forwarded.
const BATCH_BYTES: usize = 128 * 1024;
/// How long reading continues after a write has failed, to get the server's error. Also the timeout for the last batch.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The bytes that an event counts for besides its content.
const OVERHEAD: usize = 128;

/// Reads until the connection closes, and records why. `broken` signals a failed write, and `lost` a recorded close.
pub(super) async fn run<S: AsyncRead + Unpin>(
    mut socket: S,
    mut buffer: BytesMut,
    mut parser: Parser,
    sender: mpsc::Sender<Batch>,
    shared: Arc<Shared>,
) {
    let mut batcher = Batcher { sender, budget: Arc::new(Semaphore::new(MAX_READ_AHEAD)), items: Vec::new(), bytes: 0 };
    let reason = tokio::select! {
        Err(reason) = read(&mut socket, &mut buffer, &mut parser, &mut batcher, &shared) => reason,
        () = async {
            shared.broken.cancelled().await;
            sleep(DRAIN_TIMEOUT).await;
        } => Lost::Closed,
        () = shared.lost.cancelled() => return,
    };
    // A write error came first and is the cause, unless the server has sent one.
    let reason = match (reason, shared.write_error.get()) {
        (reason @ Lost::Server(_), _) | (reason, None) => reason,
        (_, Some(broken)) => broken.clone(),
    };
    // Forwards the remaining events, unless the owner is gone or too slow.
    let _ = timeout(DRAIN_TIMEOUT, batcher.flush()).await;
    shared.close(reason);
}

async fn read<S: AsyncRead + Unpin>(
    socket: &mut S,
    buffer: &mut BytesMut,
    parser: &mut Parser,
    batcher: &mut Batcher,
    shared: &Shared,
) -> Result<!, Lost> {
    let memory = shared.servers.read_buffers.join();
    loop {
        while let Some(op) = parser.next(buffer)? {
            handle(op, batcher, shared)?;
            if batcher.bytes >= BATCH_BYTES {
                batcher.flush().await.ok_or(Lost::ClosedLocally)?;
            }
        }
        batcher.flush().await.ok_or(Lost::ClosedLocally)?;
        let missing = parser.missing(buffer);
        reserve(buffer, memory.part(), missing);
        if fill(socket, buffer, shared).await? == 0 {
            return Err(Lost::Closed);
        }
    }
}

/// Grows a buffer that is nearly full by `share` bytes, or by those that its last message is `missing`.
fn reserve(buffer: &mut BytesMut, share: usize, missing: usize) {
    let chunk = share.clamp(MIN_CHUNK, MAX_CHUNK);
    if buffer.capacity() - buffer.len() < chunk / 4 {
        buffer.reserve(missing.clamp(chunk, MAX_RESERVE));
    }
}

/// Reads from the socket. It pings a silent server once, and fails if that brings no data. A client that polls many
/// streams has an `idle_interval` above zero, and then delays the ping further, unless it writes something meanwhile.
async fn fill<S: AsyncRead + Unpin>(socket: &mut S, buffer: &mut BytesMut, shared: &Shared) -> Result<usize, Lost> {
    let written = shared.written.notified();
    let keepalive = async {
        sleep(KEEPALIVE).await;
        let backoff = (2 * shared.servers.idle_interval()).min(MAX_IDLE_INTERVAL).saturating_sub(KEEPALIVE);
        if !backoff.is_zero() {
            let _ = timeout(backoff, written).await;
        }
        shared.ping();
        sleep(KEEPALIVE).await;
    };
    tokio::select! {
        biased;
        read = socket.read_buf(buffer) => read.map_err(|error| Lost::Io(error.to_string())),
        () = keepalive => Err(Lost::ReadTimeout),
    }
}

fn handle(op: ServerOp, batcher: &mut Batcher, shared: &Shared) -> Result<(), Lost> {
    match op {
        // Probes and filler from a standby process. If this one were frozen, they would make the server disconnect it.
        ServerOp::Message(message) if matches!(message.sid(), PRESENCE_SID | FLOOD_SID) => {}
        ServerOp::Message(message) => {
            let len = message.wire_len();
            batcher.push(Incoming::Message(message), len);
        }
        ServerOp::Interest(interest) => {
            let len = interest.subject.len();
            batcher.push(Incoming::Interest(interest), len);
        }
        ServerOp::Ping => shared.pong()?,
        ServerOp::Pong => shared.pongs.send_modify(|pongs| *pongs = pongs.saturating_add(1)),
        ServerOp::Ok => {}
        ServerOp::Info(json) => {
            let info = ServerInfo::read(&json).ok_or(Lost::Misbehavior("the server sent a malformed INFO"))?;
            shared.servers.discover(&info);
            let info = Arc::new(info);
            shared.info.send_replace(Arc::clone(&info));
            batcher.push(Incoming::Info(info), json.len());
        }
        ServerOp::Error(text) => match Denied::read(&text) {
            // It is only logged, because the pool may have given the connection to another caller by now.
            Some(denied) if denied.is_consumer_delete() && !shared.forwards_every_denial.load(Ordering::Relaxed) => {
                shared.servers.log_error(&denied.text);
            }
            Some(denied) => batcher.push(Incoming::Denied(denied), text.len()),
            None => {
                let message = String::from_utf8_lossy(&text).into_owned();
                shared.servers.log_error(&message);
                return Err(Lost::Server(message));
            }
        },
    }
    Ok(())
}

struct Batcher {
    sender: mpsc::Sender<Batch>,
    budget: Arc<Semaphore>,
    items: Vec<Incoming>,
    bytes: usize,
}

impl Batcher {
    fn push(&mut self, item: Incoming, len: usize) {
        self.items.push(item);
        self.bytes += len + OVERHEAD;
    }

    /// Forwards the collected events once the budget allows it; `None` if the receiver is gone.
    async fn flush(&mut self) -> Option<()> {
        if self.items.is_empty() {
            return Some(());
        }
        let len = u32::try_from(self.bytes.min(MAX_READ_AHEAD)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.budget).acquire_many_owned(len).await.ok()?;
        let slot = self.sender.reserve().await.ok()?;
        self.bytes = 0;
        slot.send(Batch { items: std::mem::take(&mut self.items), permit });
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_grows_by_its_share_or_the_rest_of_a_message() {
        let grown = |share, missing| {
            let mut buffer = BytesMut::new();
            reserve(&mut buffer, share, missing);
            buffer.capacity()
        };
        assert_eq!([1, 40_000, 4 << 20].map(|share| grown(share, 0)), [MIN_CHUNK, 40_000, MAX_CHUNK]);
        assert_eq!([100, 500_000, 64 << 20].map(|missing| grown(1, missing)), [MIN_CHUNK, 500_000, MAX_RESERVE]);
    }
}
