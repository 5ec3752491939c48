//! The basis of a delta transfer: the earlier version of an object at the destination, from which unchanged blocks are
//! read instead of downloaded. The new version's block hashes are fetched from a peer, a range of blocks (a window) at
//! a time. [`DeltaPlanner`] decides which blocks are worth comparing.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use parking_lot::Mutex;
use rhio_blobs::blocks::BLOCK;
use rhio_blobs::bucket::{BucketError, Etag, Object};
use rhio_core::objects::writer::delta::DeltaPlanner;
use tracing::debug;

use super::hashes::{self, Window};
use crate::objects::writer::download::RemoteContent;

/// A read of the copy ends after this long with the blocks that it has, so that the upload that waits does not time out.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The parts in flight span at most two windows, unless parts are configured to be very large.
const CACHED_WINDOWS: usize = 4;

/// The local copy, and what the parts of one multipart upload have found out about it.
pub struct Basis {
    pub(super) remote: RemoteContent,
    etag: Etag,
    pub(super) planner: Mutex<DeltaPlanner>,
    /// By first block. `None` if no source delivered it.
    windows: tokio::sync::Mutex<VecDeque<(u64, Option<Arc<Window>>)>>,
}

impl Basis {
    /// `None` if a delta transfer is disabled or cannot gain enough.
    pub(in crate::objects::writer) fn new(remote: RemoteContent, copy: &Object) -> Option<Self> {
        let planner = DeltaPlanner::new(copy.size, remote.put.size, BLOCK).filter(|_| remote.subscription.delta)?;
        Some(Self { remote, etag: copy.etag.clone(), planner: Mutex::new(planner), windows: Default::default() })
    }

    /// The bytes of these blocks of the new version.
    pub(super) fn bytes(&self, blocks: &Range<u64>) -> Range<u64> {
        blocks.start * BLOCK..(blocks.end * BLOCK).min(self.remote.put.size)
    }

    /// The hashes of the window that contains this block.
    pub(super) async fn window(&self, block: u64) -> Option<Arc<Window>> {
        let blocks = self.planner.lock().window(block);
        let mut windows = self.windows.lock().await;
        if let Some((_, window)) = windows.iter().find(|(first, _)| *first == blocks.start) {
            return window.clone();
        }
        let window = hashes::fetch(&self.remote, blocks.clone()).await.map(Arc::new);
        windows.truncate(CACHED_WINDOWS - 1);
        windows.push_front((blocks.start, window.clone()));
        window
    }

    /// Reads blocks of the copy, and keeps those that the new version has too. After an error or a timeout they are fewer.
    pub(super) async fn read(&self, window: &Window, blocks: Range<u64>) -> Vec<Option<Bytes>> {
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
