//! Holds verified pieces of interrupted downloads until their retry: in memory, and beyond that in one file in
//! `blobs_dir`. Both are bounded, and apart from the memory of transfers in flight.
//!
//! The file has no name, so it ends with the process. Each piece's hash stays in memory and is checked on every read.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_blobs::hashing::GROUP;
use rhio_blobs::outboard::OutboardStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::debug;

/// Two parts of the largest automatic size, so that transfers resume without a usable disk.
const MAX_MEMORY: usize = 32 << 20;
/// More than all transfers in flight can hold in memory.
const MAX_FILE_LEN: usize = 256 << 20;
/// The file consists of slots that fit the longest piece of a download.
const SLOT_LEN: usize = 80 << 10;

#[derive(Debug)]
pub struct Spool {
    dir: OutboardStore,
    /// One permit for each byte.
    memory: Arc<Semaphore>,
    slots: Arc<Mutex<Slots>>,
    max_slots: usize,
}

#[derive(Debug, Default)]
struct Slots {
    /// `None` while no slot is in use.
    file: Option<Arc<File>>,
    is_used: Vec<bool>,
}

/// One piece. Dropping it frees its space.
#[derive(Debug)]
pub enum Spooled {
    Memory { bytes: Bytes, _permit: OwnedSemaphorePermit },
    Disk { slot: Slot, len: usize, hash: blake3::Hash },
}

#[derive(Debug)]
pub struct Slot {
    slots: Arc<Mutex<Slots>>,
    file: Arc<File>,
    index: usize,
}

impl Spool {
    pub fn new(dir: OutboardStore) -> Self {
        Self::with_limits(dir, MAX_MEMORY, MAX_FILE_LEN / SLOT_LEN)
    }

    pub(super) fn with_limits(dir: OutboardStore, max_memory: usize, max_slots: usize) -> Self {
        Self { dir, memory: Arc::new(Semaphore::new(max_memory)), slots: Arc::default(), max_slots }
    }

    /// Blocks. `None` if there is no space.
    pub fn put(&self, piece: &[u8]) -> Option<Spooled> {
        // A minimum cost bounds the number of pieces.
        let cost = u32::try_from(piece.len().max(GROUP)).ok()?;
        if let Ok(_permit) = Arc::clone(&self.memory).try_acquire_many_owned(cost) {
            // A copy, because a download's buffer is larger than its content.
            return Some(Spooled::Memory { bytes: Bytes::copy_from_slice(piece), _permit });
        }
        self.write(piece).inspect_err(|error| debug!(%error, "failed to spool an interrupted download")).ok()
    }

    fn write(&self, piece: &[u8]) -> io::Result<Spooled> {
        if piece.len() > SLOT_LEN {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let slot = self.allocate()?;
        slot.file.write_all_at(piece, slot.offset())?;
        Ok(Spooled::Disk { slot, len: piece.len(), hash: blake3::hash(piece) })
    }

    fn allocate(&self) -> io::Result<Slot> {
        let mut slots = self.slots.lock();
        let index = slots.is_used.iter().position(|is_used| !is_used).unwrap_or(slots.is_used.len());
        if index >= self.max_slots {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let file = match &slots.file {
            Some(file) => Arc::clone(file),
            None => Arc::new(self.dir.unnamed_file()?),
        };
        slots.file = Some(Arc::clone(&file));
        match slots.is_used.get_mut(index) {
            Some(is_used) => *is_used = true,
            None => slots.is_used.push(true),
        }
        Ok(Slot { slots: Arc::clone(&self.slots), file, index })
    }

    #[cfg(test)]
    pub(super) fn file(&self) -> Option<Arc<File>> {
        self.slots.lock().file.clone()
    }
}

impl Spooled {
    pub fn size(&self) -> usize {
        match self {
            Self::Memory { bytes, .. } => bytes.len(),
            Self::Disk { len, .. } => *len,
        }
    }

    pub fn is_on_disk(&self) -> bool {
        matches!(self, Self::Disk { .. })
    }

    /// Blocks if it is on disk. `None` if it is unreadable or corrupt.
    pub fn read(&self) -> Option<Bytes> {
        match self {
            Self::Memory { bytes, .. } => Some(bytes.clone()),
            Self::Disk { slot, len, hash } => {
                let mut bytes = vec![0; *len];
                slot.file.read_exact_at(&mut bytes, slot.offset()).ok()?;
                (blake3::hash(&bytes) == *hash).then(|| bytes.into())
            }
        }
    }
}

impl Slot {
    fn offset(&self) -> u64 {
        (self.index * SLOT_LEN) as u64
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.slots.lock();
        if let Some(is_used) = slots.is_used.get_mut(self.index) {
            *is_used = false;
        }
        let len = slots.is_used.iter().rposition(|is_used| *is_used).map_or(0, |last| last + 1);
        if len == 0 {
            *slots = Slots::default();
        } else if len < slots.is_used.len() {
            slots.is_used.truncate(len);
            // If this fails, the space is freed with the file.
            let _ = self.file.set_len((len * SLOT_LEN) as u64);
        }
    }
}
