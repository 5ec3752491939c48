//! A file that holds disk space back. Deleting what has filled a disk needs a few writes first, so that space is given up
//! in steps while the disk is full. The file's length is the only state.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

const NAME: &str = "reserve";
const MAX_LEN: u64 = 128 << 20;
/// The reserve takes at most one of this many parts of a disk.
const DISK_SHARE: u64 = 16;
/// A disk with less space is full.
const MIN_FREE: u64 = 256 << 10;
/// The reserve grows only while this many times its size is free.
const REFILL_FACTOR: u64 = 3;

/// Its methods do short, blocking file IO.
#[derive(Debug)]
pub struct Reserve {
    dir: PathBuf,
}

struct Space {
    free: u64,
    total: u64,
}

impl Reserve {
    /// The reserve in this folder, which need not exist.
    pub fn in_dir(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(NAME)
    }

    fn len(&self) -> u64 {
        fs::metadata(self.path()).map_or(0, |file| file.len())
    }

    /// `None` if the file system does not tell.
    fn space(&self) -> Option<Space> {
        let stats = statvfs(&self.dir).ok().filter(|stats| stats.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Some(Space { free: bytes(stats.f_bavail), total: bytes(stats.f_blocks) })
    }

    pub fn is_disk_full(&self) -> bool {
        self.space().is_some_and(|space| space.free < MIN_FREE)
    }

    /// Whether the disk is full, and [`release`](Self::release) can change that.
    pub fn is_needed(&self) -> bool {
        self.is_disk_full() && self.len() > 0
    }

    /// Gives up half of what is left, if the disk is full. Another writer may take that, so the rest is kept for later.
    pub fn release(&self) -> io::Result<()> {
        if !self.is_needed() {
            return Ok(());
        }
        let left = Some(self.len() / 2).filter(|left| *left >= MIN_FREE * 2).unwrap_or(0);
        // A copy-on-write file system may have no space for a truncation.
        let truncated = File::options().write(true).open(self.path()).and_then(|file| file.set_len(left));
        truncated.or_else(|_| fs::remove_file(self.path()))
    }

    /// Creates the reserve or restores its size, if the disk has plenty of space.
    pub fn refill(&self) -> io::Result<()> {
        let Some(Space { free, total }) = self.space() else { return Ok(()) };
        let len = (total / DISK_SHARE).min(MAX_LEN);
        if self.len() >= len || free < len * REFILL_FACTOR {
            return Ok(());
        }
        let file = File::options().write(true).create(true).truncate(false).open(self.path())?;
        Ok(fallocate(&file, FallocateFlags::empty(), 0, len)?)
    }
}
