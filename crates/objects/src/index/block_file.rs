//! redb's storage, with a checksum for each block. redb does not verify ordinary reads, and may panic on a damaged page.
//!
//! | bytes | content |
//! | --- | --- |
//! | 512 | the preamble: magic number, salt, inode, the storage's length, and a checksum of these |
//! | 8 + 4096, repeated | a block's checksum and data |
//!
//! A block's checksum is its CRC-64, combined with its position and the file's random salt. The preamble, and redb's
//! header with its checksum, each fit into one sector, so a power cut does not tear them. redb overwrites no other block
//! that a commit needs. It also reads no block that it has not written, so a hole counts as damage.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crc_fast::crc64_nvme;
use redb::{BackendError, StorageBackend};
use rhio_objects_proto::index::StoreError;

use super::blocking::blocking;
use super::folder::IndexFile;

/// Changes with this layout.
const MAGIC: u64 = u64::from_le_bytes(*b"rhioidx1");
pub(super) const PREAMBLE: u64 = 512;
const BLOCK: usize = 4096;
const CHECKSUM: usize = 8;
pub(super) const STORED_BLOCK: usize = CHECKSUM + BLOCK;
/// The file's disk usage is measured once in this many block writes, so it may exceed its budget by as many blocks.
const MEASURE_INTERVAL: u64 = 64;

#[derive(Debug)]
pub(super) struct BlockFile {
    pub file: IndexFile,
    salt: u64,
    /// The inode that the preamble records.
    inode: AtomicU64,
    /// The length that redb has set. The file ends with the last block that was written.
    len: AtomicU64,
    writes: AtomicU64,
    /// Whether the file will be opened again. If not, it is never synced.
    is_durable: AtomicBool,
    needs_sync: AtomicBool,
    is_frozen: AtomicBool,
    /// The first error, which redb does not pass on intact.
    failure: OnceLock<StoreError>,
}

impl BlockFile {
    fn new(file: IndexFile, is_durable: bool) -> Self {
        Self {
            file,
            salt: fastrand::u64(..),
            inode: AtomicU64::new(0),
            len: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            is_durable: AtomicBool::new(is_durable),
            // An earlier process may have died before its last sync.
            needs_sync: AtomicBool::new(true),
            is_frozen: AtomicBool::new(false),
            failure: OnceLock::new(),
        }
    }

    /// Formats an empty file.
    pub fn create(file: IndexFile) -> Result<Self, StoreError> {
        let created = Self::new(file, false);
        let format = || {
            created.record_inode()?;
            created.write_block(0, &[0; BLOCK])
        };
        format().inspect_err(|_| created.file.unlink())?;
        Ok(created)
    }

    pub fn open(file: IndexFile) -> Result<Self, StoreError> {
        let mut opened = Self::new(file, true);
        opened.read_preamble().inspect_err(|_| opened.file.unlink())?;
        Ok(opened)
    }

    fn read_preamble(&mut self) -> Result<(), StoreError> {
        let mut words = [[0; 8]; 5];
        self.read_at(words.as_flattened_mut(), 0)?;
        let [_, salt, inode, len, _] = words.map(u64::from_le_bytes);
        if words != preamble(salt, inode, len) {
            return Err(self.file.corrupt("invalid preamble"));
        }
        self.salt = salt;
        self.inode = inode.into();
        self.len = len.into();
        Ok(())
    }

    fn write_preamble(&self) -> Result<(), StoreError> {
        self.write_at(preamble(self.salt, self.inode.load(Relaxed), self.len.load(Relaxed)).as_flattened(), 0)
    }

    fn actual_inode(&self) -> Result<u64, StoreError> {
        self.file.file.metadata().map(|metadata| metadata.ino()).map_err(|error| self.file.unavailable(&error))
    }

    /// A copy that was taken while the file was in use may mix valid blocks of different commits.
    pub fn is_copy(&self) -> Result<bool, StoreError> {
        Ok(self.actual_inode()? != self.inode.load(Relaxed))
    }

    pub fn record_inode(&self) -> Result<(), StoreError> {
        self.inode.store(self.actual_inode()?, Relaxed);
        self.write_preamble()
    }

    pub fn set_durable(&self, is_durable: bool) {
        self.is_durable.store(is_durable, Relaxed);
    }

