//! Typed requests to a peer: one request frame and one response frame on a QUIC stream of their own.
//!
//! The client uses [`call`], and the server [`receive`] and [`send`]. The caller adds a timeout: a fixed one, or an
//! [`IdleTimeout`] if other traffic may delay the frame.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::connection::Connection;
use crate::links::report::traffic;
use crate::protocol::{delta, exists, service};
use crate::stream::{self, FrameReader, FrameWriter, StreamError};

/// How long a peer may take to open a stream, read a request and respond.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a peer may take to read or send one frame while other traffic flows. On a slow link, other streams can delay it
/// for minutes.
pub const FRAME_TIMEOUT: Duration = Duration::from_secs(600);
/// Fewer bytes than this within an [`IdleTimeout`] are only keep-alives.
const KEEPALIVE_BYTES: u64 = 64 * 1024;

/// The payload of an [extension frame](crate::protocol::extension).
pub trait Message: Sized {
    /// The byte in the frame's header that identifies this message type.
    const KIND: u8;
    /// The longest payload that the receiver accepts, in bytes.
    const MAX_LEN: usize;
    /// The error for a stream that ends cleanly in place of this message.
    const MISSING: StreamError = StreamError::Truncated;

    /// Encodes the payload, without the frame header.
    fn encode(&self) -> Bytes;

    /// Decodes a payload of at most [`Self::MAX_LEN`] bytes.
    fn decode(payload: Bytes) -> Result<Self, StreamError>;
}

/// A message that opens a stream.
pub trait Request: Message {
    type Response: Message;
}

/// Sends a request and waits for its response. Dropping the future ends the stream, which cancels the request.
pub async fn call<R: Request>(connection: &Connection, request: &R) -> Result<R::Response, StreamError> {
    let (mut writer, mut reader) = stream::open(connection).await?;
    send(&mut writer, request).await?;
    receive(&mut reader).await
}

/// Sends one message. Not cancel-safe.
pub async fn send<M: Message>(writer: &mut FrameWriter, message: &M) -> Result<(), StreamError> {
    writer.send_extension(M::KIND, &message.encode()).await
}

/// Receives one message. Cancel-safe.
pub async fn receive<M: Message>(reader: &mut FrameReader) -> Result<M, StreamError> {
    M::decode(reader.next_extension(M::KIND, M::MAX_LEN).await?.ok_or(M::MISSING)?)
}

/// A timeout that any traffic on the connection extends, up to a limit. On a slow or rate-limited link, other streams can
/// delay a response for minutes.
#[derive(Debug)]
pub struct IdleTimeout {
    /// The timeout while the connection is idle.
    max_idle: Duration,
    /// The timeout while the connection carries other traffic.
    max_wait: Duration,
    poll_interval: Duration,
    started: Instant,
    /// When the connection last carried traffic, and its byte count then.
    last_active: Instant,
    bytes: u64,
    /// Whether the traffic is what this node sends, instead of what it receives.
    is_outbound: bool,
}

impl Default for IdleTimeout {
    /// [`RESPONSE_TIMEOUT`] on an idle connection, and [`FRAME_TIMEOUT`] on a busy one.
    fn default() -> Self {
        Self::new(RESPONSE_TIMEOUT, FRAME_TIMEOUT)
    }
}

impl IdleTimeout {
    /// Starts a timeout that expires after `max_idle` without traffic, and after `max_wait` in any case.
    pub fn new(max_idle: Duration, max_wait: Duration) -> Self {
        let now = Instant::now();
        // Earlier traffic counts at the first poll.
        Self {
            max_idle,
            max_wait,
            poll_interval: Duration::from_secs(1),
            started: now,
            last_active: now,
            bytes: 0,
            is_outbound: false,
        }
    }

    /// Counts the traffic that this node sends, as the peer's timeout does.
    #[must_use]
    pub fn outbound(self) -> Self {
        Self { is_outbound: true, ..self }
    }

    /// Sets how often [`Self::run`] checks the connection. The default is once a second.
    #[must_use]
    pub fn with_poll_interval(self, poll_interval: Duration) -> Self {
        Self { poll_interval, ..self }
    }

    /// Waits for `future`. `None` if the timeout expires first. A further call continues the same timeout.
    pub async fn run<T>(&mut self, connection: &Connection, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        loop {
            match timeout(self.poll_interval, future.as_mut()).await {
                Ok(output) => return Some(output),
                Err(_) if self.is_expired(connection) => return None,
                Err(_) => {}
            }
        }
    }

    /// Restarts the timeout: data arrived at this time, or none was expected until then.
    pub fn restart(&mut self, at: Instant) {
        self.started = self.started.max(at);
    }

    /// Whether it has expired, for callers with a loop of their own. Poll at least once a second.
    pub fn is_expired(&mut self, connection: &Connection) -> bool {
        let (received, sent) = traffic(connection);
        self.is_expired_at(Instant::now(), if self.is_outbound { sent } else { received })
    }

    fn is_expired_at(&mut self, now: Instant, bytes: u64) -> bool {
        if bytes.saturating_sub(self.bytes) >= KEEPALIVE_BYTES {
            self.last_active = now;
            self.bytes = bytes;
        }
        now - self.last_active.max(self.started) >= self.max_idle || now - self.started >= self.max_wait
    }
}

