//! Serves ranges of a blob (an object's content, named by its BLAKE3 hash) to a peer, in the iroh-blobs protocol. The
//! content comes from a bucket, and the hashes that prove it from the outboard, the blob's cached hash tree.
//!
//! A response is the blob's size (8 bytes, little endian), followed in pre-order by every parent node that the ranges
//! touch and the content of every leaf. A parent is the two 32-byte hashes (chaining values) of its children, and a
//! leaf is a group of 16 BLAKE3 chunks of 1 KiB. A partly requested group is sent as its inner parents and chunks.
//!
//! Parents and content are verified before they are sent. Hashing costs a fraction of encrypting and sending, and a
//! corrupt cache or object is then detected here instead of being reported by a peer as a violation. Only content that
//! has stayed in memory since it was hashed is not hashed again.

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
use crate::hashing::tree::{self, CHUNK, ChainingValue, GROUP_CHUNKS, GROUP_LEVEL};
use crate::memory::InMemory;
use crate::outboard::{Outboard, PairCache};

mod local;
mod reader;
pub(crate) mod request;

pub use iroh_blobs::util::SendStream;
pub use local::LocalRead;
use reader::RangeReader;
pub use request::{BlobRequest, MAX_RANGES, MAX_REQUEST_LEN, RequestError, decode_request};

/// The bytes in one write to the stream. Larger writes are cheaper, but delay the first byte.
const WRITE_LEN: usize = 64 * 1024;
const _: () = assert!(WRITE_LEN + GROUP <= chunks::MAX_LEN, "one write is one chunk");
/// The timeout of one write. It is long because other streams may have priority on a slow link.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// The source from which a blob is served.
#[derive(Clone, Debug)]
pub struct BlobLocation {
    /// The bucket that holds the object.
    pub bucket: Arc<dyn Bucket>,
    /// The key of the object whose content is the blob.
    pub key: ObjectKey,
    /// The version of the object that was hashed.
    pub etag: Etag,
    /// The content, if it has stayed in memory since it was hashed. It is then served without a read or verification.
    pub content: Option<Arc<InMemory>>,
    /// The blob's hash, size and hash tree.
    pub outboard: Outboard,
}

/// The size of a sent response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Bytes of content.
    pub content: u64,
    /// Total bytes: size prefix, parents and content.
    pub total: u64,
}

/// Why a response was not sent, or not completed.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The request could not be read.
    #[error("failed to receive the blob request: {0}")]
    Receive(io::Error),
    /// The request is invalid or unsupported.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The caller passed a source for another blob than the requested one.
    #[error("rejected a request for a different blob")]
    OtherBlob,
    /// The outboard is unreadable or corrupt. The caller should remove and rebuild it.
    #[error("cannot use the cached hash tree: {0}")]
    Outboard(String),
    /// The object's content does not match its hash, although its version is unchanged.
    #[error("the object no longer matches its hash at byte offset {offset}")]
    Content {
        /// The offset of the corrupt group.
        offset: u64,
    },
    /// The object cannot be read; [`BucketError::Changed`] if it has another version now.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The object's content failed or ended early.
    #[error("failed to read the object: {0}")]
    Body(BodyError),
    /// The write to the peer failed or timed out.
    #[error("failed to send the blob response: {0}")]
    Send(io::Error),
}

/// Reads a request up to the end of the stream.
pub async fn read_request(recv: &mut impl RecvStream) -> Result<BlobRequest, ServeError> {
    let bytes = recv.recv_bytes(MAX_REQUEST_LEN + 1).await.map_err(ServeError::Receive)?;
    Ok(decode_request(&bytes)?)
}

/// How a response is sent.
#[derive(Clone, Copy)]
pub enum Encoding<'a> {
    /// As iroh-blobs sends it.
    Plain,
    /// In the frames of [`chunks`]. For each one, the function returns the zstd effort, or `None` for no compression.
    Chunks(&'a (dyn Fn() -> Option<Effort> + Sync)),
}

