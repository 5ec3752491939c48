//! Turns the verified download of an object into the body of a PUT or of a part, within the node's memory budget. On
//! the way it builds the outboard, the BLAKE3 hash tree that this node needs to serve the object to others. If an older
//! version is stored, a delta transfer reads the unchanged blocks from that.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_blobs::bucket::{BodyError, BucketError, Content, Object};
use rhio_blobs::outboard::Assembly;
use rhio_core::log::catalog::Put;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::priority::Priority;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::admission::Place;
use super::delta::{Basis, DeltaReader};
use super::destination::Destination;
use super::download::{Downloader, RangeDownload, RemoteContent};
use super::resume::ResumeState;
use super::retention::Retention;
use crate::store::transfers::TransferMeter;
use crate::transfer::error::TransferError;

/// The bytes that a streamed body counts against the memory budget: what a delta transfer buffers, and what is retained
/// for a retry.
const STREAMED_COST: u64 = 8 * 1024 * 1024;

pub struct Fetcher<'a> {
    pub destination: &'a Destination,
    pub put: &'a Put,
    pub wanted: WantedContent,
    pub priority: Priority,
    /// Decides when its downloads start.
    pub place: Place,
    /// What earlier attempts have left, and this one leaves.
    pub resume: Arc<ResumeState>,
    /// Cancelled when a newer change to the object supersedes this one.
    pub stop: &'a CancellationToken,
    /// Set once content is requested from a peer.
    pub is_requested: &'a AtomicBool,
    /// The whole content, if it was downloaded earlier.
    pub prefetched: Option<Bytes>,
    /// The author's application keeps replacing the object, so only a request that is already open can get all of it.
    pub is_volatile: bool,
    /// Built from the downloaded ranges, so that serving the replica needs no rehash.
    pub outboard: OnceLock<Option<Arc<Assembly>>>,
    /// The version that it replaces, if a delta transfer is worthwhile.
    pub basis: OnceLock<Option<Arc<Basis>>>,
}

enum Source {
    Full(Box<RangeDownload>),
    /// Its content is partly local, so it is hashed for the outboard here. `offset` is that of the next byte.
    Delta {
        reader: Box<DeltaReader>,
        assembly: Option<Arc<Assembly>>,
        offset: u64,
    },
}

impl Source {
    async fn next(&mut self) -> Result<Option<Bytes>, TransferError> {
        match self {
            Self::Full(download) => download.next().await,
            Self::Delta { reader, assembly, offset } => Ok(reader.next().await?.inspect(|bytes| {
                assembly.iter().for_each(|assembly| assembly.add(*offset, bytes));
                *offset += bytes.len() as u64;
            })),
        }
    }
}

