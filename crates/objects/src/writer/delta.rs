//! Delta transfer: assembles a new version of an object from the blocks that it has in common with the version at the
//! destination (the *basis*), and downloads the rest. [`rhio_objects_proto::writer::delta`] decides what is read and
//! fetched.
//!
//! The new version's block hashes come from a peer, a range of blocks (a *window*) at a time, and are verified against
//! the object's hash. Blocks are compared one *segment*, a run of consecutive blocks, at a time, which bounds memory.
//! Where sampled blocks all differ, the range is downloaded without a comparison.
//!
//! A local block is hashed in memory, and those same bytes are uploaded. Whatever fails is downloaded instead.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rhio_blobs::blocks::{BLOCK, BlockHashes};
use rhio_blobs::bucket::{BucketError, Etag, Object};
use rhio_blobs::fetch::FetchError;
use rhio_blobs::hashing::GROUP;
use rhio_net::connection::Connection;
use rhio_net::protocol::delta::{self, HashRequest, Proof};
use rhio_net::rpc;
use rhio_net::savings::SavingMethod;
use rhio_objects_proto::writer::delta::{DeltaPlanner, DeltaStep, first_segment, requests};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::transfer::content_stream::idle_timeout;
use crate::transfer::error::TransferError;
use crate::writer::download::{Downloader, RangeDownload, RemoteContent, reject_content};
use crate::writer::resume::{ResumeState, Window};

/// A read of the copy ends after this long with the blocks that it has, so that the waiting upload does not time out.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The parts in flight span at most two windows, unless parts are configured to be very large.
const CACHED_WINDOWS: usize = 4;

/// The local copy, and what the parts of one multipart upload have found out about it.
pub struct Basis {
    remote: RemoteContent,
    etag: Etag,
    planner: Mutex<DeltaPlanner>,
    /// By first block. `None` if no source delivered it.
    windows: tokio::sync::Mutex<VecDeque<(u64, Option<Arc<Window>>)>>,
}

impl Basis {
    /// `None` if a delta transfer is disabled or cannot gain enough.
    pub(super) fn new(remote: RemoteContent, copy: &Object) -> Option<Self> {
        let planner = DeltaPlanner::new(copy.size, remote.put.size, BLOCK).filter(|_| remote.subscription.delta)?;
        Some(Self { remote, etag: copy.etag.clone(), planner: Mutex::new(planner), windows: Default::default() })
    }

    /// The bytes of these blocks of the new version.
    fn bytes(&self, blocks: &Range<u64>) -> Range<u64> {
        blocks.start * BLOCK..(blocks.end * BLOCK).min(self.remote.put.size)
    }

    /// The hashes of the window that contains this block.
    async fn window(&self, block: u64, state: &ResumeState) -> Option<Arc<Window>> {
        let blocks = self.planner.lock().window(block);
        let mut windows = self.windows.lock().await;
        if let Some((_, window)) = windows.iter().find(|(first, _)| *first == blocks.start) {
            return window.clone();
        }
        let mut window = state.window.lock().clone().filter(|window| window.blocks == blocks);
        if window.is_none() {
            window = fetch_hashes(&self.remote, blocks.clone()).await.map(Arc::new);
            state.window.lock().clone_from(&window);
        }
        windows.truncate(CACHED_WINDOWS - 1);
        windows.push_front((blocks.start, window.clone()));
        window
    }

    /// Reads blocks of the copy; a block is `None` if the new version differs there. An error or a timeout cuts the
    /// list short. The planner counts failed reads, and downloads everything after too many in a row.
    async fn read(&self, window: &Window, blocks: Range<u64>) -> Vec<Option<Bytes>> {
        let mut read = Vec::new();
        let result = tokio::time::timeout(READ_TIMEOUT, self.read_into(window, blocks, &mut read)).await;
        if let Ok(Err(error)) = &result {
            let span = self.remote.subscription.status.span();
            let key = &self.remote.put.key;
            debug!(parent: span, %key, %error, "failed to read the local copy for a delta transfer");
        }
        self.planner.lock().read(!read.is_empty() && !matches!(result, Ok(Err(_))));
        read
    }

