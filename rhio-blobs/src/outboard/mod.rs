//! The cache of outboards: one file per blob of more than one group.
//!
//! A file is `<dir>/<first two hex digits>/<hash>.obao4` and holds nothing but the pairs: for every parent above the
//! groups of 16 KiB its left and right chaining value, 32 bytes each, in post-order. So its length is 64 bytes for each
//! group but the first, and says at once whether a file is whole. Its content needs no checksum: every pair is verified
//! against the blob's hash when it is used.
//!
//! Files are written under another name and renamed, never changed, and not synced: what a power cut takes is rebuilt
//! from the object.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bao_tree::{BaoTree, TreeNode};
use rhio_core::id::BlobHash;

use crate::hashing::tree::{self, Cv};
use crate::hashing::{GROUP, MAX_SIZE};
#[doc(hidden)]
pub use assembly::Assembly;
use eviction::{Quota, for_each_file};

mod assembly;
mod eviction;

/// What a file's name ends with.
const SUFFIX: &str = ".obao4";
/// What the name of a file that is not whole yet begins with.
const DRAFT: &str = "draft-";
/// Bytes that a draft keeps in memory before it writes: the outboard of 16 MiB of content.
const BUFFER: usize = 64 * 1024;
/// Pairs that are read at once: those of 1 MiB of content.
const NEIGHBOURS: u64 = 64;

/// What the cache holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Outboards.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A folder of outboards. Clones share it. All its work is short reads and writes of local files, done by the caller's
/// thread.
#[derive(Clone, Debug)]
pub struct OutboardStore(Arc<Folder>);

#[derive(Debug)]
struct Folder {
    dir: PathBuf,
    drafts: AtomicU64,
    quota: Quota,
}

impl OutboardStore {
    /// Opens a folder, makes it when it is not there, and removes what an earlier process left half written. Only one
    /// process at a time may use a folder.
    ///
    /// # Errors
    /// When the folder can't be made, read or cleaned.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<Self> {
        Self::with_quota(dir.into(), u64::MAX)
    }

    /// Like [`Self::open`], and evicts the least recently used outboards in the background when the cache exceeds `max_bytes`.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_bounded(dir: impl Into<PathBuf>, max_bytes: u64) -> io::Result<Self> {
        let store = Self::with_quota(dir.into(), max_bytes)?;
        store.0.start_eviction(max_bytes);
        Ok(store)
    }

    fn with_quota(dir: PathBuf, max_bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(DRAFT) {
                remove_file(&entry.path())?;
            }
        }
        Ok(Self(Arc::new(Folder { dir, drafts: AtomicU64::new(0), quota: Quota::new(max_bytes) })))
    }

    /// The store's folder. Files in it that are not named like outboards or drafts are left alone.
    #[doc(hidden)]
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Begins an outboard. Nothing is on disk before its content is longer than 16 MiB or it is kept.
    pub fn draft(&self) -> OutboardDraft {
        OutboardDraft { folder: self.0.clone(), buffer: Vec::new(), file: None, written: 0 }
    }

    /// The outboard of a blob; `None` when it is not here, so that it must be made anew. A file of a wrong length is
    /// removed. A blob of at most one group needs none, so the disk is not even touched.
    ///
    /// # Errors
    /// When the file can't be read or removed, or no blob can have this size.
    pub fn get(&self, hash: BlobHash, size: u64) -> io::Result<Option<Outboard>> {
        let len = outboard_len(size)?;
        if len == 0 {
            return Ok(Some(Outboard { hash, size, file: None }));
        }
        let path = self.path(hash);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        if file.metadata()?.len() != len {
            remove_file(&path)?;
            return Ok(None);
        }
        // Only the eviction order depends on it.
        let _ = file.set_modified(SystemTime::now());
        Ok(Some(Outboard { hash, size, file: Some(Arc::new(file)) }))
    }

    /// Forgets an outboard: its blob is gone, or it turned out to be damaged. No error when it is not there.
    ///
    /// # Errors
    /// When the file can't be removed.
    pub fn remove(&self, hash: BlobHash) -> io::Result<()> {
        remove_file(&self.path(hash))
    }

    /// Removes all outboards that `wanted` does not want, and tells what is left. Files that are no outboards are not
    /// touched. It looks at every file, so it is work for a thread that may block.
    ///
    /// # Errors
    /// When the folder can't be read or a file not removed.
    pub fn retain(&self, mut wanted: impl FnMut(BlobHash) -> bool) -> io::Result<Usage> {
        let mut left = Usage::default();
        for_each_file(&self.0.dir, |hash, entry| {
            if !wanted(hash) {
                return remove_file(&entry.path());
            }
            match entry.metadata() {
                Ok(metadata) => left = Usage { files: left.files + 1, bytes: left.bytes + metadata.len() },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            Ok(())
        })?;
        Ok(left)
    }

    /// What the cache holds. It looks at every file.
    ///
    /// # Errors
    /// When the folder can't be read.
    pub fn usage(&self) -> io::Result<Usage> {
        self.retain(|_| true)
    }

    fn path(&self, hash: BlobHash) -> PathBuf {
        self.0.path(hash)
    }
}

