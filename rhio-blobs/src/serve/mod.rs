//! The provider's side of the iroh-blobs protocol: answers a request for ranges of one blob from a bucket and an outboard.
//!
//! A response is the blob's size (8 bytes, little endian) and then, from the root down and from left to right, the 64
//! bytes of every parent that the ranges touch and the content of every leaf. A leaf is a group of 16 KiB; where a group
//! is wanted in part, its parents and chunks are sent one by one.
//!
//! Everything is verified before it is sent, parents and content alike: hashing costs a fraction of what encryption and
//! sending cost, and it is us who notice that a cache or an object is damaged, not a peer who would have to blame us. Only
//! content that is in memory since it was hashed is not hashed again.

#![expect(clippy::indexing_slicing, reason = "ranges are cut to the group that was read")]

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bao_tree::io::sync::truncate_ranges;
use bao_tree::iter::{BaoChunk, ResponseIterRef};
use bao_tree::{ChunkNum, ChunkRangesRef};
use bytes::{Bytes, BytesMut};
use iroh_blobs::util::RecvStream;
use rhio_core::object::ObjectKey;
use rhio_core::wire::packed::Effort;
use thiserror::Error;

use crate::bucket::{BodyError, Bucket, BucketError, Etag};
use crate::chunks::{self, Encoder};
use crate::hashing::GROUP;
use crate::hashing::tree::{self, CHUNK, Cv, GROUP_CHUNKS, GROUP_LEVEL};
use crate::memory::InMemory;
use crate::outboard::{Outboard, ReadPairs};

mod local;
mod reader;
pub(crate) mod request;

pub use iroh_blobs::util::SendStream;
#[doc(hidden)]
pub use local::LocalRead;
use reader::RangeReader;
pub use request::{BlobRequest, MAX_RANGES, MAX_REQUEST_LEN, RequestError, decode_request};

/// Bytes that go to the stream at once: fewer, larger writes are cheaper, and a peer waits for no more than this.
const WRITE: usize = 64 * 1024;
const _: () = assert!(WRITE + GROUP <= chunks::MAX_LEN, "one write is one chunk");
/// How long a peer may take for what is written at once. Generous: on a thin link others may go first for long.
const STANDSTILL: Duration = Duration::from_secs(600);

/// Where a blob is.
#[derive(Clone, Debug)]
pub struct BlobLocation {
    /// The bucket.
    pub bucket: Arc<dyn Bucket>,
    /// The object that has the blob as its content.
    pub key: ObjectKey,
    /// The version of the object that was hashed.
    pub etag: Etag,
    /// The content, when it is in memory since it was hashed: then the bucket is not asked, and nothing is verified again.
    pub content: Option<Arc<InMemory>>,
    /// The blob's hash, size and hash tree.
    pub outboard: Outboard,
}

/// What a response took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Bytes of content.
    pub content: u64,
    /// Bytes in all: size, parents and content.
    pub total: u64,
}

/// Why a request was not answered, or not to its end.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The request could not be read.
    #[error("failed to receive the blob request: {0}")]
    Receive(io::Error),
    /// The peer asks for what it may not ask for.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The source is another blob than the request's. The caller's mistake.
    #[error("rejected a request for a different blob")]
    OtherBlob,
    /// The outboard can't be read or is damaged. It is to be removed and made anew.
    #[error("cannot use the cached hash tree: {0}")]
    Outboard(String),
    /// The object's content is not what was hashed, though its version says so.
    #[error("the object no longer matches its hash at byte offset {offset}")]
    Content {
        /// Where the group begins that is wrong.
        offset: u64,
    },
    /// The bucket does not give the object; [`BucketError::Changed`] when it is another now.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The bucket did not give all of the content.
    #[error("failed to read the object: {0}")]
    Body(BodyError),
    /// The peer does not take the response.
    #[error("failed to send the blob response: {0}")]
    Send(io::Error),
}

/// Reads a request to its end, which is the end of the stream.
///
/// # Errors
/// When it does not arrive, is too long, or is not one that is answered here.
pub async fn read_request(recv: &mut impl RecvStream) -> Result<BlobRequest, ServeError> {
    let bytes = recv.recv_bytes(MAX_REQUEST_LEN + 1).await.map_err(ServeError::Receive)?;
    Ok(decode_request(&bytes)?)
}

