//! Stores the index of each bucket entry, that is, of each publication and subscription. An index is a cache of the
//! entry's catalog in the state stream, and is rebuilt from it when it is missing, corrupt or stale.
//!
//! | module | job |
//! | --- | --- |
//! | `entry` | opens and creates an entry's index, on disk or else in memory |
//! | `guard` | what every store does: reports its first failure, and keeps long runs off the async threads |
//! | `state` | an entry's failures with their backoff, and the progress of its load |
//! | `disk`, `tables`, `block_file` | the store on disk: its commits and cache, redb's transaction, and checksums |
//! | `folder` | this process's locked folder, and the files in it |
//! | `memory`, `memory_limit` | the store in memory, and the process's memory limit |
//! | `budget` | bytes that several stores share, and the limit on objects |

mod block_file;
mod blocking;
mod budget;
mod disk;
mod entry;
mod folder;
mod guard;
mod memory;
mod memory_limit;
mod state;
mod tables;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use blocking::blocking;
use budget::Budget;
pub use budget::MAX_OBJECTS;
pub use entry::EntryIndex;
use entry::Shared;
use folder::Folder;
pub use memory_limit::{memory_budget, memory_limit};
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_objects_proto::index::StoreError;
use rhio_replication::status::diagnostic::ErrorCode;
use rhio_replication::status::metrics::Metrics;

/// The name of the folder in `blobs_dir`. It may be a mount point.
pub const INDEX_DIR: &str = "index";
/// The page caches of all files together, apart from a small one that each file gets.
const MAX_CACHE_BYTES: u64 = 64 << 20;
/// How often unused files are looked for. The first time is late enough for all entries to have started.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);

pub(crate) fn error_code(error: &StoreError) -> ErrorCode {
    match error {
        StoreError::Corrupt(_) => ErrorCode::IndexCorrupt,
        StoreError::Unavailable(_) => ErrorCode::IndexDisk,
        StoreError::TooLarge(_) => ErrorCode::IndexTooLarge,
    }
}

/// The indexes of one process, whether it leads or stands by. Cheap to clone.
#[derive(Clone, Debug)]
pub struct IndexDir(Arc<Shared>);

impl IndexDir {
    /// Touches the disk only once an index is used. The node's key and UDP port identify the process across restarts.
    /// `max_bytes` limits all files together.
    pub fn new(blobs_dir: &Path, node: PublicKey, port: u16, max_bytes: Option<u64>, metrics: &Metrics) -> Self {
        let gauge = |location| Some(metrics.index_bytes.with_label_values(&[location]));
        let disk = Budget::new(max_bytes.unwrap_or(u64::MAX), gauge("disk"));
        let owner = format!("{:.16}-{port}", node.to_string());
        Self(Arc::new(Shared {
            folder: Arc::new(Folder::new(blobs_dir.join(INDEX_DIR), owner, disk)),
            caches: Budget::new(MAX_CACHE_BYTES, None),
            memory: Budget::new(memory_limit().map_or(u64::MAX, memory_budget), gauge("memory")),
            rebuilds: metrics.index_rebuilds.clone(),
            entries: Mutex::new(HashMap::new()),
        }))
    }

    /// `name` is any text that identifies the entry. Its file is kept for as long as a handle exists.
    pub fn entry(&self, name: &str) -> EntryIndex {
        EntryIndex::new(&self.0, name)
    }

    /// Periodically removes the files of entries and processes that no longer exist. Never ends.
    pub async fn remove_unused(self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            blocking(|| self.0.sweep());
        }
    }
}

#[cfg(test)]
mod tests;