    /// While it is frozen, every access by redb fails.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.store(is_frozen, Relaxed);
    }

    /// The cause of an error that redb has returned.
    pub fn explain(&self, error: &redb::Error) -> StoreError {
        self.failure.get().cloned().unwrap_or_else(|| self.file.corrupt(&error.to_string()))
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<(), StoreError> {
        self.file.file.read_exact_at(bytes, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.file.corrupt("truncated data"),
            _ => self.file.unavailable(&error),
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), StoreError> {
        self.needs_sync.store(true, Relaxed);
        self.file.file.write_all_at(bytes, offset).map_err(|error| self.file.unavailable(&error))
    }

    fn checksum(&self, number: u64, data: &[u8]) -> [u8; CHECKSUM] {
        (crc64_nvme(data) ^ self.salt.wrapping_add(number)).to_le_bytes()
    }

    /// Fills `out` from the start of the block.
    fn read_block(&self, number: u64, out: &mut [u8]) -> Result<(), StoreError> {
        let mut stored = [0; STORED_BLOCK];
        self.read_at(&mut stored, position(number))?;
        let (checksum, data) = stored.split_at(CHECKSUM);
        if checksum != self.checksum(number, data) {
            return Err(self.file.corrupt(&format!("checksum mismatch at block {number}")));
        }
        out.copy_from_slice(data.split_at(out.len()).0);
        Ok(())
    }

    /// Overwrites the start of the block.
    fn write_block(&self, number: u64, new: &[u8]) -> Result<(), StoreError> {
        let mut stored = [0; STORED_BLOCK];
        let (checksum, data) = stored.split_at_mut(CHECKSUM);
        if new.len() < BLOCK {
            self.read_block(number, data)?;
            // redb rewrites its header whenever it opens the file.
            if data.starts_with(new) {
                return Ok(());
            }
        }
        data.split_at_mut(new.len()).0.copy_from_slice(new);
        checksum.copy_from_slice(&self.checksum(number, data));
        self.write_at(&stored, position(number))?;
        if self.writes.fetch_add(1, Relaxed).is_multiple_of(MEASURE_INTERVAL) { self.file.measure() } else { Ok(()) }
    }

    /// The first block of an access. redb starts each at a page.
    fn first_block(&self, offset: u64, len: usize) -> Result<u64, StoreError> {
        if !offset.is_multiple_of(BLOCK as u64) || offset.saturating_add(len as u64) > self.len.load(Relaxed) {
            return Err(self.file.corrupt(&format!("invalid page offset {offset}")));
        }
        Ok(offset / BLOCK as u64)
    }

    fn resize(&self, len: u64) -> Result<(), StoreError> {
        let before = self.len.swap(len, Relaxed);
        self.write_preamble()?;
        if len < before {
            let end = position(len.div_ceil(BLOCK as u64));
            self.file.file.set_len(end).map_err(|error| self.file.unavailable(&error))?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        if self.is_durable.load(Relaxed) && self.needs_sync.swap(false, Relaxed) {
            self.file.file.sync_data().map_err(|error| self.file.unavailable(&error))?;
        }
        Ok(())
    }
}

fn preamble(salt: u64, inode: u64, len: u64) -> [[u8; 8]; 5] {
    let checksum = crc64_nvme([MAGIC, salt, inode, len].map(u64::to_le_bytes).as_flattened());
    [MAGIC, salt, inode, len, checksum].map(u64::to_le_bytes)
}

fn position(block: u64) -> u64 {
    PREAMBLE + block * STORED_BLOCK as u64
}

/// The handle that redb owns.
#[derive(Debug)]
pub(super) struct Backend(pub Arc<BlockFile>);

impl Backend {
    fn check_open(&self) -> Result<(), BackendError> {
        if self.0.is_frozen.load(Relaxed) { Err(io::Error::other("the index is closed").into()) } else { Ok(()) }
    }

    /// Any read or write may wait for the disk, as a sync does.
    fn access<T>(&self, action: impl FnOnce(&BlockFile) -> Result<T, StoreError>) -> Result<T, BackendError> {
        self.check_open()?;
        let result = blocking(|| {
            failpoint::stall("RHIO_TEST_INDEX_STALL_FILE");
            action(&self.0)
        });
        result.map_err(|error| io::Error::other(self.0.failure.get_or_init(|| error).clone()).into())
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.check_open().map(|()| self.0.len.load(Relaxed))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.access(|file| {
            let numbers = file.first_block(offset, out.len())?..;
            numbers.zip(out.chunks_mut(BLOCK)).try_for_each(|(number, out)| file.read_block(number, out))
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.access(|file| file.resize(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.access(BlockFile::sync)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.access(|file| {
            let numbers = file.first_block(offset, data.len())?..;
            numbers.zip(data.chunks(BLOCK)).try_for_each(|(number, data)| file.write_block(number, data))
        })
    }
}
