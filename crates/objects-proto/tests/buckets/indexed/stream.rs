//! A state stream in memory, for an author's catalogs or a subscriber's copies.

use std::cell::{Cell, RefCell, RefMut};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::vec::IntoIter;

use bytes::Bytes;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation, OperationError};
use rhio_objects_proto::index::{Index, IndexedLogs, MemoryStore, StoreError};
use rhio_objects_proto::publisher::resume::{Catalogs, Commits};
use rhio_objects_proto::subscriber::replica::{CatalogCopies, StoredCopy};

use super::disk::Disk;

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the stream never blocks"),
    }
}

/// A state sequence, and the operations stored at it.
type Commit = (u64, Vec<Operation>);

#[derive(Clone)]
pub struct Log {
    pub descriptor: LogDescriptor,
    pub commits: Vec<Commit>,
    pub checkpoint: Option<Bytes>,
    pub is_certain: bool,
}

#[derive(Clone, Default)]
pub struct Stream {
    logs: RefCell<Vec<Log>>,
}

impl Stream {
    pub fn log(&self, id: LogId) -> RefMut<'_, Log> {
        RefMut::map(self.logs.borrow_mut(), |logs| logs.iter_mut().find(|log| log.descriptor.id() == id).unwrap())
    }

    pub fn descriptors(&self) -> Vec<LogDescriptor> {
        self.logs.borrow().iter().map(|log| log.descriptor.clone()).collect()
    }

    pub fn create(&self, descriptor: &LogDescriptor) {
        if !self.descriptors().contains(descriptor) {
            let log = Log { descriptor: descriptor.clone(), commits: Vec::new(), checkpoint: None, is_certain: true };
            self.logs.borrow_mut().push(log);
        }
    }

    pub fn remove(&self, descriptor: &LogDescriptor) {
        self.logs.borrow_mut().retain(|log| log.descriptor != *descriptor);
    }

    /// Returns the commit's sequence. That of a lost commit is used again.
    pub fn append(&self, id: LogId, operations: Vec<Operation>) -> u64 {
        let last = self.logs.borrow().iter().filter_map(|log| log.commits.last()).map(|(seq, _)| *seq).max();
        let seq = last.unwrap_or(0) + 2;
        self.log(id).commits.push((seq, operations));
        seq
    }

    pub fn stored_copies(&self) -> Vec<StoredCopy<()>> {
        let describe = |log: &Log| StoredCopy {
            log: log.descriptor.id(),
            commits: log.commits.len() as u64,
            state_seq: log.commits.last().map_or(0, |(seq, _)| *seq),
            head: log.commits.last().and_then(|(_, operations)| operations.last()).map(Operation::head),
            checkpoint: log.checkpoint.clone(),
            handle: (),
        };
        self.logs.borrow().iter().map(describe).collect()
    }

    /// A log's commits after a sequence.
    fn commits(&self, id: LogId, after: u64) -> Vec<Commit> {
        let logs = self.logs.borrow();
        let commits = logs.iter().filter(|log| log.descriptor.id() == id).flat_map(|log| &log.commits);
        commits.filter(|(seq, _)| *seq > after).cloned().collect()
    }
}

pub struct Reader(IntoIter<Commit>);

impl Commits for Reader {
    type Error = StoreError;

    async fn next(&mut self) -> Result<Option<Commit>, StoreError> {
        Ok(self.0.next())
    }
}

/// A stream, and the index that a node finds when it loads.
pub struct Storage<'a> {
    stream: &'a Stream,
    disk: &'a Disk,
    saved: Option<MemoryStore>,
    is_replaced: Cell<bool>,
}

impl<'a> Storage<'a> {
    pub fn new(stream: &'a Stream, disk: &'a Disk, saved: Option<MemoryStore>) -> Self {
        Self { stream, disk, saved, is_replaced: Cell::new(false) }
    }

    pub fn is_reused(&self) -> bool {
        self.saved.is_some() && !self.is_replaced.get()
    }
}

impl IndexedLogs<Reader, StoreError> for Storage<'_> {
    fn open_index(&self) -> Option<Index> {
        self.saved.clone().filter(|_| !self.is_replaced.get()).map(|records| self.disk.open(records))
    }

    fn create_index(&self) -> Index {
        self.is_replaced.set(true);
        self.scratch_index()
    }

    fn scratch_index(&self) -> Index {
        self.disk.open(MemoryStore::default())
    }

    fn index_error(&self, error: StoreError) -> StoreError {
        error
    }

    async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, StoreError> {
        let commit = self.stream.commits(log, 0).into_iter().find(|(stored_at, _)| *stored_at == seq);
        Ok(commit.and_then(|(_, operations)| operations.last().map(Operation::head)))
    }

    async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<Reader, StoreError> {
        assert!(seq > 0);
        Ok(Reader(self.stream.commits(log.id(), seq).into_iter()))
    }

    async fn count_commits(&self, log: LogId) -> Result<u64, StoreError> {
        Ok(self.stream.commits(log, 0).len() as u64)
    }
}

impl Catalogs for Storage<'_> {
    type Error = StoreError;
    type Commits = Reader;

    async fn known(&self) -> Result<Vec<LogDescriptor>, StoreError> {
        Ok(self.stream.descriptors())
    }

    async fn is_certain(&self, log: LogId) -> Result<bool, StoreError> {
        Ok(self.stream.log(log).is_certain)
    }

    async fn read(&self, log: &LogDescriptor) -> Result<Reader, StoreError> {
        Ok(Reader(self.stream.commits(log.id(), 0).into_iter()))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), StoreError> {
        self.stream.create(log);
        Ok(())
    }
}

impl CatalogCopies for Storage<'_> {
    type Error = StoreError;
    type Commits = Reader;
    type Note = ();

    async fn known(&self) -> Result<Vec<LogDescriptor>, StoreError> {
        Catalogs::known(self).await
    }

    async fn read(&self, log: &LogDescriptor) -> Result<Reader, StoreError> {
        Catalogs::read(self, log).await
    }

    async fn settled(&self, log: LogId) -> Result<((), Option<Bytes>), StoreError> {
        Ok(((), self.stream.log(log).checkpoint.clone()))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), StoreError> {
        Catalogs::begin(self, log).await
    }

    async fn discard(&self, _log: LogId, _end: u64, why: OperationError) -> Result<(), StoreError> {
        panic!("an intact copy is discarded: {why}")
    }
}
