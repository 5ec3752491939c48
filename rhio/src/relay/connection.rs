//! Serves one authenticated client connection, and limits the rate at which the client sends.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::BytesMut;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use rhio_core::wire::relay::{RelayFrame, ping, read};
use tokio::time::timeout;
use tokio_websockets::Message;

use super::admission::Key;
use super::clients::{SendQueue, SendQueueReceiver, WeakSendQueue};
use super::handshake::{Binding, Socket};
use super::state::RelayState;

/// Idle time before the relay pings a client. Clients ping after 15 s without traffic, and one side is enough.
const PING_INTERVAL: Duration = Duration::from_secs(17);
/// Unanswered pings after which the connection is closed.
const MAX_UNANSWERED_PINGS: u32 = 2;
/// The kernel buffers megabytes, so a write that takes this long means that the connection has stalled.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum recipients that are tracked for a disconnect notice.
const MAX_RECIPIENTS: usize = 4096;
/// The burst size, as a duration at the configured rate.
const BURST: Duration = Duration::from_millis(100);

/// Forwards packets from and to `node` until the connection ends.
pub(super) async fn serve(socket: Socket, node: Key, binding: Binding, state: &RelayState) -> Result<()> {
    let (queue, receiver) = SendQueue::new();
    let weak_queue = queue.downgrade();
    let Some(slot_id) = state.register(node, queue, binding != Binding::Unbound) else {
        bail!("the node is no longer allowed");
    };
    let (sink, stream) = socket.split();
    let mut sent_to = HashSet::new();
    let ended = tokio::select! {
        ended = read_loop(stream, &node, state, &weak_queue, &mut sent_to) => ended,
        ended = write_loop(sink, receiver) => ended,
    };
    state.clients.unregister(&node, slot_id, &sent_to);
    ended
}

async fn read_loop(
    mut stream: SplitStream<Socket>,
    node: &Key,
    state: &RelayState,
    weak_queue: &WeakSendQueue,
    sent_to: &mut HashSet<Key>,
) -> Result<()> {
    let mut limiter = RateLimiter::default();
    let mut unanswered_pings = 0;
    loop {
        let Ok(message) = timeout(PING_INTERVAL, stream.next()).await else {
            // The client has lost its slot, so the write loop ends the connection.
            let Some(queue) = weak_queue.upgrade() else { continue };
            if unanswered_pings == MAX_UNANSWERED_PINGS {
                bail!("keep-alive timeout");
            }
            unanswered_pings += 1;
            queue.try_send(ping());
            continue;
        };
        unanswered_pings = 0;
        let Some(message) = message.transpose()? else { return Ok(()) };
        if !message.is_binary() {
            continue;
        }
        match read(BytesMut::from(message.into_payload()), node)? {
            RelayFrame::Packet { to, message } if !state.may_send(node, &to) => {
                state.clients.metrics.dropped_absent.inc_by(message.len() as u64);
            }
            RelayFrame::Packet { message, .. }
                if !limiter.try_acquire(message.len(), state.max_rate(), Instant::now()) =>
            {
                state.clients.metrics.dropped_rate.inc_by(message.len() as u64);
            }
            RelayFrame::Packet { to, message } => {
                if state.clients.forward(&to, message) && sent_to.len() < MAX_RECIPIENTS {
                    sent_to.insert(to);
                }
            }
            RelayFrame::Ping(pong) => drop(weak_queue.upgrade().map(|queue| queue.try_send(pong))),
            RelayFrame::Pong => {}
        }
    }
}

/// Writes queued messages, and closes the WebSocket once the last [`SendQueue`] is dropped.
async fn write_loop(mut sink: SplitSink<Socket, Message>, mut receiver: SendQueueReceiver) -> Result<()> {
    let timed_out = "write timeout";
    while let Some(message) = receiver.next().await {
        timeout(WRITE_TIMEOUT, sink.feed(Message::binary(message))).await.context(timed_out)??;
        // Flush once per burst.
        if receiver.is_empty() {
            timeout(WRITE_TIMEOUT, sink.flush()).await.context(timed_out)??;
        }
    }
    timeout(WRITE_TIMEOUT, sink.close()).await.context(timed_out)??;
    Ok(())
}

/// A limit in bytes per second. The caller drops excess packets: queueing them would delay acknowledgements and inflate
/// the nodes' RTT estimates.
#[derive(Debug, Default)]
struct RateLimiter {
    /// When the bytes allowed so far will have drained at the configured rate.
    free_at: Option<Instant>,
}

impl RateLimiter {
    /// Whether `bytes` may pass now; if so, they count against the limit. A `rate` of `None` is unlimited.
    fn try_acquire(&mut self, bytes: usize, rate: Option<u64>, now: Instant) -> bool {
        let Some(rate) = rate else { return true };
        let begins = self.free_at.map_or(now, |free| free.max(now));
        if begins - now > BURST {
            return false;
        }
        self.free_at = Some(begins + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_capped_at_the_rate() {
        let mut limiter = RateLimiter::default();
        let start = Instant::now();
        // Offers 1 MB/s: one packet of 1,000 bytes per millisecond.
        let passed = |limiter: &mut RateLimiter, rate| {
            (0..10_000).filter(|n| limiter.try_acquire(1000, rate, start + Duration::from_millis(*n))).count()
        };
        assert_eq!(passed(&mut limiter, None), 10_000);
        let half = passed(&mut limiter, Some(500_000));
        assert!((5000..5100).contains(&half), "{half} of 10,000");
        assert_eq!(passed(&mut RateLimiter::default(), Some(2_000_000)), 10_000);
    }
}
