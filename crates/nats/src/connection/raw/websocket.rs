//! A WebSocket as a byte stream. NATS messages and WebSocket frames need not end together.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_websockets::{ClientBuilder, Error, Limits, Message, WebSocketStream};

/// Largest frame that is sent: each is copied to be masked.
const MAX_SENT: usize = 64 * 1024;
/// Largest frame that is accepted. A server may put all that is pending for a client into one, which is 64 MiB by default.
const MAX_RECEIVED: usize = 128 * 1024 * 1024;

pub(super) struct WebSocket<S> {
    frames: WebSocketStream<S>,
    unread: Bytes,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Makes the HTTP upgrade request for this `ws://` or `wss://` address.
    pub(super) async fn upgrade(socket: S, url: &str) -> io::Result<Self> {
        let builder = ClientBuilder::new().uri(url).map_err(io::Error::other)?;
        let builder = builder.limits(Limits::default().max_payload_len(Some(MAX_RECEIVED)));
        let (frames, _) = builder.connect_on(socket).await.map_err(as_io)?;
        Ok(Self { frames, unread: Bytes::new() })
    }
}

/// Keeps a socket error as it is, so that a TLS error can be recognized.
fn as_io(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        other => io::Error::other(format!("WebSocket: {other}")),
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.frames.poll_next_unpin(cx)).transpose().map_err(as_io)? {
                Some(frame) if frame.is_binary() || frame.is_text() => self.unread = frame.into_payload().into(),
                // The library handles control frames, and ends the stream after a close frame.
                Some(_) => {}
                None => return Poll::Ready(Ok(())),
            }
        }
        let len = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.frames.poll_ready_unpin(cx)).map_err(as_io)?;
        let part = bytes.get(..MAX_SENT).unwrap_or(bytes);
        self.frames.start_send_unpin(Message::binary(part.to_vec())).map_err(as_io)?;
        Poll::Ready(Ok(part.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_flush_unpin(cx).map_err(as_io)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.frames.poll_close_unpin(cx).map_err(as_io)
    }
}
