//! The storage interface of an index.

use std::ops::RangeInclusive;

use thiserror::Error;

pub type TableId = u32;
/// A key and its value.
pub type Record = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum StoreError {
    #[error("the index is corrupt: {0}")]
    Corrupt(String),
    /// An IO error, such as a full disk.
    #[error("cannot access the index: {0}")]
    Unavailable(String),
    /// A limit is exceeded.
    #[error("the index is too large: {0}")]
    TooLarge(String),
}

/// Ordered tables in one open transaction. Reads see all writes. A drop or a crash returns to the last commit.
///
/// A store must detect damage: it returns what was written, or an error.
pub trait Store: Send {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Returns whether the key is new.
    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError>;

    /// Returns whether the key existed.
    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError>;

    /// The first `max` records whose keys are not less than `from`, in order. Fewer only at the end of the table.
    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError>;

    /// Removes all records of these tables.
    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError>;

    /// Makes all writes durable, atomically.
    fn commit(&mut self) -> Result<(), StoreError>;
}
