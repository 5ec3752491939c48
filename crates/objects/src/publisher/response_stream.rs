//! The stream of a content response, which is polled for the peer's cancellation while no write is in progress.
//!
//! `SendStream::stopped` would do without polling. But noq keeps its waiter until the connection closes if we then reset the
//! stream, so each refused or failed request would leak memory.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rhio_blobs::serve;
use rhio_net::stream::{SendStream, VarInt};
use tokio::sync::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ResponseStream<'a> {
    id: u64,
    stream: Mutex<&'a mut SendStream>,
}

impl<'a> ResponseStream<'a> {
    pub fn new(stream: &'a mut SendStream) -> Self {
        Self { id: stream.id().index(), stream: Mutex::new(stream) }
    }

    /// Completes once the peer has stopped the stream or the connection is lost. A write in progress fails by itself.
    pub async fn cancelled(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Ok(mut stream) = self.stream.try_lock()
                && let Some(Err(_)) = stream.write(&[]).now_or_never()
            {
                return;
            }
        }
    }
}

impl serve::SendStream for &ResponseStream<'_> {
    async fn send_bytes(&mut self, bytes: Bytes) -> io::Result<()> {
        Ok(self.stream.lock().await.write_chunk(bytes).await?)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        Ok(self.stream.lock().await.write_all(bytes).await?)
    }

    async fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn reset(&mut self, code: VarInt) -> io::Result<()> {
        let mut stream = self.stream.try_lock().map_err(io::Error::other)?;
        Ok(SendStream::reset(*stream, code)?)
    }

    async fn stopped(&mut self) -> io::Result<Option<VarInt>> {
        let stopped = SendStream::stopped(*self.stream.lock().await);
        Ok(stopped.await?)
    }

    fn id(&self) -> u64 {
        self.id
    }
}
