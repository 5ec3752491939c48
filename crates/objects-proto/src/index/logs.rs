//! What loading a catalog needs in order to start from a saved index.

use std::marker::PhantomData;

use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use serde::{Deserialize, Serialize};

use super::handle::Index;
use super::repr;
use super::store::StoreError;

/// The index of one entry, and the reads of the state stream that confirm it. `R` reads commits, and `E` is a failure.
pub trait IndexedLogs<R, E> {
    /// The saved index, if there is one.
    fn open_index(&self) -> Option<Index>;

    /// An empty index that replaces the saved one. Handles to that one keep working.
    fn create_index(&self) -> Index;

    /// An empty index that is never opened again.
    fn scratch_index(&self) -> Index;

    fn index_error(&self, error: StoreError) -> E;

    /// Receives the bytes that an author saved with its index, before the tail is read. `false` rejects the index.
    fn accept_note(&self, _note: &[u8]) -> bool {
        true
    }

    /// The last operation of the commit at a state stream sequence. `None` if that is no commit of this log.
    fn head_at(&self, log: LogId, seq: u64) -> impl Future<Output = Result<Option<Head>, E>>;

    /// Reads the commits after a state stream sequence.
    fn read_after(&self, log: &LogDescriptor, seq: u64) -> impl Future<Output = Result<R, E>>;

    fn count_commits(&self, log: LogId) -> impl Future<Output = Result<u64, E>>;
}

/// How far an index reflects a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub log: LogId,
    /// `None` for an empty log.
    #[serde(with = "repr")]
    pub head: Option<Head>,
    #[serde(with = "repr")]
    pub total: Total,
    /// The last commit's sequence in the state stream.
    pub state_seq: u64,
    /// The number of commits. Fewer in the state stream mean that some were purged.
    pub commits: u64,
}

impl LogEnd {
    /// Whether the state stream has this end. The hash covers all earlier operations.
    pub async fn is_stored<R, E>(&self, logs: &impl IndexedLogs<R, E>) -> Result<bool, E> {
        Ok(self.head.is_some() && logs.head_at(self.log, self.state_seq).await? == self.head)
    }
}

/// Where a replay gets its empty indexes.
pub trait IndexSource<E> {
    fn create(&self) -> Index;

    fn scratch(&self) -> Index;

    /// Turns the failure of an index into an error.
    fn check(&self, failure: Option<StoreError>) -> Result<(), E>;
}

/// Indexes in memory, which do not fail.
pub struct InMemory;

impl<E> IndexSource<E> for InMemory {
    fn create(&self) -> Index {
        Index::default()
    }

    fn scratch(&self) -> Index {
        Index::default()
    }

    fn check(&self, _: Option<StoreError>) -> Result<(), E> {
        Ok(())
    }
}

/// The indexes of an [`IndexedLogs`].
pub struct OnDisk<'a, L, R>(&'a L, PhantomData<fn() -> R>);

impl<'a, L, R> OnDisk<'a, L, R> {
    pub fn new(logs: &'a L) -> Self {
        Self(logs, PhantomData)
    }
}

impl<L: IndexedLogs<R, E>, R, E> IndexSource<E> for OnDisk<'_, L, R> {
    fn create(&self) -> Index {
        self.0.create_index()
    }

    fn scratch(&self) -> Index {
        self.0.scratch_index()
    }

    fn check(&self, failure: Option<StoreError>) -> Result<(), E> {
        failure.map_or(Ok(()), |error| Err(self.0.index_error(error)))
    }
}
