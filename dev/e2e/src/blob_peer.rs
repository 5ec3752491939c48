//! A scripted bucket peer. It signs catalogs, and sends correct or corrupt content.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use iroh::endpoint::{RecvStream, SendStream, VarInt};
use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_blobs::bucket::folder::FolderRoot;
use rhio_blobs::bucket::{Bucket, Condition, Content, ObjectMetadata};
use rhio_blobs::chunks;
use rhio_blobs::hashing::Hasher;
use rhio_blobs::outboard::OutboardStore;
use rhio_blobs::serve::{BlobLocation, BlobRequest, Encoding, read_request, respond};
use rhio_core::id::BlobHash;
use rhio_core::log::body::Body;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::log::total::Total;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, RetainedRange, SignedGrant};
use rhio_core::wire::{Batch, CloseCode, Frame, LogState, Pull};
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use rhio_net::protocol::{content, resume};
use rhio_net::stream::{FrameReader, FrameWriter};
use tempfile::TempDir;

use super::SOON;

/// A catalog that a test signs itself.
#[derive(Clone)]
pub struct CatalogLog {
    pub key: SigningKey,
    pub descriptor: LogDescriptor,
    pub head: Option<Head>,
    pub total: Total,
    pub operations: Vec<Operation>,
}

impl CatalogLog {
    /// An empty catalog.
    pub fn of(key: &SigningKey, bucket: &str) -> Self {
        let descriptor = LogDescriptor::bucket(key.verifying_key().into(), 1_700_000_000_000, bucket);
        Self { key: key.clone(), descriptor, head: None, total: Total::default(), operations: Vec::new() }
    }

    /// Signs the next operation without appending it.
    pub fn next(&self, entries: Vec<CatalogEntry>) -> Operation {
        self.sign(&self.key, self.total, entries)
    }

    /// Like `next`, with any key and any previous total.
    pub fn sign(&self, key: &SigningKey, before: Total, entries: Vec<CatalogEntry>) -> Operation {
        self.sign_any(key, Body { before, content: Catalog::new(entries).expect("a catalog").into() })
    }

    /// Like `sign`, with any body.
    pub fn sign_any(&self, key: &SigningKey, body: Body) -> Operation {
        Operation::sign(key, self.descriptor.id(), self.head, 1_700_000_000_000_000, body)
    }

    /// Appends an operation with these entries.
    pub fn add(&mut self, entries: Vec<CatalogEntry>) {
        let operation = self.next(entries);
        self.head = Some(operation.head());
        self.total = operation.after();
        self.operations.push(operation);
    }

    /// The log's current state.
    pub fn state(&self) -> LogState {
        let mut settled = Progress::default();
        (0..self.total.items).for_each(|entry| settled.insert(entry));
        LogState {
            descriptor: self.descriptor.clone(),
            closed: false,
            head: self.head,
            through: Position::default(),
            total: self.total,
            pending: Some(0),
            consumed: false,
            settled: Some(settled),
        }
    }

    /// The log's state as a frame.
    pub fn told(&self) -> Bytes {
        Frame::Logs(vec![self.state()]).encode()
    }

    /// A long-lived grant that allows forwarding to any node, as a frame.
    pub fn grant(&self) -> Bytes {
        let terms =
            LogTerms { epoch: self.descriptor.epoch, created: 0, closed: None, trimmed: RetainedRange::default() };
        let (offer, admission) = (Offer::of(&self.descriptor), Admission::Anyone);
        let grant = Grant { offer, version: 1, until: 9_000_000_000_000, admission, logs: vec![terms] };
        Frame::Charter(SignedGrant::sign(&self.key, grant).raw().clone()).encode()
    }

    /// The responses of an honest replica.
    pub fn held(self) -> Answer {
        Answer { watch: vec![self.grant(), self.told()], pull: Box::new(move |pull| self.sent(pull)) }
    }

    /// What an honest author sends for a pull.
    pub fn sent(&self, pull: &Pull) -> Vec<Bytes> {
        self.operations.iter().filter(|operation| operation.seq() >= pull.next).map(frame).collect()
    }

    /// The responses of an honest author.
    pub fn answers(self) -> Answer {
        Answer { watch: vec![self.told()], pull: Box::new(move |pull| self.sent(pull)) }
    }
}

/// An operation as it is sent.
pub fn frame(operation: &Operation) -> Bytes {
    Frame::Batch(Batch::bare(operation.raw().clone())).encode()
}

/// Content with its hash tree.
pub struct Blob {
    pub data: Vec<u8>,
    pub hash: BlobHash,
    source: BlobLocation,
    _folder: TempDir,
}