impl Fetcher<'_> {
    /// Offers the object that is about to be overwritten as the basis of a delta transfer. That takes many requests, so
    /// volatile content cannot use it.
    pub fn set_delta_basis(&self, copy: &Object) {
        self.basis.get_or_init(|| Basis::new(self.remote(), copy).filter(|_| !self.is_volatile).map(Arc::new));
    }

    fn remote(&self) -> RemoteContent {
        let subscription = Arc::clone(&self.destination.subscription);
        RemoteContent {
            subscription,
            wanted: self.wanted,
            put: self.put.clone(),
            priority: self.priority,
            assembly: None,
        }
    }

    async fn source(&self, range: Range<u64>, mut downloader: Downloader) -> Result<Source, TransferError> {
        let basis = self.basis.get().and_then(Option::as_ref);
        let assembly = self.assembly();
        if let Some(reader) = basis.and_then(|basis| DeltaReader::new(basis, &range, downloader.clone())) {
            return Ok(Source::Delta { reader: Box::new(reader), assembly, offset: range.start });
        }
        downloader.remote.assembly = assembly;
        Ok(Source::Full(Box::new(downloader.download(range).await?)))
    }

    /// Waits until the link has capacity for a range, and then for the memory to write it.
    async fn reserve(&self, range: &Range<u64>) -> Result<Retention, TransferError> {
        let destination = self.destination;
        let sources = &destination.subscription.sources;
        let connection = sources.provider_connection();
        let ticket = self.place.admit(range, sources.count(self.wanted), connection.as_ref()).await;
        let len = range.end - range.start;
        // The bucket buffers a body of up to `max_buffered` bytes whole, and streams a larger one.
        let cost = if len <= destination.bucket().limits().max_buffered { len } else { len.min(STREAMED_COST) };
        // Each subscription has a few permits beside the shared budget. New objects have their own, so that they do not
        // wait for a backlog (`History`).
        let reserved =
            if self.priority == Priority::History { &destination.reserved } else { &destination.reserved_live };
        let store = &destination.cx.store;
        let memory = store.reserve_memory(reserved, cost).await.ok_or(TransferError::Stopped)?;
        Ok(Retention::new(Arc::clone(store), Arc::clone(&self.resume), ticket, range.clone(), memory, cost))
    }

    /// Caches the outboard, if all of the content was downloaded. Otherwise it is rebuilt when it is needed.
    pub async fn keep_outboard(&self) {
        let Some(assembly) = self.outboard.get().cloned().flatten() else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || assembly.finish()).await {
            debug!(key = %self.put.key, %error, "failed to cache an outboard");
        }
    }

    /// A small object is quick to rehash, so it gets none.
    fn assembly(&self) -> Option<Arc<Assembly>> {
        let outboards = &self.destination.cx.store.outboards;
        let Put { hash, size, .. } = self.put;
        let start = || {
            (*size > MAX_SMALL_OBJECT_SIZE).then(|| Assembly::new(outboards, *hash, *size).ok()).flatten().map(Arc::new)
        };
        self.outboard.get_or_init(start).clone()
    }

    /// Downloads a range into `upload`, within the memory budget. If the download fails, its error replaces the bucket's.
    pub async fn pipe<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        range: Range<u64>,
        meter: &TransferMeter,
        upload: impl FnOnce(Content) -> F,
    ) -> Result<T, TransferError> {
        if let Some(bytes) = &self.prefetched {
            return Ok(upload(Content::from_bytes(bytes.slice(range.start as usize..range.end as usize))).await?);
        }
        let len = range.end - range.start;
        let retention =
            self.stop.run_until_cancelled(self.reserve(&range)).await.ok_or(TransferError::Superseded)??;
        // It holds the memory until both the upload and the download have ended.
        let retention = Arc::new(retention);

        self.is_requested.store(true, Ordering::Relaxed);
        let downloader =
            Downloader { remote: self.remote(), retention: Arc::clone(&retention), counter: meter.counter.clone() };
        let source = self.stop.run_until_cancelled(self.source(range.clone(), downloader));
        let record_failed = |_: &TransferError| self.resume.record_failed(&range);
        let source = source.await.ok_or(TransferError::Superseded)?.inspect_err(record_failed)?;
        let failure = Arc::new(Mutex::new(None));
        let state = (source, Arc::clone(&failure), self.stop.clone());
        let body = futures_util::stream::unfold(Some(state), |state| async {
            let (mut source, failure, stop) = state?;
            match stop.run_until_cancelled(source.next()).await.unwrap_or(Err(TransferError::Superseded)) {
                Ok(bytes) => {
                    let bytes = bytes?;
                    failpoint::hit("bytes-verified");
                    Some((Ok(bytes), Some((source, failure, stop))))
                }
                Err(error) => {
                    let message = error.to_string();
                    *failure.lock() = Some(error);
                    Some((Err(BodyError(message)), None))
                }
            }
        });
        let result = upload(Content { len, body: Box::pin(body) }).await;
        if result.is_ok() {
            self.resume.record_stored(&range);
        }
        result.map_err(|error| failure.lock().take().inspect(record_failed).unwrap_or(error.into()))
    }
}
