//! One end of a link: a flow-controlled byte stream over two NATS subjects, which carries one HTTP exchange.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt};
use rhio_nats::client::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::flow::{Flow, Frame, Kind, LinkError, TICK};
use super::wire::{Cipher, FRAME_OVERHEAD, Message};

/// Longest data in a frame. With the window, it bounds what a link buffers to 512 KiB.
const MAX_DATA_LEN: usize = 32 * 1024;
/// How long NATS may take to accept one message.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes the messages of one request in one direction.
pub struct Outbound {
    pub client: Client,
    pub cipher: Arc<Cipher>,
    /// Where the other end listens.
    pub subject: String,
    pub id: u128,
}

impl Outbound {
    /// Publishes and flushes, so that other traffic does not queue behind a long body.
    pub async fn send(&self, message: Message, data: &[u8]) -> Result<(), LinkError> {
        let send = async {
            let payload = self.cipher.seal(&self.subject, &(self.id, message), data)?;
            self.client.publish(&self.subject, payload).await.ok()?;
            self.client.flush().await.ok()
        };
        timeout(SEND_TIMEOUT, send).await.ok().flatten().ok_or(LinkError::Publish)
    }
}

/// The two ends of a link's local pipe: one for HTTP, one for [`Link::run`].
pub fn pipe() -> (DuplexStream, DuplexStream) {
    tokio::io::duplex(2 * MAX_DATA_LEN)
}

pub struct Link {
    outbound: Outbound,
    flow: Flow,
    /// Whether the other end knows that the link has ended.
    is_closed: bool,
}

impl Link {
    pub fn new(outbound: Outbound) -> Self {
        Self { outbound, flow: Flow::default(), is_closed: false }
    }

    /// Copies between the pipe and the other end until either closes. `is_expected` says whether the other end should still be
    /// there.
    pub async fn run(
        &mut self,
        pipe: &mut DuplexStream,
        mut incoming: impl Stream<Item = (Frame, Bytes)> + Unpin,
        is_expected: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), LinkError> {
        let (mut reader, mut writer) = tokio::io::split(pipe);
        let mut buffer =
            vec![0; self.outbound.client.max_payload().saturating_sub(FRAME_OVERHEAD).clamp(1, MAX_DATA_LEN)];
        let mut received = VecDeque::<Bytes>::new();
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The local side may respond and stop reading before the request's body ends.
        let mut is_reading = true;
        while !self.is_closed || (is_reading && !received.is_empty()) {
            let next = received.front().cloned().unwrap_or_default();
            tokio::select! {
                frame = incoming.next(), if !self.is_closed => {
                    let (frame, data) = frame.ok_or(LinkError::Silent)?;
                    self.is_closed = matches!(frame.kind, Kind::Close | Kind::Reset);
                    if self.flow.receive(frame)? == Some(Kind::Data) {
                        received.push_back(data);
                    }
                }
                written = writer.write(&next), if is_reading && !received.is_empty() => match written {
                    Ok(len) if len < next.len() => received.iter_mut().take(1).for_each(|data| data.advance(len)),
                    Ok(_) => {
                        received.pop_front();
                        if self.flow.consume() && !self.is_closed {
                            self.send(Kind::Ack, &[]).await?;
                        }
                    }
                    Err(_) => is_reading = false,
                },
                read = reader.read(&mut buffer), if !self.is_closed && self.flow.can_send() => {
                    match read.ok().and_then(|len| buffer.get(..len)) {
                        None | Some([]) => return self.end(Kind::Close).await,
                        Some(data) => self.send(Kind::Data, data).await?,
                    }
                }
                _ = ticks.tick(), if !self.is_closed => {
                    self.flow.tick(is_expected())?;
                    self.send(Kind::Ack, &[]).await?;
                }
            }
        }
        Ok(())
    }

    /// Aborts the link unless it has ended. If this is lost, the other end times out.
    pub async fn reset(mut self) {
        if !self.is_closed {
            let _ = self.end(Kind::Reset).await;
        }
    }

    async fn end(&mut self, kind: Kind) -> Result<(), LinkError> {
        self.is_closed = true;
        self.send(kind, &[]).await
    }

    async fn send(&mut self, kind: Kind, data: &[u8]) -> Result<(), LinkError> {
        self.outbound.send(Message::Frame(self.flow.send(kind)), data).await
    }
}