impl Blob {
    pub async fn new(data: Vec<u8>) -> Self {
        let folder = TempDir::with_prefix("rhio-peer-").expect("a folder");
        let (files, trees) = (folder.path().join("files"), folder.path().join("trees"));
        std::fs::create_dir_all(files.join("bucket")).expect("it can be made");
        let store = OutboardStore::open(&trees).expect("a folder for outboards");
        let mut hasher = Hasher::new(store.draft());
        hasher.update(&data).expect("it can be hashed");
        let hashed = hasher.finish().expect("it can be hashed");
        let outboard = hashed.sink.keep(hashed.hash, hashed.size).expect("it can be kept");
        let bucket = FolderRoot::open(&files).bucket("bucket").expect("a bucket");
        let key = ObjectKey::new("blob").expect("a key");
        let content = Content::from_bytes(data.clone().into());
        let written =
            bucket.put(&key, content, &ObjectMetadata::default(), &Condition::None).await.expect("it is stored");
        let source = BlobLocation { bucket: Arc::new(bucket), key, etag: written.what, content: None, outboard };
        Self { data, hash: hashed.hash, source, _folder: folder }
    }

    /// A catalog entry that puts this blob under `key`.
    pub fn put(&self, key: &str) -> CatalogEntry {
        CatalogEntry::Put(Put {
            key: ObjectKey::new(key).expect("a key"),
            hash: self.hash,
            size: self.data.len() as u64,
            modified: 1_700_000_000_000,
            etag: "1".to_owned(),
            attributes: Attributes::keep([]),
        })
    }

    async fn response(&self, request: &BlobRequest) -> Vec<u8> {
        let sent = Kept::default();
        respond(Encoding::Plain, request, &self.source, &mut sent.clone(), std::future::ready, |_| ())
            .await
            .expect("an honest response");
        std::mem::take(&mut sent.0.lock())
    }
}

/// What follows the bytes of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// A normal end of stream.
    End,
    /// The stream stays open without data.
    Silence,
    /// The stream is reset with this code.
    Reset(u32),
}

/// Corrupts a response. It gets the requested range and the correct response, and returns how the stream ends.
pub type Manner = Box<dyn Fn(Range<u64>, &mut Vec<u8>) -> Then + Send + Sync>;
/// What is sent for a pull.
pub type Pulled = Box<dyn Fn(&Pull) -> Vec<Bytes> + Send + Sync>;

/// Scripted response frames.
pub struct Answer {
    /// The response to a watch.
    pub watch: Vec<Bytes>,
    /// The response to a pull.
    pub pull: Pulled,
}

impl Answer {
    /// Responds to every pull with the same frames.
    pub fn new(watch: Vec<Bytes>, pull: Vec<Bytes>) -> Self {
        Self { watch, pull: Box::new(move |_| pull.clone()) }
    }
}

/// A scripted author.
pub struct Author {
    answer: Mutex<Answer>,
    blobs: HashMap<BlobHash, (Blob, Manner)>,
    honest: AtomicBool,
    /// Each `Manner` cuts its response into chunks itself.
    has_own_chunks: bool,
    asked: Mutex<Vec<(BlobHash, Range<u64>)>>,
}

impl Author {
    pub fn new(answer: Answer, blobs: Vec<(Blob, Manner)>) -> Arc<Self> {
        Arc::new(Self::with_raw_chunks(answer, blobs))
    }

    /// Like [`Self::new`], but each `Manner` returns the [`chunks`] of its response.
    pub fn with_own_chunks(answer: Answer, blobs: Vec<(Blob, Manner)>) -> Arc<Self> {
        Arc::new(Self { has_own_chunks: true, ..Self::with_raw_chunks(answer, blobs) })
    }

    fn with_raw_chunks(answer: Answer, blobs: Vec<(Blob, Manner)>) -> Self {
        Self {
            answer: Mutex::new(answer),
            blobs: blobs.into_iter().map(|(blob, manner)| (blob.hash, (blob, manner))).collect(),
            honest: AtomicBool::new(false),
            has_own_chunks: false,
            asked: Mutex::default(),
        }
    }

    /// Sets the responses to later requests.
    pub fn set_answer(&self, answer: Answer) {
        *self.answer.lock() = answer;
    }

    /// Stops corrupting content, and clears the recorded requests.
    pub fn reform(&self) {
        self.asked.lock().clear();
        self.honest.store(true, Ordering::SeqCst);
    }

