//! The index of a catalog: its objects and pending work in an ordered key-value [`Store`], behind a small cache.
//!
//! The state stream is the only truth. An index is saved with the end of the log that it reflects, and is rebuilt unless
//! the state stream confirms that end.
//!
//! Reads and writes do not return errors. The first error fails the index for good: reads then find nothing, and writes
//! are dropped. The caller must check [`Index::failure`] before it acts on a result.

pub use handle::Index;
pub use logs::IndexedLogs;
pub(super) use logs::{InMemory, IndexSource, LogEnd, OnDisk};
pub use memory::MemoryStore;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
pub(super) use set::Set;
pub(super) use slot_set::SlotSet;
pub use store::{Record, Store, StoreError, TableId};
pub(super) use table::{KeyCursor, ObjectTable, Row, TableState, View, hash_prefix};

mod handle;
mod logs;
mod memory;
pub(super) mod repr;
mod set;
mod slot_set;
mod store;
mod table;
pub(super) mod tables;

/// Eight bytes of a key's hash.
pub(super) fn key_prefix(key: &ObjectKey) -> u64 {
    hash_prefix(&BlobHash::from_bytes(*blake3::hash(key.as_str().as_bytes()).as_bytes()))
}

#[cfg(test)]
mod tests;