    async fn read_into(
        &self,
        window: &Window,
        blocks: Range<u64>,
        read: &mut Vec<Option<Bytes>>,
    ) -> Result<(), BucketError> {
        let RemoteContent { subscription, put, .. } = &self.remote;
        let mut body = subscription.bucket.read(&put.key, &self.etag, self.bytes(&blocks)).await?.body;
        let mut chunk = Bytes::new();
        for block in blocks {
            let len = (put.size - block * BLOCK).min(BLOCK) as usize;
            let mut content = BytesMut::with_capacity(len);
            while content.len() < len {
                if chunk.is_empty() {
                    let next = body.next().await.ok_or_else(|| BucketError::Body("the content is truncated".into()))?;
                    chunk = next.map_err(|error| BucketError::Body(error.0))?;
                }
                content.extend_from_slice(&chunk.split_to(chunk.len().min(len - content.len())));
            }
            read.push(window.hashes.matches(block, &content).then(|| content.freeze()));
        }
        // The HTTP connection is reused only if the body was read to its end.
        body.next().await;
        Ok(())
    }
}

/// A run of consecutive bytes, by where they come from.
enum Span {
    /// A verified block of the copy.
    Local(Bytes, Arc<Window>),
    /// A range within a segment. Those of one segment download concurrently, into memory.
    Buffered { chunks: mpsc::Receiver<Result<Bytes, TransferError>>, _task: AbortOnDropHandle<()> },
    /// A range of any length.
    Streamed(Box<RangeDownload>),
}

/// Yields one range of the new version, and holds at most one segment in memory.
pub(super) struct DeltaReader {
    basis: Arc<Basis>,
    downloader: Downloader,
    /// The blocks that have no span yet.
    left: Range<u64>,
    spans: VecDeque<Span>,
}

impl DeltaReader {
    /// `None` unless the range starts at a block, and ends at one or at the object's end.
    pub fn new(basis: &Arc<Basis>, range: &Range<u64>, downloader: Downloader) -> Option<Self> {
        let left = range.start / BLOCK..range.end.div_ceil(BLOCK);
        (basis.bytes(&left) == *range).then(|| Self {
            basis: Arc::clone(basis),
            downloader,
            left,
            spans: VecDeque::new(),
        })
    }

    /// The next verified bytes; `None` at the end. Not cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, TransferError> {
        loop {
            let downloaded = match self.spans.front_mut() {
                None if self.left.is_empty() => return Ok(None),
                None => {
                    self.plan().await?;
                    continue;
                }
                Some(Span::Local(bytes, window)) => {
                    let bytes = std::mem::take(bytes);
                    window.savings.add(SavingMethod::Delta, bytes.len() as u64);
                    self.downloader.counter.reuse(bytes.len() as u64);
                    self.downloader.retention.ticket.reuse(bytes.len() as u64);
                    self.spans.pop_front();
                    return Ok(Some(bytes));
                }
                Some(Span::Buffered { chunks, .. }) => chunks.recv().await.transpose()?,
                Some(Span::Streamed(download)) => download.next().await?,
            };
            if downloaded.is_some() {
                return Ok(downloaded);
            }
            self.spans.pop_front();
        }
    }

    /// Takes one step of the plan. `compared` records whether any block matched; after a miss, the planner samples.
    async fn plan(&mut self) -> Result<(), TransferError> {
        let basis = Arc::clone(&self.basis);
        let step = basis.planner.lock().step(self.left.clone());
        let (blocks, samples) = match step {
            DeltaStep::Fetch(blocks) => return self.stream(blocks).await,
            DeltaStep::Compare(blocks) => (blocks, Vec::new()),
            DeltaStep::Sample { span: blocks, samples } => (blocks, samples),
        };
        let window = basis.window(blocks.start, &self.downloader.retention.state).await;
        let Some(window) = window else { return self.stream(blocks).await };
        if !samples.is_empty() {
            let read = join_all(samples.into_iter().map(|block| basis.read(&window, block..block + 1))).await;
            if read.iter().flatten().all(Option::is_none) {
                basis.planner.lock().compared(false);
                return self.stream(blocks).await;
            }
        }
        let segment = first_segment(blocks);
        // In a task, so that the parts of one object are hashed in parallel.
        let reading = tokio::spawn({
            let basis = Arc::clone(&basis);
            let window = Arc::clone(&window);
            let segment = segment.clone();
            async move { basis.read(&window, segment).await }
        });
        let read = AbortOnDropHandle::new(reading).await.unwrap_or_default();
        basis.planner.lock().compared(read.iter().any(Option::is_some));
        if read.is_empty() {
            return self.stream(segment).await;
        }
        self.merge(read, &window);
        Ok(())
    }

    async fn stream(&mut self, blocks: Range<u64>) -> Result<(), TransferError> {
        let download = self.downloader.download(self.basis.bytes(&blocks)).await?;
        self.spans.push_back(Span::Streamed(Box::new(download)));
        self.left.start = blocks.end;
        Ok(())
    }

    /// Queues the next blocks: those that matched, and downloads for the others, which may span some matching blocks.
    fn merge(&mut self, read: Vec<Option<Bytes>>, window: &Arc<Window>) {
        let first = self.left.start;
        let ranges = requests(first, read.iter().map(Option::is_some));
        self.left.start += read.len() as u64;
        for (block, content) in (first..).zip(read) {
            self.spans.extend(match ranges.iter().find(|range| range.contains(&block)) {
                Some(range) if range.start == block => Some(buffer(self.downloader.clone(), self.basis.bytes(range))),
                Some(_) => None,
                None => content.map(|bytes| Span::Local(bytes, Arc::clone(window))),
            });
        }
    }
}