/// Sends the response, and leaves the stream open: drop it to finish, or reset it with an error code after a failure.
/// Everything sent before an error is verified. Memory is bounded by the read-ahead of eight chunks and one write, for
/// any blob size, and a peer that does not read applies backpressure. Adjacent groups share one bucket read.
///
/// Before each write, `pace` is called with the number of ready bytes. It waits for send capacity, and returns how many
/// may be sent. It and [`Sent::total`] count encoded bytes. After each write, `progress` is called with the bytes of
/// content in it.
///
/// # Errors
/// If the outboard, the bucket, the content or the stream fails, or a write blocks for ten minutes. The response is
/// then incomplete.
pub async fn respond<W: SendStream, T: Future<Output = usize> + Send>(
    encoding: Encoding<'_>,
    request: &BlobRequest,
    source: &BlobLocation,
    send: &mut W,
    pace: impl Fn(usize) -> T + Send + Sync,
    progress: impl Fn(u64) + Send + Sync,
) -> Result<Sent, ServeError> {
    let outboard = &source.outboard;
    if request.hash != outboard.hash() {
        return Err(ServeError::OtherBlob);
    }
    let ranges = truncate_ranges(&request.ranges, outboard.size());
    let mut response = Response {
        outboard,
        pair_cache: PairCache::default(),
        reader: RangeReader::new(source, groups(ranges, outboard.size())),
        out: BytesMut::new(),
        expected: vec![*outboard.hash().as_bytes()],
        group: BytesMut::new(),
        group_start: None,
        content: 0,
    };
    let header_len = if matches!(encoding, Encoding::Plain) { 0 } else { chunks::HEADER_LEN };
    let mut items = ResponseIterRef::new(outboard.tree(), ranges).peekable();
    let mut encoder = Encoder::default();
    // A small blob gets a small buffer, with space for its size and its parents: at most 64 bytes for each chunk.
    let capacity = (outboard.size() + outboard.size() / 16 + 8).min((WRITE_LEN + GROUP) as u64) as usize;
    let mut total = 0;
    while total == 0 || items.peek().is_some() {
        let content_before = response.content;
        response.out.reserve(header_len + capacity);
        response.out.resize(header_len, 0);
        if total == 0 {
            response.out.extend_from_slice(&outboard.size().to_le_bytes());
        }
        while let Some(item) = items.next_if(|_| response.out.len() < header_len + WRITE_LEN) {
            response.add(item).await?;
        }
        let out = match encoding {
            Encoding::Plain => response.out.split().freeze(),
            Encoding::Chunks(effort) => encoder.encode(response.out.split(), effort()).await,
        };
        total += out.len() as u64;
        write(out, send, &pace).await?;
        progress(response.content - content_before);
    }
    send.sync().await.map_err(ServeError::Send)?;
    Ok(Sent { content: response.content, total })
}

/// Writes all of `out`, in the amounts that `pace` grants.
async fn write<W: SendStream, T: Future<Output = usize> + Send>(
    mut out: Bytes,
    send: &mut W,
    pace: &(impl Fn(usize) -> T + Send + Sync),
) -> Result<(), ServeError> {
    while !out.is_empty() {
        let writing = async {
            let len = pace(out.len()).await.clamp(1, out.len());
            send.send_bytes(out.split_to(len)).await
        };
        let written = tokio::time::timeout(WRITE_TIMEOUT, writing).await;
        written.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(ServeError::Send)?;
    }
    Ok(())
}

struct Response<'a> {
    outboard: &'a Outboard,
    pair_cache: PairCache,
    reader: RangeReader,
    /// The bytes of the next write.
    out: BytesMut,
    /// A stack of the verified chaining values of the remaining subtrees.
    expected: Vec<ChainingValue>,
    /// The content of the current group, if only a part of it is sent.
    group: BytesMut,
    /// That group's first chunk.
    group_start: Option<u64>,
    content: u64,
}

impl Response<'_> {
    async fn add(&mut self, item: BaoChunk) -> Result<(), ServeError> {
        // The traversal never pops more than was pushed.
        let expected = self.expected.pop().unwrap_or_default();
        match item {
            BaoChunk::Parent { node, is_root, left, right, .. } if node.level() >= GROUP_LEVEL => {
                let pair = self.outboard.verified_pair(node, is_root, expected, &mut self.pair_cache);
                self.add_parent(&pair.map_err(ServeError::Outboard)?, left, right);
            }
            BaoChunk::Parent { node, is_root, left, right, .. } => {
                let chunks = node.chunk_range();
                let start = chunks.start.0;
                let mid = node.mid().0;
                let data = self.part(start, (chunks.end.0 - start) as usize * CHUNK).await?;
                let (first, second) = data.split_at_checked((mid - start) as usize * CHUNK).unwrap_or((data, &[]));
                let pair = (tree::subtree(start, first, false), tree::subtree(mid, second, false));
                if tree::parent(&pair.0, &pair.1, is_root) != expected {
                    return Err(content_mismatch(start));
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
                if !self.reader.is_in_memory() && tree::subtree(start, &self.out[old..], is_root) != expected {
                    return Err(content_mismatch(start));
                }
                self.content += size as u64;
            }
        }
        Ok(())
    }

    /// Sends a parent. `left` and `right` say which of its children the response includes, and so must be verified.
    fn add_parent(&mut self, pair: &(ChainingValue, ChainingValue), left: bool, right: bool) {
        let (first, second) = pair;
        self.out.extend_from_slice(first);
        self.out.extend_from_slice(second);
        self.expected.extend(right.then_some(*second));
        self.expected.extend(left.then_some(*first));
    }

    /// The length of the group that starts at this chunk; 0 if none does.
    fn group_len(&self, chunk: u64) -> usize {
        if chunk.is_multiple_of(GROUP_CHUNKS) {
            (self.outboard.size().saturating_sub(chunk * CHUNK as u64)).min(GROUP as u64) as usize
        } else {
            0
        }
    }

    /// Up to `len` bytes from this chunk on, within its group.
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

fn content_mismatch(chunk: u64) -> ServeError {
    ServeError::Content { offset: (chunk - chunk % GROUP_CHUNKS) * CHUNK as u64 }
}

/// The merged byte ranges of all groups that the truncated ranges touch.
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
