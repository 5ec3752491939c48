//! Prefetches the footers of a Parquet table that a client reads through the S3 gateway, while its files are only at
//! peers.
//!
//! A query reads each file's footer before it can request a column. Once it reads one footer, those of the next files
//! are fetched into the cache, which saves one of the two round trips per file.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use rhio_objects::reader::RequestedObject;
use tokio::sync::Semaphore;
use tracing::debug;

use super::catalog::{BucketQuery, CatalogObject};
use super::read::wanted;
use crate::Router;

/// How many files are prefetched after the one that is read.
const WINDOW: usize = 32;
/// Half of the requests that a peer serves this node at once; the rest is left for clients.
const MAX_IN_FLIGHT: usize = 8;
/// The maximum number of footers that are queued or in flight. Further ones are dropped.
const MAX_QUEUED: usize = 128;
const MAX_LISTINGS: usize = 16;
const MAX_VISITED: usize = 4096;
/// The client's own guess of the footer's size is used within these bounds.
const MIN_FOOTER: u64 = 64 << 10;
const MAX_FOOTER: u64 = 256 << 10;
/// A longer read of a file's end is the last part of a download, and starts no readahead.
const MAX_TRIGGER: u64 = 2 << 20;
/// The timeout for one footer, including its time in the queue.
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Readahead {
    /// Files whose footer a client has read.
    visited: Mutex<HashSet<BlobHash>>,
    queued: Mutex<HashSet<BlobHash>>,
    listings: Arc<Semaphore>,
    fetches: Semaphore,
}

impl Default for Readahead {
    fn default() -> Self {
        Self {
            visited: Mutex::default(),
            queued: Mutex::default(),
            listings: Arc::new(Semaphore::new(MAX_LISTINGS)),
            fetches: Semaphore::new(MAX_IN_FLIGHT),
        }
    }
}

impl Readahead {
    /// Returns whether this is the first visit.
    fn visit(&self, hash: BlobHash) -> bool {
        let mut visited = self.visited.lock();
        if visited.len() >= MAX_VISITED {
            visited.clear();
        }
        visited.insert(hash)
    }

    /// Returns false if it is queued already, or the queue is full.
    fn enqueue(&self, hash: BlobHash) -> bool {
        let mut queued = self.queued.lock();
        queued.len() < MAX_QUEUED && queued.insert(hash)
    }
}

impl Router {
    /// If this read is of a footer, lists the next files and prefetches theirs, unless it rereads a cached footer.
    pub(super) fn read_ahead(self: &Arc<Self>, file: &RequestedObject, range: &Range<u64>) {
        let key = file.key.as_str();
        let Some(len) = footer_len(key, file.size, range) else { return };
        let Ok(permit) = Arc::clone(&self.readahead.listings).try_acquire_owned() else { return };
        if !self.readahead.visit(file.hash) && self.reads.is_cached(file, range) {
            return;
        }
        let query = BucketQuery {
            node: file.author.to_string(),
            bucket: file.bucket.clone(),
            prefix: table_prefix(key).to_owned(),
            delimiter: None,
            after: Some(key.to_owned()),
            // Each file may have a checksum file beside it.
            limit: 2 * WINDOW,
            with_attributes: false,
        };
        let router = Arc::clone(self);
        self.tasks.spawn_cancellable("readahead", async move {
            let listed = router.list_bucket(query).await;
            drop(permit);
            match listed {
                Ok(page) => router.prefetch_footers(page.objects, len).await,
                Err(error) => debug!(error = error.reason, "failed to list a table for readahead"),
            }
        });
    }

    async fn prefetch_footers(&self, mut objects: Vec<CatalogObject>, len: u64) {
        objects.retain(|object| is_parquet(object.key.as_str()) && !object.is_local);
        let mut fetches = Vec::new();
        for object in objects.into_iter().take(WINDOW) {
            let range = object.size.saturating_sub(len)..object.size;
            if let Ok(file) = wanted(&object, &range)
                && !self.reads.is_cached(&file, &range)
                && self.readahead.enqueue(file.hash)
            {
                fetches.push(self.prefetch_footer(file, range));
            }
        }
        join_all(fetches).await;
    }

    async fn prefetch_footer(&self, file: RequestedObject, range: Range<u64>) {
        let key = file.key.clone();
        let hash = file.hash;
        let fetch = async {
            let _permit = self.readahead.fetches.acquire().await;
            self.reads.prefetch(&self.contexts.objects, file, range).await
        };
        match tokio::time::timeout(TIMEOUT, fetch).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(%key, error = error.reason, "failed to prefetch a footer"),
            Err(_) => debug!(%key, "timed out prefetching a footer"),
        }
        self.readahead.queued.lock().remove(&hash);
    }
}

fn is_parquet(key: &str) -> bool {
    key.ends_with(".parquet")
}

/// How many bytes of the next files to prefetch, if this read is of a footer.
fn footer_len(key: &str, size: u64, range: &Range<u64>) -> Option<u64> {
    let len = range.end - range.start;
    let is_footer = is_parquet(key) && range.start > 0 && range.end == size && (1..=MAX_TRIGGER).contains(&len);
    is_footer.then_some(len.clamp(MIN_FOOTER, MAX_FOOTER))
}

/// The key's folder, without Hive partitions such as `year=2026/` at its end.
fn table_prefix(key: &str) -> &str {
    let below = key.split_inclusive('/').rev().take_while(|name| !name.ends_with('/') || name.contains('='));
    key.split_at(key.len() - below.map(str::len).sum::<usize>()).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_read_of_a_parquet_files_end_starts_readahead() {
        let size = 10 << 20;
        let last = |len: u64| footer_len("t/a.parquet", size, &(size - len..size));
        assert_eq!([8, 100_000, 1 << 20].map(last), [MIN_FOOTER, 100_000, MAX_FOOTER].map(Some));
        assert_eq!([0, 8 << 20].map(last), [None, None]);
        assert_eq!(footer_len("t/a.parquet", 100, &(0..100)), None);
        assert_eq!(footer_len("t/a.parquet", 100, &(4..99)), None);
        assert_eq!(footer_len("t/a.parquet.crc", 100, &(92..100)), None);
    }

    #[test]
    fn a_table_includes_its_partitions() {
        for (key, table) in [
            ("a.parquet", ""),
            ("day=1/a.parquet", ""),
            ("lake/t/a=1.parquet", "lake/t/"),
            ("env=prod/t/year=2026/city=Köln/a.parquet", "env=prod/t/"),
        ] {
            assert_eq!(table_prefix(key), table);
        }
    }

    #[test]
    fn the_queue_drops_duplicates_and_overflow() {
        let readahead = Readahead::default();
        let enqueue = |number: u8| readahead.enqueue(BlobHash::from_bytes([number; 32]));
        assert_eq!([0, 0].map(enqueue), [true, false]);
        assert_eq!((0..=u8::MAX).filter(|number| enqueue(*number)).count(), MAX_QUEUED - 1);
    }
}
