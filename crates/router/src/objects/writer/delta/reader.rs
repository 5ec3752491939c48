//! Reads one range of an object's new version in a delta transfer. Blocks that the older local version (the basis) has
//! too are read from the bucket, and the others are downloaded. Blocks are compared one segment at a time, which bounds
//! memory. Where sampled blocks all differ, the range is downloaded without a comparison.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use rhio_blobs::blocks::BLOCK;
use rhio_blobs::hashing::GROUP;
use rhio_core::objects::writer::delta::{DeltaStep, first_segment, requests};
use rhio_net::savings::SavingMethod;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::basis::Basis;
use super::hashes::Window;
use crate::objects::store::transfers::Counter;
use crate::objects::transfer::download::Download;
use crate::objects::transfer::error::TransferError;
use crate::objects::writer::download::{BalancedSources, RemoteContent};

/// A run of consecutive bytes, by where they come from.
enum Span {
    /// A verified block of the copy.
    Local(Bytes, Arc<Window>),
    /// A range within a segment. Those of one segment download concurrently, into memory.
    Buffered { chunks: mpsc::Receiver<Result<Bytes, TransferError>>, _task: AbortOnDropHandle<()> },
    /// A range of any length.
    Streamed(Box<Download<BalancedSources>>),
}

/// It holds at most one segment in memory.
pub struct DeltaReader {
    basis: Arc<Basis>,
    counter: Counter,
    /// The blocks that have no span yet.
    left: Range<u64>,
    spans: VecDeque<Span>,
}

impl DeltaReader {
    /// `None` unless the range starts at a block, and ends at one or at the object's end.
    pub fn new(basis: &Arc<Basis>, range: &Range<u64>, counter: Counter) -> Option<Self> {
        let left = range.start / BLOCK..range.end.div_ceil(BLOCK);
        (basis.bytes(&left) == *range).then(|| Self { basis: Arc::clone(basis), counter, left, spans: VecDeque::new() })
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
                    self.counter.reuse(bytes.len() as u64);
                    self.spans.pop_front();
                    return Ok(Some(bytes));
                }
                Some(Span::Buffered { chunks, .. }) => chunks.recv().await.transpose()?,
                Some(Span::Streamed(download)) => download.next().await?,
            };
            if let Some(bytes) = downloaded {
                self.counter.add(bytes.len() as u64);
                return Ok(Some(bytes));
            }
            self.spans.pop_front();
        }
    }

    /// Takes one step of the plan.
    async fn plan(&mut self) -> Result<(), TransferError> {
        let basis = Arc::clone(&self.basis);
        let step = basis.planner.lock().step(self.left.clone());
        let (blocks, samples) = match step {
            DeltaStep::Fetch(blocks) => return self.stream(blocks).await,
            DeltaStep::Compare(blocks) => (blocks, Vec::new()),
            DeltaStep::Sample { span: blocks, samples } => (blocks, samples),
        };
        let Some(window) = basis.window(blocks.start).await else { return self.stream(blocks).await };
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
        let download = self.basis.remote.download(self.basis.bytes(&blocks)).await?;
        self.spans.push_back(Span::Streamed(Box::new(download)));
        self.left.start = blocks.end;
        Ok(())
    }

    /// Queues the next blocks: those that matched, and downloads for the others.
    fn merge(&mut self, read: Vec<Option<Bytes>>, window: &Arc<Window>) {
        let first = self.left.start;
        let ranges = requests(first, read.iter().map(Option::is_some));
        self.left.start += read.len() as u64;
        for (block, content) in (first..).zip(read) {
            self.spans.extend(match ranges.iter().find(|range| range.contains(&block)) {
                Some(range) if range.start == block => Some(buffer(self.basis.remote.clone(), self.basis.bytes(range))),
                Some(_) => None,
                None => content.map(|bytes| Span::Local(bytes, Arc::clone(window))),
            });
        }
    }
}

/// The channel can buffer the whole range, so a download never holds the provider's permit while it waits for another.
fn buffer(remote: RemoteContent, range: Range<u64>) -> Span {
    let (sender, chunks) = mpsc::channel((range.end - range.start) as usize / GROUP + 2);
    let task = tokio::spawn(async move {
        let downloading = async {
            let mut download = remote.download(range).await?;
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
