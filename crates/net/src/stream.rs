//! Reads and writes length-prefixed frames on a QUIC stream, with compression and backpressure.
//!
//! A frame is a basic [`Frame`], or an [`extension`]. A batch is the frame that carries
//! messages. On a slow link it is sent packed (compressed with zstd), or [`compact`] (without the fields that the
//! receiver can compute, and compressed against the history of earlier batches). A later stream can [`resume`] a batch
//! that was interrupted.

mod buffer;

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use iroh::endpoint::{ReadError, RecvStream, WriteError};
pub use iroh::endpoint::{SendStream, VarInt};
use rhio_core::backoff::{Backoff, Delays};
use rhio_core::codec::DecodeError;
use rhio_core::wire::{CloseCode, Frame, FrameHeader, HEADER_LEN, packed};
use thiserror::Error;

use crate::congestion::send_state::{SMALL_FRAME_LEN, SendState};
use crate::connection::Connection;
use crate::protocol::{UNSUPPORTED, compact, extension, resume};
use crate::savings::{SavingMethod, Savings};
pub use buffer::FramePrefix;
use buffer::ReadBuffer;

/// How long a partial frame may make no progress. On a slow link, other streams may go first for minutes. A frame as a
/// whole has no timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The bytes that a read must gain within [`STALL_TIMEOUT`].
const MIN_PROGRESS: usize = 16 * 1024;
/// The longest single write, in bytes.
const MAX_WRITE_LEN: usize = 256 * 1024;
/// The QUIC priority of requests and acknowledgements, which go before all data.
const CONTROL_PRIORITY: i32 = 2;
/// How many batches skip compression after one that did not shrink.
const COMPRESSION_BACKOFF: Backoff<u32> = Backoff::new(4, 256);
/// The longest single read. A frame's buffer grows with the received bytes, not with the length in its header.
const MAX_READ_LEN: usize = 256 * 1024;
/// Bytes that are allocated on the header's length alone. An ordinary batch fits.
const MAX_PREALLOCATION: usize = 1024 * 1024;
/// Above this many bytes per second, a backlog is CPU-bound, and hashing it again for compact frames would slow it.
const MAX_COMPACT_RATE: u64 = 25_000_000;

#[derive(Debug, Error)]
pub enum StreamError {
    /// The peer reset or stopped the stream with this code.
    #[error("closed by the peer: {}", .0.reason())]
    Closed(CloseCode),
    #[error("request rejected by the peer: {reason}")]
    Refused { code: CloseCode, reason: String },
    #[error("lost the connection to the peer: {0}")]
    Lost(String),
    #[error("rejected an invalid frame from the peer: {0}")]
    Invalid(#[from] DecodeError),
    #[error("timed out waiting for the peer to send or read a frame")]
    Timeout,
    #[error("truncated frame: the peer ended the QUIC stream early")]
    Truncated,
    /// A valid frame that the protocol does not allow here.
    #[error("rejected an unexpected frame from the peer")]
    Unexpected,
}

impl StreamError {
    /// The code with which to close the stream after this error.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Invalid(_) | Self::Truncated | Self::Unexpected => CloseCode::Protocol,
            Self::Timeout => CloseCode::Stalled,
            Self::Closed(_) | Self::Refused { .. } | Self::Lost(_) => CloseCode::Done,
        }
    }

    /// Whether the peer broke the protocol.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Invalid(_) | Self::Truncated | Self::Unexpected)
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

pub struct FrameReader {
    stream: RecvStream,
    buffer: ReadBuffer,
    received: u64,
    compact: Option<Box<compact::Decoder>>,
    /// Compact frames are accepted only on streams that this node opened, which bounds the number of histories.
    is_requester: bool,
    savings: Option<Savings>,
}

impl FrameReader {
    /// Reads from a bare stream.
    pub fn new(stream: RecvStream) -> Self {
        let buffer = ReadBuffer::default();
        Self { stream, buffer, received: 0, compact: None, is_requester: false, savings: None }
    }

    /// Reads from this stream of a connection, and counts its savings.
    pub fn on(connection: &Connection, stream: RecvStream) -> Self {
        Self { savings: Some(connection.savings().clone()), ..Self::new(stream) }
    }

