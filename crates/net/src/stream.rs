//! Frames over a QUIC stream.

#![expect(clippy::indexing_slicing, reason = "so much was read before")]

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use iroh::endpoint::{ReadError, ReadExactError, RecvStream, SendStream, VarInt, WriteError};
use rhio_core::backoff::{Backoff, Delays};
use rhio_core::codec::DecodeError;
use rhio_core::wire::{CloseCode, Frame, HEADER_LEN, packed};
use thiserror::Error;

use crate::congestion::flow::{Flow, SMALL};
use crate::connection::Connection;
use crate::protocol::{Header, UNSUPPORTED, Version, compact, extension};
use crate::savings::{Method, Savings};

/// How long a frame that has begun may stand still. Generous: on a thin link others may go first for long. A whole frame may
/// take as long as it needs.
const STANDSTILL: Duration = Duration::from_secs(600);
/// Bytes that must come in that time.
const STEP: usize = 16 * 1024;
/// What is written at once at most.
const PIECE: usize = 256 * 1024;
/// Questions, and words about how far a log has come, go before everything else.
const CONTROL: i32 = 2;
/// How many batches skip compression after one that did not shrink.
const COMPRESSION_BACKOFF: Backoff<u32> = Backoff::new(4, 256);
/// What is read at once; memory for a frame grows with what arrives, not with what its header promises.
const CHUNK: usize = 256 * 1024;
/// Memory that a frame's header alone may claim; an ordinary batch fits.
const EAGER: usize = 1024 * 1024;
/// The kind of a [`packed`] batch.
const PACKED_BATCH: u8 = 132;
/// Above this many bytes per second, the CPU limits a backlog, and hashing its records again would slow it.
const MAX_COMPACT_RATE: u64 = 25_000_000;

/// A conversation ended.
#[derive(Debug, Error)]
pub enum StreamError {
    /// The peer said goodbye with this code.
    #[error("closed by the peer: {}", .0.reason())]
    Closed(CloseCode),
    /// The peer refused, in its own words.
    #[error("request rejected by the peer: {reason}")]
    Refused {
        /// The code.
        code: CloseCode,
        /// What the peer says.
        reason: String,
    },
    /// The connection is gone.
    #[error("lost the connection to the peer: {0}")]
    Lost(String),
    /// The peer sent what is no frame.
    #[error("rejected an invalid frame from the peer: {0}")]
    Bad(#[from] DecodeError),
    /// The peer began a frame and did not end it in time.
    #[error("timed out waiting for the peer to send or read a frame")]
    Timeout,
    /// The stream ended in the middle of a frame.
    #[error("truncated frame: the peer ended the QUIC stream early")]
    Truncated,
    /// A frame that does not belong here.
    #[error("rejected an unexpected frame from the peer")]
    Unexpected,
}

impl StreamError {
    /// How this side closes the stream, when it is the peer's fault.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Bad(_) | Self::Truncated | Self::Unexpected => CloseCode::Protocol,
            Self::Timeout => CloseCode::Stalled,
            Self::Closed(_) | Self::Refused { .. } | Self::Lost(_) => CloseCode::Done,
        }
    }

    /// Whether the peer broke the protocol.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Bad(_) | Self::Truncated | Self::Unexpected)
    }
}

impl From<ReadError> for StreamError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::Closed(CloseCode::from_code(code.into_inner())),
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<WriteError> for StreamError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::Closed(CloseCode::from_code(code.into_inner())),
            other => Self::Lost(other.to_string()),
        }
    }
}

/// Reads frames.
pub struct FrameReader {
    stream: RecvStream,
    version: Version,
    /// What has arrived of the next frame: reading may be interrupted and goes on later.
    buffer: BytesMut,
    received: u64,
    compact: Option<Box<compact::Decoder>>,
    /// Compact frames are accepted only on streams that this node opened, which bounds the number of histories.
    is_requester: bool,
    savings: Option<Savings>,
}

