//! Downloads a range of a blob (an object's content, named by its BLAKE3 hash) from a peer, and verifies it while it
//! arrives.
//!
//! The wire format is that of iroh-blobs. The response interleaves the content with the parent nodes of BLAKE3's hash
//! tree, each of which holds the hashes (chaining values) of its two children. Content is read directly into the output
//! buffer and verified there, one 16 KiB leaf (a group) at a time.

#![expect(clippy::indexing_slicing, reason = "the buffer is sliced at its length before a resize")]

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use bao_tree::iter::{BaoChunk, ResponseIter};
use bao_tree::{ChunkNum, ChunkRanges};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, stream};
use iroh::endpoint::{ConnectionError, ReadError, VarInt, WriteError};
use iroh_blobs::util::{RecvStream, SendStream};
use rhio_core::id::BlobHash;
use thiserror::Error;

use crate::chunks::InvalidChunk;
use crate::hashing::tree::{self, CHUNK, ChainingValue};
use crate::hashing::{GROUP, MAX_SIZE};
use crate::outboard::{Assembly, LeafWriter};
use crate::serve::request::encode_request;

/// The minimum size of every yielded piece but the last. Groups are batched because the consumer has a cost per piece.
const PIECE_LEN: usize = 64 * 1024;

/// Why a fetch failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum FetchError {
    /// The data does not match the hash. The stream is authenticated, so the peer is at fault.
    #[error("rejected data from the peer: hash mismatch at byte offset {offset}")]
    Violation {
        /// The offset in the blob; for a wrong parent node, that of the next expected content.
        offset: u64,
    },
    /// The peer reports another blob size than expected.
    #[error("rejected data from the peer: it reports a blob size of {claimed} bytes, expected {expected}")]
    Size {
        /// The size that the peer reports.
        claimed: u64,
        /// The size that the caller passed.
        expected: u64,
    },
    /// The peer sent bytes after the end of the response.
    #[error("rejected data from the peer: it sent more bytes than requested")]
    Excess,
    /// The response ended early. If nothing was received, the peer does not have the blob.
    #[error("the peer's response is truncated at byte offset {offset}")]
    Ended {
        /// The offset in the blob.
        offset: u64,
    },
    /// The peer reset or stopped the stream.
    #[error("the peer reset the QUIC stream (code {code})")]
    Reset {
        /// The peer's error code.
        code: u64,
    },
    /// The connection or the stream failed.
    #[error("connection to the peer lost: {reason}")]
    Lost {
        /// The code that the peer closed the connection with.
        code: Option<u64>,
        /// The error message.
        reason: String,
    },
    /// The caller passed an invalid range.
    #[error("invalid byte range {start}..{end} for a blob of {size} bytes")]
    Range {
        /// The start offset.
        start: u64,
        /// The exclusive end offset.
        end: u64,
        /// The blob's size.
        size: u64,
    },
}

impl FetchError {
    /// Whether the peer has violated the protocol. A size mismatch counts: either the peer or the blob's publisher is
    /// wrong.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Violation { .. } | Self::Size { .. } | Self::Excess)
    }
}

/// Verified content in order. It ends with the range or with the first error.
pub type Fetch = Pin<Box<dyn Stream<Item = Result<Bytes, FetchError>> + Send>>;

/// Requests a range and yields exactly its bytes, in pieces of at most 64 KiB plus one group. The streams may have
/// carried the caller's own frames before. The range must start at a multiple of 16 KiB and end at one or at the blob's
/// end. It may be empty only for an empty blob, whose hash is verified too. Nothing is sent until the stream is polled.
///
/// Every yielded byte is verified against the hash, even before an error. After the last one, the stream waits for the
/// peer's end of stream to detect excess bytes; a caller that has the whole range need not wait. There is no timeout,
/// so the caller must set one.
///
/// The verified groups are added to `assembly` without hashing them again. It has all of them once the stream has ended
/// or is dropped.
pub fn fetch(
    recv: impl RecvStream + 'static,
    send: impl SendStream + 'static,
    hash: BlobHash,
    size: u64,
    range: Range<u64>,
    assembly: Option<Arc<Assembly>>,
) -> Fetch {
    let leaves = assembly.map(|assembly| LeafWriter::new(assembly, range.start));
    run(Step::Request { recv, send: RequestStream(Some(send)), hash, size, range, leaves })
}

/// The first half of [`fetch`], for a caller that reads frames of its own before the response.
pub async fn request(
    send: impl SendStream,
    hash: BlobHash,
    size: u64,
    range: Range<u64>,
) -> Result<Requested, FetchError> {
    RequestStream(Some(send)).send_request(encode_range(hash, size, &range)).await.map_err(connection_error)?;
    Ok(Requested { hash, size, range })
}

/// A request that has been sent.
pub struct Requested {
    hash: BlobHash,
    size: u64,
    range: Range<u64>,
}