    /// Takes over the prefix that an earlier stream has left in `keeper`, and leaves its own there when it is dropped.
    /// Returns the request with which the peer continues that frame. Call it before the first read.
    pub fn resume(&mut self, keeper: &FramePrefix) -> Option<resume::Request> {
        self.buffer.inherit(keeper)
    }

    /// The next frame, or `None` when the peer has finished the stream. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Frame>, StreamError> {
        if self.is_requester {
            self.read_preamble().await?;
        }
        let Some(header) = self.peek_header().await? else {
            return if self.buffer.bytes.is_empty() { Ok(None) } else { Err(StreamError::Truncated) };
        };
        if self.is_requester && extension::kind(header) == Some(compact::KIND) {
            return self.next_compact(header).await.map(Some);
        }
        let header = FrameHeader::decode(header)?;
        let payload = self.take_frame(HEADER_LEN + header.len).await?.slice(HEADER_LEN..);
        let unpacked_len =
            payload.first_chunk().filter(|_| header.is_packed()).map(|len| u32::from_be_bytes(*len) as usize);
        let frame = Frame::decode(header, payload)?;
        if let Some(unpacked_len) = unpacked_len {
            self.count_saved(SavingMethod::Compression, unpacked_len.saturating_sub(header.len));
        }
        Ok(Some(frame))
    }

    /// Handles the [`resume`] frame that may precede a batch. Cancel-safe.
    async fn read_preamble(&mut self) -> Result<(), StreamError> {
        let Some(header) = self.peek_header().await? else { return Ok(()) };
        match extension::kind(header) {
            Some(resume::RESPONSE) if !self.buffer.inherited.is_empty() => {
                self.take_empty(header, resume::RESPONSE).await?;
                self.buffer.bytes = std::mem::take(&mut self.buffer.inherited);
            }
            Some(resume::COMPACT_RESET) => {
                self.take_empty(header, resume::COMPACT_RESET).await?;
                self.compact = None;
            }
            _ => self.buffer.inherited = BytesMut::new(),
        }
        Ok(())
    }

    /// Reads an [`extension`] frame without a payload. Cancel-safe.
    async fn take_empty(&mut self, header: [u8; HEADER_LEN], kind: u8) -> Result<(), StreamError> {
        let frame = self.take_frame(frame_len(header, extension::max_frame_len(0))?).await?;
        extension::decode(kind, 0, frame)?;
        Ok(())
    }

    async fn next_compact(&mut self, header: [u8; HEADER_LEN]) -> Result<Frame, StreamError> {
        let frame = self.take_frame(frame_len(header, extension::max_frame_len(compact::MAX_LEN))?).await?;
        let payload = extension::decode(compact::KIND, compact::MAX_LEN, frame)?;
        let decoded = self.compact.get_or_insert_default().decode(payload)?;
        self.count_saved(SavingMethod::Compact, decoded.elided);
        self.count_saved(SavingMethod::Compression, decoded.compressed);
        Ok(Frame::Batch(decoded.batch))
    }

    fn count_saved(&self, method: SavingMethod, bytes: usize) {
        if let Some(savings) = &self.savings {
            savings.add(method, bytes as u64);
        }
    }

    /// Reads the rest of a frame of `total_len` bytes. Cancel-safe.
    async fn take_frame(&mut self, total_len: usize) -> Result<Bytes, StreamError> {
        self.buffer.bytes.reserve(total_len.min(MAX_PREALLOCATION).saturating_sub(self.buffer.bytes.len()));
        while self.buffer.bytes.len() < total_len {
            let next = total_len.min(self.buffer.bytes.len() + MIN_PROGRESS);
            let filled = tokio::time::timeout(STALL_TIMEOUT, self.fill(next, total_len)).await;
            if !filled.map_err(|_| StreamError::Timeout)?? {
                return Err(StreamError::Truncated);
            }
        }
        Ok(split_frame(&mut self.buffer.bytes, total_len))
    }

    /// The payload of the next frame, which must be an [`extension`] of this kind; `None` when the peer has finished.
    /// Cancel-safe. The caller sets the timeout.
    pub async fn next_extension(&mut self, kind: u8, max_len: usize) -> Result<Option<Bytes>, StreamError> {
        if self.peek_header().await?.is_none() && self.buffer.bytes.is_empty() {
            return Ok(None);
        }
        let frame = self.next_raw(extension::max_frame_len(max_len)).await?;
        Ok(Some(extension::decode(kind, max_len, frame)?))
    }

    /// The same if the next frame is of this kind. Any other stays unread.
    pub async fn optional_extension(&mut self, kind: u8, max_len: usize) -> Result<Option<Bytes>, StreamError> {
        let is_next = self.peek_header().await?.and_then(extension::kind) == Some(kind);
        if is_next { self.next_extension(kind, max_len).await } else { Ok(None) }
    }

    /// The header of the next frame, which stays unread; `None` when the stream ends first.
    pub(crate) async fn peek_header(&mut self) -> Result<Option<[u8; HEADER_LEN]>, StreamError> {
        self.fill(HEADER_LEN, HEADER_LEN).await?;
        Ok(self.buffer.bytes.first_chunk().copied())
    }

    /// The next frame with its header, undecoded. The caller sets the timeout.
    pub(crate) async fn next_raw(&mut self, max_len: usize) -> Result<Bytes, StreamError> {
        let total_len = frame_len(self.peek_header().await?.ok_or(StreamError::Truncated)?, max_len)?;
        if !self.fill(total_len, total_len).await? {
            return Err(StreamError::Truncated);
        }
        Ok(split_frame(&mut self.buffer.bytes, total_len))
    }

    /// Buffers at least `len` bytes and at most `total_len`. `false` if the stream ends first.
    async fn fill(&mut self, len: usize, total_len: usize) -> Result<bool, StreamError> {
        while self.buffer.bytes.len() < len {
            // Never read past the frame: after `Frame::Blob`, the stream continues in the blob transfer protocol.
            let want = (total_len - self.buffer.bytes.len()).min(MAX_READ_LEN);
            let Some(chunk) = self.stream.read_chunk(want).await? else { return Ok(false) };
            self.received += chunk.len() as u64;
            self.buffer.bytes.extend_from_slice(&chunk);
        }
        Ok(true)
    }

    /// Unwraps the stream, to continue in another protocol. Fails if unread bytes are buffered.
    pub fn into_stream(self) -> Result<RecvStream, StreamError> {
        if self.buffer.bytes.is_empty() { Ok(self.stream) } else { Err(StreamError::Unexpected) }
    }

    /// Total bytes read from the stream.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Sends STOP_SENDING with this code.
    pub fn stop(&mut self, code: CloseCode) {
        let _ = self.stream.stop(VarInt::from_u32(code.code()));
    }
}