    /// The requested byte ranges of a blob, in order.
    pub fn asked_for(&self, hash: BlobHash) -> Vec<Range<u64>> {
        let asked = self.asked.lock();
        asked.iter().filter(|(of, _)| *of == hash).map(|(_, range)| range.clone()).collect()
    }

    /// Serves a connection until it is gone.
    pub async fn serve(self: Arc<Self>, connection: Connection) {
        while let Ok((send, recv)) = connection.accept_bi().await {
            let author = Arc::clone(&self);
            tokio::spawn(async move { author.serve_stream(send, recv).await });
        }
    }

    async fn serve_stream(&self, send: SendStream, recv: RecvStream) {
        let (mut writer, mut reader) = (FrameWriter::new(send), FrameReader::new(recv));
        if let Ok(Some(priority)) = reader.optional_extension(content::ZSTD_REQUEST, content::PAYLOAD_LEN).await {
            if content::decode(&priority) == Ok(Priority::User) {
                let _ = writer.send_extension(content::STATUS, &content::READY).await;
            }
            if let (Ok(send), Ok(recv)) = (writer.into_stream(), reader.into_stream()) {
                self.serve_blob(send, recv).await;
            }
            return;
        }
        // A pull that follows an interrupted one starts with this frame.
        let _ = reader.optional_extension(resume::REQUEST, resume::REQUEST_LEN).await;
        match reader.next().await {
            Ok(Some(frame @ (Frame::Watch(_) | Frame::Seek { .. } | Frame::Pull(_)))) => {
                let answer = {
                    let answer = self.answer.lock();
                    match &frame {
                        Frame::Pull(pull) => (answer.pull)(pull),
                        _ => answer.watch.clone(),
                    }
                };
                for bytes in answer {
                    let _ = writer.send_bytes(bytes).await;
                }
                // The stream stays open until the other side is gone.
                while let Ok(Some(_)) = reader.next().await {}
            }
            Err(_) => writer.reset(CloseCode::Unavailable),
            _ => {}
        }
    }

    async fn serve_blob(&self, mut send: SendStream, mut recv: RecvStream) {
        let Ok(request) = read_request(&mut recv).await else { return };
        let Some((blob, manner)) = self.blobs.get(&request.hash) else { return };
        let len = blob.data.len() as u64;
        let bounds: Vec<u64> = request.ranges.boundaries().iter().map(|chunk| (chunk.0 * 1024).min(len)).collect();
        let range = bounds.first().copied().unwrap_or(0)..bounds.get(1).copied().unwrap_or(len);
        self.asked.lock().push((request.hash, range.clone()));
        let mut response = blob.response(&request).await;
        let then = if self.honest.load(Ordering::SeqCst) { Then::End } else { manner(range, &mut response) };
        if !self.has_own_chunks {
            let raw_chunk = |bytes: &[u8]| [&chunks::header(bytes.len(), 0), bytes].concat();
            response = response.chunks(chunks::MAX_LEN).map(raw_chunk).collect::<Vec<_>>().concat();
        }
        if send.write_all(&response).await.is_err() {
            return;
        }
        match then {
            Then::End => drop(send.finish()),
            Then::Silence => {}
            Then::Reset(code) => drop(send.reset(VarInt::from_u32(code))),
        }
        // Dropping the stream would finish it.
        let _ = send.stopped().await;
    }
}

/// Encodes a request for chunks of a blob, as span widths. The first span is skipped.
pub fn request(hash: BlobHash, spans: &[u64]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(hash.as_bytes());
    for number in [2, 0, spans.len() as u64].iter().chain(spans).chain(&[1, 0]) {
        let mut value = *number;
        while value >= 0x80 {
            bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        bytes.push(value as u8);
    }
    bytes
}

/// Sends raw bytes as a content request.
pub async fn ask(connection: &Connection, request: &[u8]) -> (SendStream, RecvStream) {
    let (mut send, recv) = connection.open_bi().await.expect("a stream");
    send.write_all(&Frame::Blob.encode()).await.expect("it is sent");
    // The peer may close the stream before it has read everything.
    let _ = send.write_all(request).await;
    let _ = send.finish();
    (send, recv)
}

/// Reads the stream to its end.
pub async fn all(recv: &mut RecvStream) -> Result<Vec<u8>, iroh::endpoint::ReadToEndError> {
    tokio::time::timeout(SOON, recv.read_to_end(64 << 20)).await.expect("in time")
}

/// Records the bytes that are sent.
#[derive(Clone, Debug, Default)]
struct Kept(Arc<Mutex<Vec<u8>>>);

impl iroh_blobs::util::SendStream for Kept {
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