impl Folder {
    fn create_draft(&self) -> io::Result<(File, PathBuf)> {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{DRAFT}{}-{number}", std::process::id()));
        let open = || OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path);
        let file = open().or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            // Somebody has emptied the cache by removing the folder.
            fs::create_dir_all(&self.dir)?;
            open()
        })?;
        Ok((file, path))
    }

    fn path(&self, hash: BlobHash) -> PathBuf {
        let hex = hash.to_string();
        self.dir.join(&hex[..2]).join(hex + SUFFIX)
    }
}

/// Bytes of the outboard of content of this length.
fn outboard_len(size: u64) -> io::Result<u64> {
    if size > MAX_SIZE {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "size exceeds the maximum object size"));
    }
    Ok(tree::tree(size).outboard_size())
}

/// Removes a file that may be gone.
fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// An outboard that is being made: the sink of a [`crate::hashing::Hasher`]. Dropped, it leaves nothing.
#[derive(Debug)]
pub struct OutboardDraft {
    folder: Arc<Folder>,
    buffer: Vec<u8>,
    file: Option<(File, PathBuf)>,
    written: u64,
}

impl OutboardDraft {
    /// Puts the outboard where [`OutboardStore::get`] finds it, in place of one that is there, and returns it.
    /// That of content of at most one group takes no disk access.
    ///
    /// # Errors
    /// When it can't be written, or has not the length that an outboard of this size must have.
    pub fn keep(mut self, hash: BlobHash, size: u64) -> io::Result<Outboard> {
        if outboard_len(size)? != self.written + self.buffer.len() as u64 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "hash tree length does not match the object size"));
        }
        if size <= GROUP as u64 {
            return Ok(Outboard { hash, size, file: None });
        }
        self.flush()?;
        let Some((file, draft)) = self.file.take() else {
            return Err(io::Error::other("hash tree has no backing file; this is a bug; please report it"));
        };
        let path = self.folder.path(hash);
        let moved = fs::rename(&draft, &path).or_else(|error| match path.parent() {
            Some(shard) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(shard)?;
                fs::rename(&draft, &path)
            }
            _ => Err(error),
        });
        if let Err(error) = moved {
            self.file = Some((file, draft));
            self.folder.on_write_error(&error);
            return Err(error);
        }
        let _ = file.set_modified(SystemTime::now());
        self.folder.charge(self.written);
        Ok(Outboard { hash, size, file: Some(Arc::new(file)) })
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(self.folder.create_draft()?);
        }
        if let Some((file, _)) = &mut self.file {
            file.write_all(&self.buffer)?;
            self.written += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }
}

impl Write for OutboardDraft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.write_buffer().inspect_err(|error| self.folder.on_write_error(error))
    }
}

impl Drop for OutboardDraft {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.file {
            // What can't be removed now is removed at the next start.
            let _ = fs::remove_file(path);
        }
    }
}

/// A blob's outboard, open for reading. Clones share the file, which stays readable when it is removed meanwhile.
#[derive(Clone, Debug)]
pub struct Outboard {
    hash: BlobHash,
    size: u64,
    /// `None` for at most one group.
    file: Option<Arc<File>>,
}

impl Outboard {
    /// The blob.
    pub fn hash(&self) -> BlobHash {
        self.hash
    }

    /// Bytes of its content.
    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn tree(&self) -> BaoTree {
        tree::tree(self.size)
    }

    /// The left and right chaining values of a parent, as they are on disk: not verified. Parents that are asked for one after
    /// the other are mostly neighbours, so those are read with it, and kept in `read` for the next call.
    ///
    /// # Errors
    /// When the file can't be read, or the tree has no such parent.
    pub(crate) fn pair(&self, node: TreeNode, read: &mut ReadPairs) -> io::Result<(Cv, Cv)> {
        let unknown = || io::Error::new(io::ErrorKind::InvalidInput, "hash tree has no such parent node");
        let (file, offset) = self.file.as_ref().zip(self.tree().post_order_offset(node)).ok_or_else(unknown)?;
        let index = offset.value() % NEIGHBOURS;
        let start = (offset.value() - index) * 64;
        if read.start != Some(start) {
            let count = (self.tree().outboard_size().saturating_sub(start) / 64).min(NEIGHBOURS);
            read.start = None;
            read.pairs.resize(count as usize, Default::default());
            file.read_exact_at(read.pairs.as_flattened_mut().as_flattened_mut(), start)?;
            read.start = Some(start);
        }
        read.pairs.get(index as usize).map(|[left, right]| (*left, *right)).ok_or_else(unknown)
    }
}

/// The pairs of one outboard that were read last.
#[derive(Debug, Default)]
pub(crate) struct ReadPairs {
    /// Where they begin in its file.
    start: Option<u64>,
    pairs: Vec<[Cv; 2]>,
}

#[cfg(test)]
mod tests;