// The requests with binary payloads follow. Those with JSON payloads are defined in the router crate.

// Asks a bucket's author whether an object still exists. `epoch` is the oldest from which the subscriber's copy may
// stem. The response is one byte, which is 0 if there is no such object.
impl Request for exists::Request {
    type Response = exists::Response;
}

impl Message for exists::Request {
    const KIND: u8 = exists::REQUEST;
    const MAX_LEN: usize = exists::MAX_REQUEST_LEN;

    fn encode(&self) -> Bytes {
        exists::encode(&self.bucket, &self.key, self.epoch).into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        let (bucket, key, epoch) = exists::decode(payload)?;
        Ok(Self { bucket, key, epoch })
    }
}

impl Message for exists::Response {
    const KIND: u8 = exists::RESPONSE;
    const MAX_LEN: usize = 1;

    fn encode(&self) -> Bytes {
        Bytes::from_static(if self.exists { &[1] } else { &[0] })
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(Self { exists: *payload != [0] })
    }
}

// Asks for the hashes of an object's blocks, so that only changed blocks are fetched. The caller verifies the proof.
impl Request for delta::HashRequest {
    type Response = delta::Proof;
}

impl Message for delta::HashRequest {
    const KIND: u8 = delta::REQUEST;
    const MAX_LEN: usize = delta::REQUEST_LEN;

    fn encode(&self) -> Bytes {
        delta::HashRequest::encode(self).into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(delta::HashRequest::decode(payload)?)
    }
}

impl Message for delta::Proof {
    const KIND: u8 = delta::RESPONSE;
    const MAX_LEN: usize = delta::MAX_RESPONSE_LEN;

    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(Self(payload))
    }
}

// Calls a named service of the peer, which defines the bodies of the request and the response.
impl Request for service::Request {
    type Response = service::Response;
}

impl Message for service::Request {
    const KIND: u8 = service::REQUEST;
    const MAX_LEN: usize = service::MAX_LEN;

    fn encode(&self) -> Bytes {
        self.payload().clone()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Self::from_payload(payload).ok_or(StreamError::Unexpected)
    }
}

impl Message for service::Response {
    const KIND: u8 = service::RESPONSE;
    const MAX_LEN: usize = service::MAX_LEN;

    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(Self(payload))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::ObjectKey;

    use super::*;

    /// Seconds until a stalled request times out on a connection that receives `rate` bytes per second.
    fn expires_after(rate: u64) -> u64 {
        let mut timeout = IdleTimeout::default();
        let started = timeout.started;
        let mut is_expired = |second| timeout.is_expired_at(started + Duration::from_secs(second), second * rate);
        (1..=1000).find(|second| is_expired(*second)).expect("the timeout expires")
    }

    #[test]
    fn other_traffic_extends_the_timeout_up_to_a_limit() {
        assert_eq!(expires_after(0), 20);
        assert_eq!(expires_after(100), 20, "only keep-alives");
        assert_eq!(expires_after(32_000), 600, "a slow link that other streams saturate");
    }

    #[test]
    fn data_restarts_the_timeout() {
        let mut timeout = IdleTimeout::default();
        let at = |second| timeout.started + Duration::from_secs(second);
        let [arrival, before, after] = [15, 34, 35].map(at);
        timeout.restart(arrival);
        assert!(!timeout.is_expired_at(before, 0));
        assert!(timeout.is_expired_at(after, 0));
    }

    fn assert_wire<M: Message + PartialEq + std::fmt::Debug>(message: &M, kind: u8, payload: &'static [u8]) {
        assert_eq!((M::KIND, &message.encode()[..]), (kind, payload));
        assert_eq!(&M::decode(Bytes::from_static(payload)).unwrap(), message);
    }

    #[test]
    fn messages_keep_their_released_encoding() {
        let request = exists::Request { bucket: "b".to_owned(), key: ObjectKey::new("k").unwrap(), epoch: None };
        assert_wire(&request, 39, b"\0\x01b\0\x01k");
        assert_wire(&exists::Request { epoch: Some(7), ..request }, 39, b"\0\x01b\0\x01k\0\0\0\0\0\0\0\x07");
        assert_wire(&exists::Response { exists: false }, 40, &[0]);
        assert_wire(&exists::Response { exists: true }, 40, &[1]);
        assert_wire(&delta::Proof("proof".into()), 35, b"proof");
        assert_wire(&service::Request::new("name", b"a\0b"), 29, b"name\0a\0b");
        assert_wire(&service::Response("body".into()), 30, b"body");
    }

    #[test]
    fn only_a_zero_byte_means_that_an_object_is_absent() {
        for payload in [&[][..], &[1], &[2]] {
            assert!(exists::Response::decode(Bytes::copy_from_slice(payload)).unwrap().exists);
        }
    }

    #[test]
    fn service_request_needs_a_terminated_utf8_name() {
        let request = service::Request::decode("name\0a\0b".into()).unwrap();
        assert_eq!((request.service(), &request.body()[..]), ("name", &b"a\0b"[..]));
        for payload in [&b""[..], b"name", b"\xff\0body"] {
            let decoded = service::Request::decode(Bytes::copy_from_slice(payload));
            assert!(matches!(decoded, Err(StreamError::Unexpected)));
        }
    }
}
