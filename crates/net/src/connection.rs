//! A QUIC connection with a peer, with its send state and the peer's capabilities: the names of the protocol features
//! that it supports, which each side sends after the handshake.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use iroh::endpoint::{ConnectionError, ReadError, ReadToEndError, RecvStream, SendStream, VarInt};
use rhio_core::codec::DecodeError;
use rhio_core::wire::CloseCode;
use rhio_core::wire::packed::Effort;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::congestion::send_state::SendState;
use crate::congestion::windows::{MAX_CONTENT_STREAMS, MAX_LIVE_STREAMS, MAX_USER_STREAMS};
use crate::priority::{Flow, Priority, StreamLimits, StreamPermit};
use crate::protocol::Capabilities;
use crate::quic::Quic;
use crate::savings::Savings;

/// How long after the handshake a node waits for the peer's capabilities.
const CAPABILITIES_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection. Cheap to clone; it ends when it is closed, or when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Connection {
    pub(crate) quic: Quic,
    pub(crate) send_state: Arc<SendState>,
    content_streams: Arc<StreamLimits>,
    capabilities: Arc<SetOnce<Capabilities>>,
    established: Instant,
    ephemeral: bool,
    is_metered: bool,
    savings: Savings,
}

/// Applies priority, backpressure and rate limits to the writes of one response with object content.
#[derive(Debug)]
pub struct ResponseScheduler {
    send_state: Arc<SendState>,
    priority: Priority,
    is_expedited: bool,
}

impl ResponseScheduler {
    /// The QUIC priority for its stream: 1 (as for live messages) if it is expedited, otherwise 0 (as for bulk data).
    pub fn stream_priority(&self) -> i32 {
        self.is_expedited.into()
    }

    /// The zstd effort for the next write; `None` for no compression.
    pub fn effort(&self) -> Option<Effort> {
        self.send_state.effort()
    }

    /// The responses of this priority from one bucket, which take turns with those from others.
    pub fn flow(&self, bucket: &str) -> Arc<Flow> {
        self.send_state.flows.get(bucket, self.priority)
    }

