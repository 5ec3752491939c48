//! An in-memory bucket and streams, shared by these tests and the throughput example.

#![allow(dead_code, reason = "each user needs another part of it")]

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use iroh::endpoint::VarInt;
use iroh_blobs::util::{
    AsyncReadRecvStream, AsyncReadRecvStreamExtra, AsyncWriteSendStream, AsyncWriteSendStreamExtra, SendStream,
};
use parking_lot::Mutex;
use rhio_blobs::bucket::{
    BodyError, Bucket, BucketError, Condition, Content, Etag, Limits, ListedUpload, Object, ObjectMetadata, Page, Part,
    Upload, Written,
};
use rhio_blobs::hashing::Hasher;
use rhio_blobs::outboard::OutboardStore;
use rhio_blobs::serve::{self, BlobLocation, BlobRequest, Encoding, Sent, ServeError};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};

/// Responds without compression or pacing.
pub async fn respond(
    request: &BlobRequest,
    source: &BlobLocation,
    send: &mut impl SendStream,
) -> Result<Sent, ServeError> {
    serve::respond(Encoding::Plain, request, source, send, std::future::ready, |_| ()).await
}

/// The size of the bucket's reads. It is not a multiple of a group, so that reads straddle groups.
pub const PIECE_LEN: usize = 50_000;

