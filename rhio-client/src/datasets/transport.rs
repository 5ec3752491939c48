//! How requests reach a node's API.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::{Request, Response};

/// The future of [`Transport::send`].
pub type Sending<'a> = Pin<Box<dyn Future<Output = io::Result<Response<Body>>> + Send + 'a>>;

/// Carries HTTP requests to one node, and authenticates them.
pub trait Transport: Send + Sync {
    /// Sends a request whose URI is a path and a query, such as `/api/v1/catalog?limit=1`, and returns once the
    /// response's head has arrived. An error status is a response too. The caller sets the timeouts; dropping the
    /// future or the body cancels the request.
    ///
    /// A request body that yields an error must abort the request, so that the node never treats it as complete.
    fn send(&self, request: Request<Body>) -> Sending<'_>;
}

/// The body of a request or a response: a stream of chunks.
pub struct Body(BoxStream<'static, io::Result<Bytes>>);

impl Body {
    /// No bytes.
    pub fn empty() -> Self {
        Self::from_stream(stream::empty())
    }

    /// The chunks of a stream.
    pub fn from_stream(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Self {
        Self(chunks.fuse().boxed())
    }

    /// Reads all of it.
    ///
    /// # Errors
    /// When the stream fails, or is longer than `max_len` bytes.
    pub async fn bytes(mut self, max_len: usize) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next().await.transpose()? {
            if chunk.len() > max_len - bytes.len() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the body exceeds {max_len} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::from_stream(stream::iter([Ok(bytes)]))
    }
}

impl Stream for Body {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").finish_non_exhaustive()
    }
}