    /// Waits for send capacity and for the rate limits. Returns how many of `bytes` may be written.
    pub async fn acquire(&self, flow: &Flow, bytes: usize) -> usize {
        let len = bytes.min(self.send_state.max_write_len());
        if self.is_expedited {
            self.send_state.acquire_bulk(len, self.priority, true).await
        } else {
            self.send_state.acquire_in_flow(flow, len, self.priority).await
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    ByPeer(CloseCode),
    /// The idle timeout expired.
    TimedOut,
    ByUs,
    /// Any other transport error, with the library's message.
    Other(String),
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The library also sends this code when a connection is dropped.
            Self::ByPeer(CloseCode::Done) => f.write_str("the peer closed the connection"),
            Self::ByPeer(code) => write!(f, "closed by the peer: {}", code.reason()),
            Self::TimedOut => f.write_str("connection timed out: the peer stopped responding"),
            Self::ByUs => f.write_str("closed by this node"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl From<ConnectionError> for CloseReason {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(closed) => {
                Self::ByPeer(CloseCode::from_code(closed.error_code.into_inner()))
            }
            ConnectionError::TimedOut => Self::TimedOut,
            ConnectionError::LocallyClosed => Self::ByUs,
            other => Self::Other(other.to_string()),
        }
    }
}

impl Connection {
    pub(crate) fn new(quic: Quic, send_state: Arc<SendState>, ephemeral: bool) -> Self {
        let capabilities = Arc::default();
        let content_streams = Arc::new(StreamLimits::new([MAX_CONTENT_STREAMS, MAX_LIVE_STREAMS, MAX_USER_STREAMS]));
        let established = Instant::now();
        let savings = Savings::default();
        Self { quic, send_state, content_streams, capabilities, established, ephemeral, is_metered: false, savings }
    }

    pub(crate) fn with_metered(self, is_metered: bool) -> Self {
        Self { is_metered, ..self }
    }

    /// A peer with the ALPN identifier of the first releases sends no capabilities, and has none.
    pub(crate) fn with_outdated_alpn(self, is_outdated: bool) -> Self {
        if is_outdated {
            let _ = self.capabilities.set(Capabilities::default());
        }
        self
    }

    /// Whether the handshake has selected rare keep-alives. Periodic requests should be rare too.
    pub fn is_metered(&self) -> bool {
        self.is_metered
    }

    /// Counts the bytes that compression and delta transfers have saved on this connection.
    pub fn savings(&self) -> &Savings {
        &self.savings
    }

    /// Whether it uses another local port than the configured one, as a dial may after a failover or on a metered link.
    pub fn is_ephemeral(&self) -> bool {
        self.ephemeral
    }

    /// The peer's capabilities; `None` until they arrive.
    pub fn capabilities(&self) -> Option<&Capabilities> {
        self.capabilities.get()
    }

    /// Whether the peer is known to be too old to replicate with.
    pub fn is_outdated(&self) -> bool {
        self.capabilities().is_some_and(Capabilities::is_outdated)
    }

    /// Waits for the peer's capabilities, which it sends once it has admitted this node. That takes at most one round
    /// trip after the handshake. `None` if the connection ends first, they are overdue, or the peer is outdated.
    pub async fn negotiated(&self) -> Option<&Capabilities> {
        tokio::select! {
            biased;
            capabilities = self.capabilities.wait() => (!capabilities.is_outdated()).then_some(capabilities),
            _ = self.closed() => None,
            () = tokio::time::sleep_until(self.established + CAPABILITIES_TIMEOUT) => None,
        }
    }

    /// Reads and records the peer's capabilities, unless the connection ends first. Call it only once.
    pub async fn receive_capabilities(&self) -> Result<(), DecodeError> {
        let Ok(mut stream) = self.accept_uni().await else { return Ok(()) };
        let capabilities = match stream.read_to_end(Capabilities::MAX_FRAME_LEN).await {
            Ok(frame) => Capabilities::decode(frame.into())?,
            Err(ReadToEndError::TooLong | ReadToEndError::Read(ReadError::Reset(_))) => {
                return Err(DecodeError::Invalid("length of the capabilities stream"));
            }
            Err(ReadToEndError::Read(_)) => return Ok(()),
        };
        let _ = self.capabilities.set(capabilities);
        Ok(())
    }

    /// Schedules a response of `len` bytes. A short one that a user waits for is expedited, ahead of buffered data.
    pub fn schedule_response(&self, priority: Priority, len: u64) -> ResponseScheduler {
        let is_expedited = priority == Priority::User && self.send_state.expedite(len);
        ResponseScheduler { send_state: Arc::clone(&self.send_state), priority, is_expedited }
    }

    /// The minimum RTT; zero while unknown.
    pub fn min_rtt(&self) -> Duration {
        self.send_state.min_rtt()
    }

    /// The bandwidth-delay product in bytes; 0 while unknown.
    pub fn bdp(&self) -> u64 {
        (self.send_state.rate().unwrap_or(0) as f64 * self.min_rtt().as_secs_f64()) as u64
    }

    /// Waits for a permit to open a stream for object content; hold it as long as the stream. However many objects are
    /// requested, this leaves streams for other replication. Never `None`, because its semaphores are never closed.
    pub async fn content_permit(&self, priority: Priority) -> Option<StreamPermit> {
        self.content_streams.acquire(priority).await
    }

    /// Whether this node waits for content with a higher priority, which the peer sends first.
    pub fn has_higher_priority_request(&self, priority: Priority) -> bool {
        self.content_streams.has_higher_priority(priority)
    }

    /// Unique among the open connections of this process.
    pub fn id(&self) -> usize {
        self.quic.stable_id()
    }

    /// The peer's address, as this side sees it; `None` when a relay is between them.
    pub fn remote_address(&self) -> Option<SocketAddr> {
        match self.quic.selected_path()?.remote {
            iroh::TransportAddr::Ip(address) => Some(SocketAddr::new(address.ip().to_canonical(), address.port())),
            _ => None,
        }
    }

    pub async fn open_bi(&self) -> Result<(SendStream, RecvStream), CloseReason> {
        self.quic.open_bi().await.map_err(CloseReason::from)
    }

    pub async fn accept_bi(&self) -> Result<(SendStream, RecvStream), CloseReason> {
        self.quic.accept_bi().await.map_err(CloseReason::from)
    }

    pub async fn open_uni(&self) -> Result<SendStream, CloseReason> {
        self.quic.open_uni().await.map_err(CloseReason::from)
    }

    pub async fn accept_uni(&self) -> Result<RecvStream, CloseReason> {
        self.quic.accept_uni().await.map_err(CloseReason::from)
    }

    pub async fn closed(&self) -> CloseReason {
        self.quic.closed().await.into()
    }

    /// `None` while the connection is open.
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.quic.close_reason().map(CloseReason::from)
    }

    pub fn close(&self, code: CloseCode) {
        self.quic.close(VarInt::from_u32(code.code()), code.reason().as_bytes());
    }
}