/// Content without repetition.
pub fn content(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(b"transfer").finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// A read-only bucket with one object.
#[derive(Debug)]
pub struct MemoryBucket {
    pub content: Mutex<Bytes>,
    /// A read fails before this offset, as if the object was replaced.
    pub replaced_at: Option<u64>,
    /// The ranges that were read.
    pub reads: Mutex<Vec<Range<u64>>>,
    /// The bytes that readers have consumed.
    pub bytes_read: Arc<AtomicU64>,
}

impl MemoryBucket {
    pub fn new(content: Bytes) -> Self {
        let (reads, bytes_read) = (Mutex::default(), Arc::default());
        Self { content: Mutex::new(content), replaced_at: None, reads, bytes_read }
    }
}

fn unsupported<T>() -> Result<T, BucketError> {
    Err(BucketError::Unsuitable("this bucket can only be read".to_owned()))
}

#[async_trait]
impl Bucket for MemoryBucket {
    fn name(&self) -> &str {
        "memory"
    }

    fn limits(&self) -> Limits {
        Limits { min_part: 1, max_parts: 1, max_put: 0, max_copy: 0, max_buffered: 0 }
    }

    async fn check(&self) -> Result<(), BucketError> {
        Ok(())
    }

    async fn read(&self, _: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        if *version != etag() {
            return Err(BucketError::Changed);
        }
        self.reads.lock().push(range.clone());
        let whole = self.content.lock().clone();
        let content = whole.slice(range.start as usize..range.end as usize);
        let mut pieces = Vec::new();
        for start in (range.start..range.end).step_by(PIECE_LEN) {
            let end = range.end.min(start + PIECE_LEN as u64);
            if self.replaced_at.is_some_and(|at| at < end) {
                pieces.push(Err(BodyError("the object has changed".to_owned())));
                break;
            }
            pieces.push(Ok(content.slice((start - range.start) as usize..(end - range.start) as usize)));
        }
        let bytes_read = self.bytes_read.clone();
        let body = futures_util::stream::iter(pieces).inspect(move |piece| {
            bytes_read.fetch_add(piece.as_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
        });
        Ok(Content { len: range.end - range.start, body: Box::pin(body) })
    }

    async fn list(&self, _: Option<&str>) -> Result<Page, BucketError> {
        unsupported()
    }
    async fn head(&self, _: &ObjectKey) -> Result<Option<Object>, BucketError> {
        unsupported()
    }
    async fn put(
        &self,
        _: &ObjectKey,
        _: Content,
        _: &ObjectMetadata,
        _: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        unsupported()
    }
    async fn copy(
        &self,
        _: (&ObjectKey, &Etag),
        _: &ObjectKey,
        _: &ObjectMetadata,
        _: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        unsupported()
    }
    async fn delete(&self, _: &ObjectKey) -> Result<(), BucketError> {
        unsupported()
    }
    async fn begin(&self, _: &ObjectKey, _: &ObjectMetadata) -> Result<Upload, BucketError> {
        unsupported()
    }
    async fn put_part(&self, _: &Upload, _: u32, _: u64, _: Content) -> Result<Written<Part>, BucketError> {
        unsupported()
    }
    async fn parts(&self, _: &Upload) -> Result<Vec<Part>, BucketError> {
        unsupported()
    }
    async fn complete(&self, _: &Upload, _: &[Part], _: &Condition) -> Result<Written<Etag>, BucketError> {
        unsupported()
    }
    async fn abort(&self, _: &Upload) -> Result<(), BucketError> {
        unsupported()
    }
    async fn uploads(&self, _: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        unsupported()
    }
}

pub fn etag() -> Etag {
    Etag("1".to_owned())
}

/// A blob, the bucket that has it, and the folder that has its outboard.
pub struct Blob {
    pub data: Bytes,
    pub hash: BlobHash,
    pub bucket: Arc<MemoryBucket>,
    pub source: BlobLocation,
    pub store: OutboardStore,
    pub dir: tempfile::TempDir,
}

impl Blob {
    pub fn new(data: Bytes) -> Self {
        let bucket = MemoryBucket::new(data.clone());
        Self::with(data, bucket)
    }

    pub fn with(data: Bytes, bucket: MemoryBucket) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = OutboardStore::open(dir.path()).unwrap();
        let mut hasher = Hasher::new(store.draft());
        hasher.update(&data).unwrap();
        let hashed = hasher.finish().unwrap();
        let outboard = hashed.sink.keep(hashed.hash, hashed.size).unwrap();
        let bucket = Arc::new(bucket);
        let key = ObjectKey::new("key").unwrap();
        let source = BlobLocation { bucket: bucket.clone(), key, etag: etag(), content: None, outboard };
        Self { data, hash: hashed.hash, bucket, source, store, dir }
    }

    pub fn size(&self) -> u64 {
        self.data.len() as u64
    }
}

/// One end of a stream between two tasks.
#[derive(Debug)]
pub struct Pipe(pub DuplexStream);

impl AsyncReadRecvStreamExtra for Pipe {
    fn inner(&mut self) -> &mut (impl AsyncRead + Unpin + Send) {
        &mut self.0
    }
    fn stop(&mut self, _: VarInt) -> io::Result<()> {
        Ok(())
    }
    fn id(&self) -> u64 {
        0
    }
}

impl AsyncWriteSendStreamExtra for Pipe {
    fn inner(&mut self) -> &mut (impl AsyncWrite + Unpin + Send) {
        &mut self.0
    }
    fn reset(&mut self, _: VarInt) -> io::Result<()> {
        Ok(())
    }
    async fn stopped(&mut self) -> io::Result<Option<VarInt>> {
        Ok(None)
    }
    fn id(&self) -> u64 {
        0
    }
}

/// A stream from one task to another, `buffer` bytes long.
pub fn pipe(buffer: usize) -> (AsyncWriteSendStream<Pipe>, AsyncReadRecvStream<Pipe>) {
    let (send, recv) = tokio::io::duplex(buffer);
    (AsyncWriteSendStream::new(Pipe(send)), AsyncReadRecvStream::new(Pipe(recv)))
}

/// A stream that records what is sent.
#[derive(Clone, Debug, Default)]
pub struct RecordingStream(pub Arc<Mutex<Vec<u8>>>);

impl RecordingStream {
    pub fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock())
    }
}

impl SendStream for RecordingStream {
    async fn send_bytes(&mut self, bytes: Bytes) -> io::Result<()> {
        self.send(&bytes).await
    }
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.lock().extend_from_slice(bytes);
        Ok(())
    }
    async fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn reset(&mut self, _: VarInt) -> io::Result<()> {
        Ok(())
    }
    async fn stopped(&mut self) -> io::Result<Option<VarInt>> {
        Ok(None)
    }
    fn id(&self) -> u64 {
        0
    }
}