/// Removes a frame from a reader's buffer. The allocation goes with it, or each stream would keep its largest frame's.
fn split_frame(buffer: &mut BytesMut, len: usize) -> Bytes {
    let frame = if buffer.len() == len { std::mem::take(buffer) } else { buffer.split_to(len) };
    frame.freeze()
}

/// The length of a frame with its header, if that is at most `max_len`.
fn frame_len(header: [u8; HEADER_LEN], max_len: usize) -> Result<usize, DecodeError> {
    let [_, _, len @ ..] = header;
    let total_len = HEADER_LEN.saturating_add(u32::from_be_bytes(len) as usize);
    if total_len > max_len {
        return Err(DecodeError::TooLarge { what: "frame length", got: total_len as u64, max: max_len as u64 });
    }
    Ok(total_len)
}

pub struct FrameWriter {
    stream: Option<SendStream>,
    is_mid_frame: bool,
    /// The connection's backpressure and rate limits; `None` bypasses them.
    send_state: Option<Arc<SendState>>,
    priority: AtomicI32,
    /// Batches to send uncompressed before the next attempt.
    skip_compression: u32,
    compression_backoff: Delays<u32>,
    compact: Option<Box<compact::Encoder>>,
    /// The prefix that the peer has of an interrupted batch. It applies only to the stream's first frame.
    interrupted: Option<resume::Request>,
    written: u64,
}