/// The channel can buffer the whole range, so a download never holds the provider's permit while it waits for another.
fn buffer(downloader: Downloader, range: Range<u64>) -> Span {
    let (sender, chunks) = mpsc::channel((range.end - range.start) as usize / GROUP + 2);
    let task = tokio::spawn(async move {
        let downloading = async {
            let mut download = downloader.download(range).await?;
            while let Some(bytes) = download.next().await? {
                let _ = sender.send(Ok(bytes)).await;
            }
            Ok::<(), TransferError>(())
        };
        if let Err(error) = downloading.await {
            let _ = sender.send(Err(error)).await;
        }
    });
    Span::Buffered { chunks, _task: AbortOnDropHandle::new(task) }
}

const _: () = assert!(rhio_objects_proto::writer::delta::WINDOW <= delta::MAX_BLOCKS);

/// Tries each source. `None` if none delivers.
async fn fetch_hashes(remote: &RemoteContent, blocks: Range<u64>) -> Option<Window> {
    let RemoteContent { subscription, wanted, put, priority, .. } = remote;
    let mut tried = BTreeSet::new();
    loop {
        let mut source = subscription.sources.select(&tried, *wanted, (blocks.end - blocks.start) * 32)?;
        tried.insert(source.peer);
        source.permit = source.connection.content_permit(*priority).await;
        match request_hashes(remote, &source.connection, blocks.clone()).await {
            Ok(hashes) => return Some(Window { blocks, hashes, savings: source.connection.savings().clone() }),
            Err(error) if error.is_violation() => reject_content(subscription, source.peer, &put.key, &error),
            Err(error) => {
                let span = subscription.status.span();
                let peer = source.peer;
                debug!(parent: span, peer = %peer, key = %put.key, %error, "failed to fetch block hashes from a peer");
                if matches!(error, TransferError::Stalled) {
                    subscription.sources.failed(peer);
                }
            }
        }
    }
}

async fn request_hashes(
    remote: &RemoteContent,
    connection: &Connection,
    blocks: Range<u64>,
) -> Result<BlockHashes, TransferError> {
    let request = HashRequest { hash: remote.put.hash, blocks, priority: remote.priority };
    let Proof(proof) =
        idle_timeout().run(connection, rpc::call(connection, &request)).await.ok_or(TransferError::Stalled)??;
    let violation = FetchError::Violation { offset: request.blocks.start * BLOCK };
    BlockHashes::verify(request.hash, remote.put.size, request.blocks, &proof).ok_or(violation.into())
}
