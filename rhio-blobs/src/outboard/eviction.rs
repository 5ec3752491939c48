//! Bounds the on-disk cache of outboards (objects' BLAKE3 hash trees) by evicting the least recently used files. A
//! file's modification time is its last use. An evicted outboard is rebuilt from its object when a peer requests that.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rhio_core::id::BlobHash;

use super::{CacheDir, SUFFIX, remove_file};

/// A file counts as a whole number of blocks of this size.
const BLOCK: u64 = 4096;

#[derive(Debug)]
pub(super) struct Quota {
    max_bytes: u64,
    /// An upper bound: removals are only noticed by the next eviction.
    used: AtomicU64,
    is_evicting: AtomicBool,
}

impl Quota {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, used: AtomicU64::new(0), is_evicting: AtomicBool::new(false) }
    }

    fn is_exceeded(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.max_bytes
    }
}

impl CacheDir {
    /// Counts a new outboard.
    pub(super) fn charge(self: &Arc<Self>, len: u64) {
        self.quota.used.fetch_add(len.next_multiple_of(BLOCK), Ordering::Relaxed);
        if self.quota.is_exceeded() {
            self.start_eviction(self.quota.max_bytes);
        }
    }

    /// Frees space for a retry if this write failed because the disk is full.
    pub(super) fn on_write_error(self: &Arc<Self>, error: &io::Error) {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            self.start_eviction(self.quota.used.load(Ordering::Relaxed) / 2);
        }
    }

    /// Evicts on its own thread, because that reads every file's metadata. After a failure the next write tries again.
    pub(super) fn start_eviction(self: &Arc<Self>, max_bytes: u64) {
        if self.quota.is_evicting.swap(true, Ordering::AcqRel) {
            return;
        }
        let folder = Arc::clone(self);
        let thread = std::thread::Builder::new().name("outboard-eviction".to_owned()).spawn(move || {
            let evicted = folder.evict(max_bytes);
            folder.quota.is_evicting.store(false, Ordering::Release);
            // Outboards that were added meanwhile started no eviction.
            if matches!(evicted, Ok(left) if left <= max_bytes) && folder.quota.is_exceeded() {
                folder.start_eviction(folder.quota.max_bytes);
            }
        });
        if thread.is_err() {
            self.quota.is_evicting.store(false, Ordering::Release);
        }
    }

    /// Shrinks a cache that exceeds `max_bytes` to nine tenths of it, and returns the bytes left. The newest file
    /// always stays, so that an object of any size can be served.
    pub(super) fn evict(&self, max_bytes: u64) -> io::Result<u64> {
        let counted = self.quota.used.load(Ordering::Relaxed);
        let mut files = Vec::new();
        for_each_file(&self.dir, |hash, entry| {
            if let Ok(metadata) = entry.metadata() {
                files.push((metadata.modified()?, hash, metadata.len().next_multiple_of(BLOCK)));
            }
            Ok(())
        })?;
        let mut left: u64 = files.iter().map(|(_, _, len)| len).sum();
        let target = if left > max_bytes { max_bytes - max_bytes / 10 } else { left };
        files.sort_unstable();
        files.pop();
        for (_, hash, len) in files {
            if left <= target {
                break;
            }
            remove_file(&self.path(hash))?;
            left -= len;
        }
        // Adding the difference, instead of storing `left`, keeps what was charged during the eviction.
        self.quota.used.fetch_add(left.wrapping_sub(counted), Ordering::Relaxed);
        Ok(left)
    }
}

pub(super) fn for_each_file(dir: &Path, mut visit: impl FnMut(BlobHash, DirEntry) -> io::Result<()>) -> io::Result<()> {
    for shard in fs::read_dir(dir)? {
        let shard = shard?;
        if shard.file_name().len() != 2 || !shard.file_type()?.is_dir() {
            continue;
        }
        for entry in fs::read_dir(shard.path())? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(hash) = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok()) {
                visit(hash, entry)?;
            }
        }
    }
    Ok(())
}