impl Drop for FrameWriter {
    fn drop(&mut self) {
        // Dropping a stream finishes it, and the peer would treat half a frame as a protocol violation.
        if self.is_mid_frame {
            self.reset(CloseCode::Done);
        }
    }
}

impl FrameWriter {
    /// Writes to a bare stream, without backpressure or compression.
    pub fn new(stream: SendStream) -> Self {
        Self {
            stream: Some(stream),
            is_mid_frame: false,
            send_state: None,
            priority: AtomicI32::new(0),
            skip_compression: 0,
            compression_backoff: COMPRESSION_BACKOFF.start(),
            compact: None,
            interrupted: None,
            written: 0,
        }
    }

    /// Writes to a stream of `connection`, with its backpressure, rate limits and compression.
    pub fn on(connection: &Connection, stream: SendStream) -> Self {
        let mut writer = Self::new(stream);
        writer.send_state = Some(Arc::clone(&connection.send_state));
        writer
    }

    /// Sends a frame, and returns once QUIC has buffered it. Not cancel-safe.
    pub async fn send(&mut self, frame: &Frame) -> Result<(), StreamError> {
        self.send_bytes(frame.encode()).await
    }

    /// Sends an [`extension`] frame. Not cancel-safe.
    pub async fn send_extension(&mut self, kind: u8, payload: &[u8]) -> Result<(), StreamError> {
        self.send_bytes(extension::encode(kind, payload)).await
    }

    /// If the first frame is a batch with this prefix, only its remainder is sent.
    pub fn resume(&mut self, request: resume::Request) {
        self.interrupted = Some(request);
    }