impl FrameReader {
    /// Reads frames of protocol version 1 from this stream.
    pub fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            version: Version::V1,
            buffer: BytesMut::new(),
            received: 0,
            compact: None,
            is_requester: false,
            savings: None,
        }
    }

    /// Reads from this stream of a connection, in the connection's protocol version.
    pub fn on(connection: &Connection, stream: RecvStream) -> Self {
        Self { version: connection.version(), savings: Some(connection.savings().clone()), ..Self::new(stream) }
    }

    /// The next frame, or `None` when the peer has finished. Cancel-safe: what has arrived is kept.
    ///
    /// # Errors
    /// When the stream is closed, or what comes is no frame.
    pub async fn next(&mut self) -> Result<Option<Frame>, StreamError> {
        if !self.fill(HEADER_LEN, HEADER_LEN).await? {
            return if self.buffer.is_empty() { Ok(None) } else { Err(StreamError::Truncated) };
        }
        let mut header = [0; HEADER_LEN];
        header.copy_from_slice(&self.buffer[..HEADER_LEN]);
        if self.is_requester && self.version >= Version::V2 && extension::kind(header) == Some(compact::KIND) {
            return self.next_compact(header).await.map(Some);
        }
        let is_packed = header[1] == PACKED_BATCH;
        let header = Header::decode(header, self.version)?;
        let payload = self.take_frame(HEADER_LEN + header.len).await?.slice(HEADER_LEN..);
        let unpacked_len = payload.first_chunk().filter(|_| is_packed).map(|len| u32::from_be_bytes(*len) as usize);
        let frame = header.frame(payload)?;
        if let Some(unpacked_len) = unpacked_len {
            self.count_saved(Method::Compression, unpacked_len.saturating_sub(header.len));
        }
        Ok(Some(frame))
    }

    async fn next_compact(&mut self, header: [u8; HEADER_LEN]) -> Result<Frame, StreamError> {
        let frame = self.take_frame(frame_len(header, extension::max_frame_len(compact::MAX_LEN))?).await?;
        let payload = extension::decode(compact::KIND, compact::MAX_LEN, frame)?;
        let decoded = self.compact.get_or_insert_default().decode(payload)?;
        self.count_saved(Method::Compact, decoded.elided);
        self.count_saved(Method::Compression, decoded.compressed);
        Ok(Frame::Batch(decoded.batch))
    }

    fn count_saved(&self, method: Method, bytes: usize) {
        if let Some(savings) = &self.savings {
            savings.add(method, bytes as u64);
        }
    }

    /// Waits for a frame of `whole` bytes that has begun. Cancel-safe.
    async fn take_frame(&mut self, whole: usize) -> Result<Bytes, StreamError> {
        self.buffer.reserve(whole.min(EAGER).saturating_sub(self.buffer.len()));
        while self.buffer.len() < whole {
            let next = whole.min(self.buffer.len() + STEP);
            let filled = tokio::time::timeout(STANDSTILL, self.fill(next, whole)).await;
            if !filled.map_err(|_| StreamError::Timeout)?? {
                return Err(StreamError::Truncated);
            }
        }
        Ok(self.buffer.split_to(whole).freeze())
    }

    /// The payload of the next frame, which must be an [`extension`] of this kind; `None` when the peer has finished.
    /// Cancel-safe. The caller sets the timeout.
    ///
    /// # Errors
    /// When the stream is closed, the frame is of another kind, or its payload exceeds `max_len`.
    pub async fn next_extension(&mut self, kind: u8, max_len: usize) -> Result<Option<Bytes>, StreamError> {
        if self.peek_header().await?.is_none() && self.buffer.is_empty() {
            return Ok(None);
        }
        let frame = self.next_raw(extension::max_frame_len(max_len)).await?;
        Ok(Some(extension::decode(kind, max_len, frame)?))
    }

    /// The same if the next frame is of this kind. Any other stays unread.
    ///
    /// # Errors
    /// When the stream is closed, or the payload exceeds `max_len`.
    pub async fn optional_extension(&mut self, kind: u8, max_len: usize) -> Result<Option<Bytes>, StreamError> {
        let is_next = self.version >= Version::V2 && self.peek_header().await?.and_then(extension::kind) == Some(kind);
        if is_next { self.next_extension(kind, max_len).await } else { Ok(None) }
    }

    /// The header of the next frame, which stays unread; `None` when the stream ends first.
    pub(crate) async fn peek_header(&mut self) -> Result<Option<[u8; HEADER_LEN]>, StreamError> {
        self.fill(HEADER_LEN, HEADER_LEN).await?;
        Ok(self.buffer.first_chunk().copied())
    }

    /// The next frame with its header, undecoded. The caller sets the timeout.
    pub(crate) async fn next_raw(&mut self, max_len: usize) -> Result<Bytes, StreamError> {
        let whole = frame_len(self.peek_header().await?.ok_or(StreamError::Truncated)?, max_len)?;
        if !self.fill(whole, whole).await? {
            return Err(StreamError::Truncated);
        }
        Ok(self.buffer.split_to(whole).freeze())
    }

    /// Reads until `len` bytes are there, and takes what else has come of `whole`; `false` when the stream ends before.
    async fn fill(&mut self, len: usize, whole: usize) -> Result<bool, StreamError> {
        while self.buffer.len() < len {
            // Never past the frame: what follows `Blob` belongs to another protocol.
            let want = (whole - self.buffer.len()).min(CHUNK);
            match self.stream.read_chunk(want).await? {
                Some(chunk) => {
                    self.received += chunk.len() as u64;
                    self.buffer.extend_from_slice(&chunk);
                }
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// The stream itself, to go on with in another protocol.
    ///
    /// # Errors
    /// When the peer has sent frames that nobody asked for.
    pub fn into_stream(self) -> Result<RecvStream, StreamError> {
        if self.buffer.is_empty() { Ok(self.stream) } else { Err(StreamError::Unexpected) }
    }

    /// Bytes that have arrived so far.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Tells the peer that nothing more will be read.
    pub fn stop(&mut self, code: CloseCode) {
        let _ = self.stream.stop(VarInt::from_u32(code.code()));
    }
}

/// The length of a frame with its header, if that is at most `max_len`.
fn frame_len([_, _, len @ ..]: [u8; HEADER_LEN], max_len: usize) -> Result<usize, DecodeError> {
    let whole = HEADER_LEN.saturating_add(u32::from_be_bytes(len) as usize);
    if whole > max_len {
        return Err(DecodeError::TooLarge { what: "frame length", got: whole as u64, max: max_len as u64 });
    }
    Ok(whole)
}

/// Writes frames.
pub struct FrameWriter {
    stream: Option<SendStream>,
    /// A frame has begun and is not sent to its end.
    broken: bool,
    /// Its connection's, for those who are to wait for their turn.
    flow: Option<Arc<Flow>>,
    priority: AtomicI32,
    /// Batches to send uncompressed before the next attempt.
    skip_compression: u32,
    compression_backoff: Delays<u32>,
    compact: Option<Box<compact::Encoder>>,
    written: u64,
}

impl Drop for FrameWriter {
    fn drop(&mut self) {
        // Dropped, a stream ends well. A peer would take half of a frame for a broken protocol.
        if self.broken {
            self.reset(CloseCode::Done);
        }
    }
}

impl FrameWriter {
    /// Writes to this stream.
    pub fn new(stream: SendStream) -> Self {
        Self {
            stream: Some(stream),
            broken: false,
            flow: None,
            priority: AtomicI32::new(0),
            skip_compression: 0,
            compression_backoff: COMPRESSION_BACKOFF.start(),
            compact: None,
            written: 0,
        }
    }

    /// Writes to this stream of a connection, in turn with others.
    pub fn on(connection: &Connection, stream: SendStream) -> Self {
        let mut writer = Self::new(stream);
        writer.flow = Some(Arc::clone(connection.flow()));
        writer
    }

    /// Sends a frame; returns when the stream's flow control has taken it. Not cancel-safe.
    ///
    /// # Errors
    /// When the peer does not read any more, or the connection is gone.
    pub async fn send(&mut self, frame: &Frame) -> Result<(), StreamError> {
        self.send_bytes(frame.encode()).await
    }

    /// Sends an [`extension`] frame. The peer must have its capability. Not cancel-safe.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_extension(&mut self, kind: u8, payload: &[u8]) -> Result<(), StreamError> {
        self.send_bytes(extension::encode(kind, payload)).await
    }

    /// Sends an encoded batch on a stream that the peer opened: as a [`compact`] frame where the path gains from that and the
    /// peer is known to accept it. Not cancel-safe.
    ///
    /// # Errors
    /// As [`Self::send_bytes`].
    pub async fn send_batch(&mut self, connection: &Connection, frame: Bytes) -> Result<(), StreamError> {
        let flow = connection.flow();
        // On such a path only `compression: always` asks for any effort.
        let is_near = flow.nearest() < Duration::from_millis(1) && flow.max_rate().is_none();
        let effort = flow.effort().filter(|_| {
            let is_cheap = frame.len() <= SMALL || flow.usable_rate() < Some(MAX_COMPACT_RATE) || is_near;
            is_cheap && connection.capabilities().is_some_and(|peer| peer.contains(compact::CAPABILITY))
        });
        let compact = effort.and_then(|effort| self.compact.get_or_insert_default().encode(&frame, effort));
        self.send_bytes(compact.unwrap_or(frame)).await
    }

    /// Whether [`Self::release_history`] may free anything.
    pub fn has_history(&self) -> bool {
        self.compact.is_some()
    }

    /// Frees the compression history of an idle stream.
    pub fn release_history(&mut self) {
        if let Some(encoder) = &mut self.compact {
            encoder.release();
        }
    }

    /// Whether bytes on this path are worth saving, by `network.compression`.
    pub fn is_metered(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.effort().is_some())
    }

    /// Sends a frame that is encoded already; a batch gets smaller where the path gains from it. Not cancel-safe. A large
    /// frame may take long, as long as it moves.
    ///
    /// # Errors
    /// When the peer does not read any more, or the connection is gone.
    pub async fn send_bytes(&mut self, frame: Bytes) -> Result<(), StreamError> {
        let mut frame = self.pack(frame);
        let Some(stream) = &mut self.stream else { return Err(StreamError::Unexpected) };
        let urgent = self.priority.load(Ordering::Relaxed) > 0 || frame.len() <= SMALL;
        self.broken = true;
        self.written += frame.len() as u64;
        while !frame.is_empty() {
            let most = self.flow.as_ref().map_or(PIECE, |flow| flow.piece().min(PIECE));
            let piece = frame.split_to(frame.len().min(most));
            let write = async {
                if let Some(flow) = &self.flow {
                    flow.turn(piece.len(), urgent).await;
                }
                stream.write_chunk(piece).await
            };
            tokio::time::timeout(STANDSTILL, write).await.map_err(|_| StreamError::Timeout)??;
        }
        self.broken = false;
        Ok(())
    }

    /// Bytes of all frames so far, as they travel.
    pub fn written(&self) -> u64 {
        self.written
    }

    fn pack(&mut self, frame: Bytes) -> Bytes {
        let Some(effort) = self.flow.as_ref().and_then(|flow| flow.effort()) else { return frame };
        if self.skip_compression > 0 {
            self.skip_compression -= 1;
            return frame;
        }
        if let Some(packed) = packed::pack(&frame, effort) {
            self.compression_backoff.reset();
            return packed;
        }
        if packed::is_worth_a_try(&frame) {
            self.skip_compression = self.compression_backoff.next_delay();
        }
        frame
    }

    /// The stream itself, to go on with in another protocol.
    ///
    /// # Errors
    /// When a frame was not sent to its end.
    pub fn into_stream(mut self) -> Result<SendStream, StreamError> {
        self.stream.take().filter(|_| !self.broken).ok_or(StreamError::Unexpected)
    }

    /// Streams of higher priority are sent first.
    pub fn set_priority(&self, priority: i32) {
        if let Some(stream) = &self.stream {
            let _ = stream.set_priority(priority);
            self.priority.store(priority, Ordering::Relaxed);
        }
    }

    /// Says that nothing more comes, and waits a moment for the peer to have read it all.
    pub async fn finish(mut self) {
        if let Some(stream) = &mut self.stream {
            let _ = stream.finish();
            let _ = tokio::time::timeout(Duration::from_secs(2), stream.stopped()).await;
        }
    }

    /// Breaks off with a code.
    pub fn reset(&mut self, code: CloseCode) {
        if let Some(stream) = &mut self.stream {
            let _ = stream.reset(VarInt::from_u32(code.code()));
        }
    }
}