impl Requested {
    /// The second half of [`fetch`]. The request is already sent, so there is no send stream (`None`).
    pub fn read(self, recv: impl RecvStream + 'static) -> Fetch {
        let Self { hash, size, range } = self;
        let send = RequestStream::<iroh::endpoint::SendStream>(None);
        run(Step::Request { recv, send, hash, size, range, leaves: None })
    }
}

fn encode_range(hash: BlobHash, size: u64, range: &Range<u64>) -> Vec<u8> {
    encode_request(hash, range.start / CHUNK as u64, (size > 0).then_some(range.end.div_ceil(CHUNK as u64)))
}

/// Requests a whole blob of unknown size, and returns the size that the peer reports. The size is verified only by the
/// last byte of content. See [`fetch`] for the rest.
///
/// # Errors
/// If the peer does not have the blob, or reports a size above [`MAX_SIZE`].
pub async fn fetch_whole<R, W>(recv: R, send: W, hash: BlobHash) -> Result<(u64, Fetch), FetchError>
where
    R: RecvStream + 'static,
    W: SendStream + 'static,
{
    let request = encode_request(hash, 0, None);
    let (recv, size) = exchange(recv, RequestStream(Some(send)), request, 0).await?;
    if size > MAX_SIZE {
        return Err(FetchError::Range { start: 0, end: size, size });
    }
    let response = Response::new(recv, hash, size, 0, ChunkRanges::all());
    Ok((size, run(Step::<R, W>::Read(response))))
}

fn run<R, W>(step: Step<R, W>) -> Fetch
where
    R: RecvStream + 'static,
    W: SendStream + 'static,
{
    Box::pin(stream::unfold(step, |step| async move {
        match step {
            Step::Request { recv, send, hash, size, range, leaves } => {
                match Response::begin(recv, send, hash, size, range).await {
                    Ok(response) => Response { leaves, ..response }.next().await,
                    Err(error) => Some((Err(error), Step::Failed(None))),
                }
            }
            Step::Read(response) => response.next().await,
            Step::Failed(error) => error.map(|error| (Err(error), Step::Failed(None))),
        }
    }))
}

/// Sends a request, and reads the size that the response begins with.
async fn exchange<R: RecvStream>(
    mut recv: R,
    send: RequestStream<impl SendStream>,
    request: Vec<u8>,
    start: u64,
) -> Result<(R, u64), FetchError> {
    send.send_request(request).await.map_err(connection_error)?;
    let mut claimed = [0; 8];
    recv.recv_exact(&mut claimed).await.map_err(|error| read_error(error, start))?;
    Ok((recv, u64::from_le_bytes(claimed)))
}

/// A stream whose request has not been sent yet. It is reset on drop, because a plain drop finishes it cleanly and the
/// peer would treat the empty request as a protocol violation.
struct RequestStream<W: SendStream>(Option<W>);

impl<W: SendStream> RequestStream<W> {
    async fn send_request(mut self, request: Vec<u8>) -> io::Result<()> {
        if let Some(send) = &mut self.0 {
            send.send_bytes(request.into()).await?;
            send.sync().await?;
        }
        // The request ends with its stream.
        self.0 = None;
        Ok(())
    }
}

impl<W: SendStream> Drop for RequestStream<W> {
    fn drop(&mut self) {
        if let Some(send) = &mut self.0 {
            // This fails only if the stream is already closed.
            let _ = send.reset(VarInt::from_u32(0));
        }
    }
}

enum Step<R, W: SendStream> {
    Request {
        recv: R,
        send: RequestStream<W>,
        hash: BlobHash,
        size: u64,
        range: Range<u64>,
        leaves: Option<LeafWriter>,
    },
    Read(Response<R>),
    Failed(Option<FetchError>),
}

struct Response<R> {
    recv: R,
    /// The remaining parent nodes and leaves, in wire order.
    items: ResponseIter,
    /// A stack of the verified chaining values of the remaining subtrees.
    expected: Vec<ChainingValue>,
    /// Verified content that has not been yielded yet.
    piece: BytesMut,
    /// The blob offset of the next content.
    offset: u64,
    /// Receives the chaining value of each verified group.
    leaves: Option<LeafWriter>,
}

impl<R: RecvStream> Response<R> {
    async fn begin(
        recv: R,
        send: RequestStream<impl SendStream>,
        hash: BlobHash,
        size: u64,
        range: Range<u64>,
    ) -> Result<Self, FetchError> {
        let aligned = |offset: u64| offset.is_multiple_of(GROUP as u64);
        let Range { start, end } = range;
        let ordered = if size == 0 { start == 0 && end == 0 } else { start < end };
        if !ordered || end > size || size > MAX_SIZE || !aligned(start) || !(aligned(end) || end == size) {
            return Err(FetchError::Range { start, end, size });
        }
        let first = start / CHUNK as u64;
        let last = end.div_ceil(CHUNK as u64);
        // The tree traversal needs a range without an end if it includes the last chunk. The request on the wire does
        // have an end, so that a peer with a longer blob sends no more. Only the request for the empty blob has none,
        // because `0..0` would select nothing.
        let ranges = if end == size {
            ChunkRanges::from(ChunkNum(first)..)
        } else {
            ChunkRanges::from(ChunkNum(first)..ChunkNum(last))
        };
        let request = encode_range(hash, size, &range);
        let (recv, claimed) = exchange(recv, send, request, start).await?;
        if claimed != size {
            return Err(FetchError::Size { claimed, expected: size });
        }
        Ok(Self::new(recv, hash, size, start, ranges))
    }