    /// Sends the chunks of an encoded batch on a stream that the peer opened: as a [`compact`] frame where the path gains
    /// from that. Not cancel-safe.
    pub async fn send_batch(&mut self, connection: &Connection, chunks: Vec<Bytes>) -> Result<(), StreamError> {
        if let Some(remainder) = self.interrupted.take().and_then(|prefix| prefix.remainder(&chunks.concat().into())) {
            drop(chunks);
            self.compact = remainder.encoder;
            return self.write_frame(&[extension::encode(resume::RESPONSE, &[]), remainder.bytes]).await;
        }
        let send_state = &connection.send_state;
        let frame = match chunks.as_slice() {
            [frame] => frame.clone(),
            // Only compression needs the frame in one piece.
            _ if send_state.effort().is_none() => return self.write_frame(&chunks).await,
            _ => chunks.concat().into(),
        };
        // The write may wait long, and then holds only what it sends.
        drop(chunks);
        // `effort` is the zstd level that pays on this path, if any. A compact frame costs CPU, so it is used for small
        // frames and on slow or unmeasured paths (`None` is below any rate). A local path gets one too, because there
        // `effort` is `None` unless the operator has set `compression: always`.
        let is_local = send_state.min_rtt() < Duration::from_millis(1) && send_state.max_rate().is_none();
        let is_cheap = frame.len() <= SMALL_FRAME_LEN || send_state.usable_rate() < Some(MAX_COMPACT_RATE) || is_local;
        let effort = send_state.effort().filter(|_| is_cheap);
        let Some(effort) = effort else { return self.send_bytes(frame).await };
        if self.compact.is_none() || frame.len() < resume::MIN_RESET_LEN {
            let compact = self.compact.get_or_insert_default().encode(&frame, effort);
            return self.send_bytes(compact.unwrap_or(frame)).await;
        }
        let mut encoder = Box::<compact::Encoder>::default();
        let Some(compact) = encoder.encode(&frame, effort) else { return self.send_bytes(frame).await };
        drop(frame);
        self.compact = Some(encoder);
        self.write_frame(&[extension::encode(resume::COMPACT_RESET, &[]), compact]).await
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

    /// Whether compression pays on this path, according to its speed and `network.compression`.
    pub fn is_compression_worthwhile(&self) -> bool {
        self.effort().is_some()
    }

    /// The compression that pays on this path, if any.
    pub fn effort(&self) -> Option<packed::Effort> {
        self.send_state.as_ref()?.effort()
    }

    /// Sends an encoded frame, and compresses a batch if that pays on this path. It times out only if it stops making
    /// progress. Not cancel-safe.
    pub async fn send_bytes(&mut self, frame: Bytes) -> Result<(), StreamError> {
        let frame = self.pack(frame);
        self.write_frame(&[frame]).await
    }

    async fn write_frame(&mut self, chunks: &[Bytes]) -> Result<(), StreamError> {
        let Some(stream) = &mut self.stream else { return Err(StreamError::Unexpected) };
        let len: usize = chunks.iter().map(Bytes::len).sum();
        let urgent = self.priority.load(Ordering::Relaxed) > 0 || len <= SMALL_FRAME_LEN;
        self.interrupted = None;
        self.is_mid_frame = true;
        self.written += len as u64;
        for mut rest in chunks.iter().cloned() {
            while !rest.is_empty() {
                let max_len = self.send_state.as_deref().map_or(MAX_WRITE_LEN, SendState::max_write_len);
                let mut len = rest.len().min(max_len).min(MAX_WRITE_LEN);
                let write = async {
                    if let Some(send_state) = &self.send_state {
                        len = send_state.acquire(len, urgent).await;
                    }
                    stream.write_chunk(rest.split_to(len)).await
                };
                tokio::time::timeout(STALL_TIMEOUT, write).await.map_err(|_| StreamError::Timeout)??;
            }
        }
        self.is_mid_frame = false;
        Ok(())
    }

    /// Total bytes of all frames, after compression.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Compresses a batch. Other frames and tiny batches (not `may_compress`) stay as they are, and cause no backoff.
    fn pack(&mut self, frame: Bytes) -> Bytes {
        let Some(effort) = self.send_state.as_ref().and_then(|send_state| send_state.effort()) else { return frame };
        if self.skip_compression > 0 {
            self.skip_compression -= 1;
            return frame;
        }
        if let Some(packed) = packed::pack(&frame, effort) {
            self.compression_backoff.reset();
            return packed;
        }
        if packed::may_compress(&frame) {
            self.skip_compression = self.compression_backoff.next_delay();
        }
        frame
    }

    /// Unwraps the stream, to continue in another protocol. Fails if a frame is only partly written.
    pub fn into_stream(mut self) -> Result<SendStream, StreamError> {
        self.stream.take().filter(|_| !self.is_mid_frame).ok_or(StreamError::Unexpected)
    }

    /// Streams of higher priority are sent first.
    pub fn set_priority(&self, priority: i32) {
        if let Some(stream) = &self.stream {
            let _ = stream.set_priority(priority);
            self.priority.store(priority, Ordering::Relaxed);
        }
    }

    /// Finishes the stream, and waits up to 2 s for the peer to acknowledge all data.
    pub async fn finish(mut self) {
        if let Some(stream) = &mut self.stream {
            let _ = stream.finish();
            let _ = tokio::time::timeout(Duration::from_secs(2), stream.stopped()).await;
        }
    }

    /// Resets the stream, which discards unsent data.
    pub fn reset(&mut self, code: CloseCode) {
        if let Some(stream) = &mut self.stream {
            let _ = stream.reset(VarInt::from_u32(code.code()));
        }
    }
}

/// Opens a stream for a request, with priority over all data.
pub async fn open(connection: &Connection) -> Result<(FrameWriter, FrameReader), StreamError> {
    let (send, recv) = connection.open_bi().await.map_err(|e| StreamError::Lost(e.to_string()))?;
    let writer = FrameWriter::on(connection, send);
    writer.set_priority(CONTROL_PRIORITY);
    Ok((writer, FrameReader { is_requester: true, ..FrameReader::on(connection, recv) }))
}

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

/// Resets both directions of a stream that was unwrapped for another protocol.
pub fn abort(send: &mut SendStream, recv: &mut RecvStream, code: CloseCode) {
    let code = VarInt::from_u32(code.code());
    let _ = recv.stop(code);
    let _ = send.reset(code);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_keeps_no_memory_of_a_frame() {
        let mut buffer = BytesMut::zeroed(300_000);
        assert_eq!(split_frame(&mut buffer, 300_000).len(), 300_000);
        assert!(!buffer.try_reclaim(1));
    }
}