/// Sends the response. The stream is left open: dropped it ends well, and after an error it is to be reset with a code
/// that tells the peer why. Everything that was sent until an error is right. Memory is bounded by what is read ahead
/// (eight pieces of the bucket's) and written at once, whatever the blob's size; a peer that does not read stops the
/// reading. The object is read with one request for each contiguous range of groups.
///
/// # Errors
/// When the outboard, the bucket, the content or the stream fails, or the peer takes nothing for ten minutes. The response is
/// incomplete then.
pub async fn respond<W: SendStream>(
    request: &BlobRequest,
    source: &BlobLocation,
    send: &mut W,
) -> Result<Sent, ServeError> {
    respond_in_turn(request, source, send, std::future::ready).await
}

/// The same, waiting before each write for `turn`: it is told how many bytes are ready, and says how many of them to write.
///
/// # Errors
/// As [`respond`].
pub async fn respond_in_turn<W: SendStream, T: Future<Output = usize> + Send>(
    request: &BlobRequest,
    source: &BlobLocation,
    send: &mut W,
    turn: impl Fn(usize) -> T + Send + Sync,
) -> Result<Sent, ServeError> {
    respond_as(Encoding::Plain, request, source, send, turn).await
}

/// How a response is sent.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub enum Encoding<'a> {
    /// As iroh-blobs sends it.
    Plain,
    /// In [`chunks`]. The function is asked for each whether to compress it.
    Chunks(&'a (dyn Fn() -> Option<Effort> + Sync)),
}

/// [`respond_in_turn`] in an encoding. Turns and [`Sent::total`] count encoded bytes.
///
/// # Errors
/// As [`respond`].
#[doc(hidden)]
pub async fn respond_as<W: SendStream, T: Future<Output = usize> + Send>(
    encoding: Encoding<'_>,
    request: &BlobRequest,
    source: &BlobLocation,
    send: &mut W,
    turn: impl Fn(usize) -> T + Send + Sync,
) -> Result<Sent, ServeError> {
    let outboard = &source.outboard;
    if request.hash != outboard.hash() {
        return Err(ServeError::OtherBlob);
    }
    let ranges = truncate_ranges(&request.ranges, outboard.size());
    let mut response = Response {
        outboard,
        neighbours: ReadPairs::default(),
        reader: RangeReader::new(source, groups(ranges, outboard.size())),
        out: BytesMut::new(),
        expected: vec![*outboard.hash().as_bytes()],
        group: BytesMut::new(),
        group_start: None,
        content: 0,
    };
    let header_len = if matches!(encoding, Encoding::Plain) { 0 } else { chunks::HEADER_LEN };
    let (mut items, mut encoder) = (ResponseIterRef::new(outboard.tree(), ranges).peekable(), Encoder::default());
    let mut total = 0;
    while total == 0 || items.peek().is_some() {
        response.out.reserve(header_len + WRITE + GROUP);
        response.out.resize(header_len, 0);
        if total == 0 {
            response.out.extend_from_slice(&outboard.size().to_le_bytes());
        }
        while let Some(item) = items.next_if(|_| response.out.len() < header_len + WRITE) {
            response.add(item).await?;
        }
        let out = match encoding {
            Encoding::Plain => response.out.split().freeze(),
            Encoding::Chunks(effort) => encoder.encode(response.out.split(), effort()).await,
        };
        total += out.len() as u64;
        write(out, send, &turn).await?;
    }
    send.sync().await.map_err(ServeError::Send)?;
    Ok(Sent { content: response.content, total })
}

/// Writes all of this, as much in each turn as it allows.
async fn write<W: SendStream, T: Future<Output = usize> + Send>(
    mut out: Bytes,
    send: &mut W,
    turn: &(impl Fn(usize) -> T + Send + Sync),
) -> Result<(), ServeError> {
    while !out.is_empty() {
        let writing = async {
            let len = turn(out.len()).await.clamp(1, out.len());
            send.send_bytes(out.split_to(len)).await
        };
        let written = tokio::time::timeout(STANDSTILL, writing).await;
        written.unwrap_or_else(|late| Err(late.into())).map_err(ServeError::Send)?;
    }
    Ok(())
}

/// A response that is being made.
struct Response<'a> {
    outboard: &'a Outboard,
    neighbours: ReadPairs,
    reader: RangeReader,
    /// What is to be sent next.
    out: BytesMut,
    /// Verified chaining values of what comes, the next one last.
    expected: Vec<Cv>,
    /// The group that is sent in part.
    group: BytesMut,
    /// Where it begins.
    group_start: Option<u64>,
    content: u64,
}