    /// Starts reading after the size prefix.
    fn new(recv: R, hash: BlobHash, size: u64, start: u64, ranges: ChunkRanges) -> Self {
        Self {
            recv,
            items: ResponseIter::new(tree::tree(size), ranges),
            expected: vec![*hash.as_bytes()],
            piece: BytesMut::new(),
            offset: start,
            leaves: None,
        }
    }

    async fn next<W: SendStream>(mut self) -> Option<(Result<Bytes, FetchError>, Step<R, W>)> {
        match self.fill().await {
            Ok(()) if self.piece.is_empty() => {
                let rest = self.recv.recv_bytes(1).await;
                // The whole range is verified, so only excess bytes can still be an error.
                rest.is_ok_and(|rest| !rest.is_empty()).then_some((Err(FetchError::Excess), Step::Failed(None)))
            }
            Ok(()) => {
                let piece = self.piece.split().freeze();
                Some((Ok(piece), Step::Read(self)))
            }
            Err(error) if self.piece.is_empty() => Some((Err(error), Step::Failed(None))),
            Err(error) => Some((Ok(self.piece.freeze()), Step::Failed(Some(error)))),
        }
    }

    /// Reads and verifies until the piece is full or the response ends. After an error, the piece holds the verified
    /// prefix.
    async fn fill(&mut self) -> Result<(), FetchError> {
        while self.piece.len() < PIECE_LEN {
            let Some(item) = self.items.next() else { break };
            // The traversal never pops more than was pushed.
            let expected = self.expected.pop().unwrap_or_default();
            match item {
                BaoChunk::Parent { is_root, left, right, .. } => {
                    let mut pair = [[0; 32]; 2];
                    let read = self.recv.recv_exact(pair.as_flattened_mut()).await;
                    read.map_err(|error| read_error(error, self.offset))?;
                    if tree::parent(&pair[0], &pair[1], is_root) != expected {
                        return Err(FetchError::Violation { offset: self.offset });
                    }
                    self.expected.extend(right.then_some(pair[1]));
                    self.expected.extend(left.then_some(pair[0]));
                }
                BaoChunk::Leaf { start_chunk, size, is_root, .. } => {
                    let old = self.piece.len();
                    if old == 0 {
                        self.piece.reserve(PIECE_LEN + GROUP);
                    }
                    self.piece.resize(old + size, 0);
                    let read = self.recv.recv_exact(&mut self.piece[old..]).await;
                    let verified = match read {
                        Err(error) => Err(read_error(error, self.offset)),
                        Ok(()) if tree::subtree(start_chunk.0, &self.piece[old..], is_root) == expected => Ok(()),
                        Ok(()) => Err(FetchError::Violation { offset: self.offset }),
                    };
                    if verified.is_err() {
                        self.piece.truncate(old);
                    }
                    verified?;
                    self.leaves.iter_mut().for_each(|leaves| leaves.push(expected));
                    self.offset += size as u64;
                }
            }
        }
        Ok(())
    }
}

/// Classifies a read error. An early end is `UnexpectedEof`, or `InvalidData` from iroh in the middle of an exact read.
/// `InvalidChunk` means that a compressed response cannot be decoded.
fn read_error(error: io::Error, offset: u64) -> FetchError {
    match error.kind() {
        _ if error.get_ref().is_some_and(|error| error.is::<InvalidChunk>()) => FetchError::Violation { offset },
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => FetchError::Ended { offset },
        _ => connection_error(error),
    }
}

fn connection_error(error: io::Error) -> FetchError {
    let inner = error.get_ref();
    let connection = match (inner.and_then(|e| e.downcast_ref()), inner.and_then(|e| e.downcast_ref())) {
        (Some(ReadError::Reset(code)), _) | (_, Some(WriteError::Stopped(code))) => {
            return FetchError::Reset { code: code.into_inner() };
        }
        (Some(ReadError::ConnectionLost(connection)), _) | (_, Some(WriteError::ConnectionLost(connection))) => {
            Some(connection)
        }
        _ => None,
    };
    let code = match connection {
        Some(ConnectionError::ApplicationClosed(close)) => Some(close.error_code.into_inner()),
        _ => None,
    };
    FetchError::Lost { code, reason: error.to_string() }
}