/// Opens a stream to ask for something, which goes before everything else that is sent.
///
/// # Errors
/// When the connection is gone.
pub async fn open(connection: &Connection) -> Result<(FrameWriter, FrameReader), StreamError> {
    let (send, recv) = connection.open_bi().await.map_err(|e| StreamError::Lost(e.to_string()))?;
    let writer = FrameWriter::on(connection, send);
    writer.set_priority(CONTROL);
    Ok((writer, FrameReader { is_requester: true, ..FrameReader::on(connection, recv) }))
}

/// Closes a connection with a code.
pub fn close(connection: &Connection, code: CloseCode) {
    connection.close(code);
}

/// Resets both directions of a stream with `Unsupported`.
pub(crate) fn reject_unsupported(writer: &mut FrameWriter, reader: &mut FrameReader) {
    let code = VarInt::from_u32(UNSUPPORTED);
    let _ = reader.stream.stop(code);
    if let Some(stream) = &mut writer.stream {
        let _ = stream.reset(code);
    }
}

/// Breaks off a stream that has gone on in another protocol, in both directions.
pub fn abandon(send: &mut SendStream, recv: &mut RecvStream, code: CloseCode) {
    let code = VarInt::from_u32(code.code());
    let _ = recv.stop(code);
    let _ = send.reset(code);
}

impl From<ReadExactError> for StreamError {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::FinishedEarly(_) => Self::Truncated,
            ReadExactError::ReadError(error) => error.into(),
        }
    }
}
