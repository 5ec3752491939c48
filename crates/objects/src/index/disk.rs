//! The store in a redb file. It decides when to commit, and how large the page cache is.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::Database;
use rhio_objects_proto::index::{Record, Store, StoreError, TableId};

use super::block_file::{Backend, BlockFile};
use super::blocking::blocking;
use super::budget::{ObjectLimit, Share};
use super::folder::IndexFile;
use super::tables::Tables;

/// The bounds of one file's page cache. The kernel's cache is behind it, so a miss usually costs only a system call.
const MIN_CACHE: u64 = 256 << 10;
const MAX_CACHE: u64 = 8 << 20;
/// The growth after which a draft commits by itself. redb keeps the number of each uncommitted page in memory.
const MAX_UNCOMMITTED: u64 = 256 << 20;

/// An open database with its transaction.
struct Session {
    /// `None` only during a commit, and after one has failed.
    tables: Option<Tables>,
    database: Database,
    file: Arc<BlockFile>,
}

impl Session {
    /// With `verify`, redb first checks the hashes of all its pages.
    fn open(file: &Arc<BlockFile>, cache: u64, verify: bool) -> Result<Self, redb::Error> {
        file.set_frozen(false);
        let database = Database::builder()
            .set_cache_size(cache as usize)
            .set_check_integrity_on_open(verify)
            .create_with_backend(Backend(Arc::clone(file)))?;
        Ok(Self { tables: Some(Tables::begin(&database)?), database, file: Arc::clone(file) })
    }

    fn tables(&mut self) -> Result<&mut Tables, redb::Error> {
        self.tables.as_mut().ok_or(redb::Error::DatabaseClosed)
    }

    fn commit(&mut self) -> Result<(), redb::Error> {
        self.tables.take().ok_or(redb::Error::DatabaseClosed)?.commit()?;
        self.tables = Some(Tables::begin(&self.database)?);
        Ok(())
    }
}

impl Drop for Session {
    /// Leaves the file as a crash would. That saves the commit and the four syncs with which redb closes it.
    fn drop(&mut self) {
        self.file.set_frozen(true);
    }
}

pub(super) struct DiskStore {
    /// `None` only while the cache is resized, and after that has failed.
    session: Option<Session>,
    file: Arc<BlockFile>,
    cache: Share,
    limit: ObjectLimit,
    /// Until its user's first commit, it is never opened again, and so may commit at any time.
    is_draft: bool,
    /// The file's size at the last commit.
    committed_size: u64,
}

impl DiskStore {
    pub fn create(file: IndexFile, cache: Share) -> Result<Self, StoreError> {
        let mut store = Self::new(BlockFile::create(file)?, cache, true);
        store.unlink_on_error(|store| store.start_session(false))?;
        Ok(store)
    }

    pub fn open(file: IndexFile, cache: Share) -> Result<Self, StoreError> {
        let mut store = Self::new(BlockFile::open(file)?, cache, false);
        store.unlink_on_error(|store| {
            let is_copy = store.file.is_copy()?;
            store.start_session(is_copy)?;
            if is_copy {
                // The check has discarded the allocator's saved state.
                store.commit_transaction()?;
                store.file.record_inode()?;
            }
            Ok(())
        })?;
        Ok(store)
    }

    fn new(file: BlockFile, cache: Share, is_draft: bool) -> Self {
        Self { session: None, file: Arc::new(file), cache, limit: ObjectLimit::default(), is_draft, committed_size: 0 }
    }

    fn unlink_on_error<T>(&mut self, action: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        action(self).inspect_err(|_| blocking(|| self.file.file.unlink()))
    }

    fn with<T>(&mut self, action: impl FnOnce(&mut Session) -> Result<T, redb::Error>) -> Result<T, StoreError> {
        self.unlink_on_error(|store| {
            let result = store.session.as_mut().ok_or(redb::Error::DatabaseClosed).and_then(action);
            result.map_err(|error| store.file.explain(&error))
        })
    }

    /// Half the file's size, but at most a quarter of what the other caches leave. It is a power of two, so that it
    /// changes rarely.
    fn wanted_cache(&self) -> u64 {
        let budget = self.cache.budget();
        let available = (budget.max() + self.cache.bytes()).saturating_sub(budget.used());
        1 << (self.file.file.size() / 2).min(available / 4).clamp(MIN_CACHE, MAX_CACHE).ilog2()
    }

    /// Discards uncommitted writes. redb cannot resize the cache of an open database.
    fn start_session(&mut self, verify: bool) -> Result<(), StoreError> {
        self.session = None;
        let cache = self.wanted_cache();
        // The minimum is not counted, so that many small files do not starve a large one.
        self.cache.set(cache - MIN_CACHE);
        self.session = Some(Session::open(&self.file, cache, verify).map_err(|error| self.file.explain(&error))?);
        Ok(())
    }

    fn should_grow_cache(&self) -> bool {
        self.wanted_cache() > self.cache.bytes() + MIN_CACHE
    }

    fn commit_transaction(&mut self) -> Result<(), StoreError> {
        self.with(Session::commit)?;
        self.unlink_on_error(|store| {
            store.file.file.measure()?;
            store.committed_size = store.file.file.size();
            if store.should_grow_cache() { store.start_session(false) } else { Ok(()) }
        })
    }
}

impl Store for DiskStore {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.with(|session| session.tables()?.get(table, key))
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let records = self.with(|session| session.tables()?.put(table, key, value))?;
        self.limit.check(records.unwrap_or(0))?;
        let is_long = self.file.file.size() >= self.committed_size + MAX_UNCOMMITTED;
        if self.is_draft && (is_long || self.should_grow_cache()) {
            blocking(|| self.commit_transaction())?;
        }
        Ok(records.is_some())
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        self.with(|session| session.tables()?.remove(table, key))
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        self.with(|session| session.tables()?.scan(table, from, max))
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        self.with(|session| session.tables()?.clear(&tables))
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        if !self.is_draft && !self.with(|session| Ok(session.tables()?.is_changed()))? {
            return Ok(());
        }
        blocking(|| {
            self.commit_transaction()?;
            if self.is_draft {
                let is_saved = self.unlink_on_error(|store| store.file.file.publish())?;
                self.file.set_durable(is_saved);
                self.is_draft = false;
            }
            Ok(())
        })
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        if self.is_draft {
            self.file.file.unlink();
        }
    }
}