impl Response<'_> {
    async fn add(&mut self, item: BaoChunk) -> Result<(), ServeError> {
        // The tree's traversal asks for no more than was pushed.
        let expected = self.expected.pop().unwrap_or_default();
        match item {
            BaoChunk::Parent { node, is_root, left, right, .. } if node.level() >= GROUP_LEVEL => {
                let pair = self.outboard.pair(node, &mut self.neighbours);
                let pair = pair.map_err(|error| ServeError::Outboard(error.to_string()))?;
                if tree::parent(&pair.0, &pair.1, is_root) != expected {
                    return Err(ServeError::Outboard(format!("parent node {node} is corrupt")));
                }
                self.add_parent(&pair, left, right);
            }
            BaoChunk::Parent { node, is_root, left, right, .. } => {
                let chunks = node.chunk_range();
                let (start, mid) = (chunks.start.0, node.mid().0);
                let data = self.part(start, (chunks.end.0 - start) as usize * CHUNK).await?;
                let (first, second) = data.split_at_checked((mid - start) as usize * CHUNK).unwrap_or((data, &[]));
                let pair = (tree::subtree(start, first, false), tree::subtree(mid, second, false));
                if tree::parent(&pair.0, &pair.1, is_root) != expected {
                    return Err(damaged(start));
                }
                self.add_parent(&pair, left, right);
            }
            BaoChunk::Leaf { start_chunk: ChunkNum(start), size, is_root, .. } => {
                let old = self.out.len();
                if size == self.group_len(start) {
                    self.reader.read(size, &mut self.out).await?;
                } else {
                    self.part(start, size).await?;
                    let offset = (start % GROUP_CHUNKS) as usize * CHUNK;
                    self.out.extend_from_slice(&self.group[offset..offset + size]);
                }
                if !self.reader.is_held() && tree::subtree(start, &self.out[old..], is_root) != expected {
                    return Err(damaged(start));
                }
                self.content += size as u64;
            }
        }
        Ok(())
    }

    fn add_parent(&mut self, (first, second): &(Cv, Cv), left: bool, right: bool) {
        self.out.extend_from_slice(first);
        self.out.extend_from_slice(second);
        if right {
            self.expected.push(*second);
        }
        if left {
            self.expected.push(*first);
        }
    }

    /// Bytes of the group that begins at a chunk; 0 where none does.
    fn group_len(&self, chunk: u64) -> usize {
        if chunk.is_multiple_of(GROUP_CHUNKS) {
            (self.outboard.size().saturating_sub(chunk * CHUNK as u64)).min(GROUP as u64) as usize
        } else {
            0
        }
    }

    /// At most `len` bytes from a chunk on, of the group that it is in.
    async fn part(&mut self, chunk: u64, len: usize) -> Result<&[u8], ServeError> {
        let offset = (chunk % GROUP_CHUNKS) as usize;
        let start = chunk - offset as u64;
        if self.group_start != Some(start) {
            self.group.clear();
            self.reader.read(self.group_len(start), &mut self.group).await?;
            self.group_start = Some(start);
        }
        let from = (offset * CHUNK).min(self.group.len());
        Ok(&self.group[from..from.saturating_add(len).min(self.group.len())])
    }
}

fn damaged(chunk: u64) -> ServeError {
    ServeError::Content { offset: (chunk - chunk % GROUP_CHUNKS) * CHUNK as u64 }
}

/// The bytes of all groups that truncated ranges touch, as few ranges as possible.
fn groups(ranges: &ChunkRangesRef, size: u64) -> Vec<Range<u64>> {
    let last = ChunkNum::chunks(size).0.saturating_sub(1);
    let mut groups: Vec<Range<u64>> = Vec::new();
    for range in ranges.boundaries().chunks(2) {
        let &[start, ref end @ ..] = range else { continue };
        let start = start.0.min(last) / GROUP_CHUNKS * GROUP as u64;
        let end = end.first().map_or(size, |end| end.0.div_ceil(GROUP_CHUNKS).saturating_mul(GROUP as u64).min(size));
        match groups.last_mut() {
            Some(before) if start <= before.end => before.end = before.end.max(end),
            _ if start < end => groups.push(start..end),
            _ => {}
        }
    }
    groups
}
