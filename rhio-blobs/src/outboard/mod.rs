//! The on-disk cache of outboards. An outboard is the BLAKE3 hash tree of a blob (an object's content), which a node
//! needs to serve verifiable ranges of it. The leaves are 16 KiB groups of content, so only a larger blob has a file. A
//! draft is an outboard that is still being written.
//!
//! A file is `<dir>/<first two hex digits>/<hash>.obao4`. It holds the left and right chaining values, 32 bytes each,
//! of every parent node above the 16 KiB groups, in post-order. Its length is therefore 64 bytes for each group but the
//! first, which reveals truncation. It needs no checksum, as every pair is verified against the blob's hash on use.
//!
//! Files are written under a temporary name and renamed. They are never modified or synced; one that a power cut
//! destroys is rebuilt from the object.
//!
//! An [`Assembly`] builds an outboard from ranges of content that arrive in any order, as the parts of a download do.

use eviction::{Quota, for_each_file};
mod eviction;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bao_tree::{BaoTree, TreeNode};
use rhio_core::id::BlobHash;

use crate::hashing::tree::{self, ChainingValue, GROUP_CHUNKS};
use crate::hashing::{GROUP, Hasher, MAX_SIZE};

const SUFFIX: &str = ".obao4";
/// The name prefix of a temporary file.
const DRAFT_PREFIX: &str = "draft-";
/// The bytes that a draft buffers before writing: the outboard of 16 MiB of content.
const BUFFER_LEN: usize = 64 * 1024;
/// The number of pairs in one read: those of 1 MiB of content.
const PAIRS_PER_READ: u64 = 64;
/// The number of leaves in one write: those of 2 MiB of content.
const LEAVES_PER_WRITE: usize = 128;

/// The size of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of outboards.
    pub files: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

/// A folder of outboards, shared by clones. Its methods do short, blocking file IO on the caller's thread.
#[derive(Clone, Debug)]
pub struct OutboardStore(Arc<CacheDir>);

#[derive(Debug)]
struct CacheDir {
    dir: PathBuf,
    drafts: AtomicU64,
    /// The size limit. Eviction starts when `charge` takes the usage over it, or `on_write_error` finds the disk full.
    quota: Quota,
}

impl OutboardStore {
    /// Opens or creates a folder, and removes the drafts of an earlier process. Only one process at a time may use a
    /// folder.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<Self> {
        Self::with_quota(dir.into(), u64::MAX)
    }

    /// Like [`Self::open`], and evicts the least recently used outboards in the background when the cache exceeds `max_bytes`.
    pub fn open_bounded(dir: impl Into<PathBuf>, max_bytes: u64) -> io::Result<Self> {
        let store = Self::with_quota(dir.into(), max_bytes)?;
        store.0.start_eviction(max_bytes);
        Ok(store)
    }

    fn with_quota(dir: PathBuf, max_bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(DRAFT_PREFIX) {
                remove_file(&entry.path())?;
            }
        }
        Ok(Self(Arc::new(CacheDir { dir, drafts: AtomicU64::new(0), quota: Quota::new(max_bytes) })))
    }

    /// The store's folder. Files in it that are not named like outboards or drafts are left alone.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Creates a temporary file in the store's folder. It has no name, so its space is freed when it is closed.
    pub fn unnamed_file(&self) -> io::Result<File> {
        let (file, path) = self.0.create_draft()?;
        fs::remove_file(path)?;
        Ok(file)
    }

    /// Starts an outboard. Nothing is written to disk until the content exceeds 16 MiB or the draft is kept.
    pub fn draft(&self) -> OutboardDraft {
        OutboardDraft { folder: self.0.clone(), buffer: Vec::new(), file: None, written: 0 }
    }

    /// Opens a blob's outboard; `None` if it is not cached and must be rebuilt. A file of the wrong length is removed.
    /// A blob of at most one group needs no file, and no disk access.
    ///
    /// # Errors
    /// If the file cannot be read or removed, or the size exceeds [`MAX_SIZE`].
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

    /// Removes an outboard whose blob is gone, or which is corrupt. Succeeds if it does not exist.
    pub fn remove(&self, hash: BlobHash) -> io::Result<()> {
        remove_file(&self.path(hash))
    }

    /// Removes all outboards for which `wanted` returns `false`, and returns the remaining usage. Other files are left
    /// alone. It visits every file, so call it on a blocking thread.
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

    /// Measures the cache by visiting every file.
    pub fn usage(&self) -> io::Result<Usage> {
        self.retain(|_| true)
    }

    fn path(&self, hash: BlobHash) -> PathBuf {
        self.0.path(hash)
    }
}

impl CacheDir {
    fn create_draft(&self) -> io::Result<(File, PathBuf)> {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{DRAFT_PREFIX}{}-{number}", std::process::id()));
        let open = || OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path);
        let file = open().or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            // The cache was cleared by removing its folder.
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

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// An outboard under construction, as the sink of a [`crate::hashing::Hasher`]. Dropping it removes its file.
#[derive(Debug)]
pub struct OutboardDraft {
    folder: Arc<CacheDir>,
    buffer: Vec<u8>,
    file: Option<(File, PathBuf)>,
    written: u64,
}

impl OutboardDraft {
    /// Stores the outboard for [`OutboardStore::get`], replacing an existing one, and returns it. Content of at most
    /// one group needs no disk access.
    ///
    /// # Errors
    /// If the file cannot be written, or its length does not match `size`.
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
        if self.buffer.len() >= BUFFER_LEN {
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
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(path);
        }
    }
}

/// An open outboard. Clones share the file, which stays readable after it is removed from the cache.
#[derive(Clone, Debug)]
pub struct Outboard {
    hash: BlobHash,
    size: u64,
    /// `None` for at most one group.
    file: Option<Arc<File>>,
}

impl Outboard {
    /// The blob's hash.
    pub fn hash(&self) -> BlobHash {
        self.hash
    }

    /// The blob's size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn tree(&self) -> BaoTree {
        tree::tree(self.size)
    }

    /// The two child hashes of a parent node, verified against its own hash. The error describes the damage.
    pub(crate) fn verified_pair(
        &self,
        node: TreeNode,
        is_root: bool,
        expected: ChainingValue,
        read: &mut PairCache,
    ) -> Result<(ChainingValue, ChainingValue), String> {
        let (left, right) = self.pair(node, read).map_err(|error| error.to_string())?;
        if tree::parent(&left, &right, is_root) != expected {
            return Err(format!("parent node {node} is corrupt"));
        }
        Ok((left, right))
    }

    /// The unverified left and right chaining values of a parent node. Consecutive calls mostly need adjacent nodes, so
    /// a block of pairs is read and cached in `read`.
    fn pair(&self, node: TreeNode, read: &mut PairCache) -> io::Result<(ChainingValue, ChainingValue)> {
        let unknown = || io::Error::new(io::ErrorKind::InvalidInput, "hash tree has no such parent node");
        let (file, offset) = self.file.as_ref().zip(self.tree().post_order_offset(node)).ok_or_else(unknown)?;
        let index = offset.value() % PAIRS_PER_READ;
        let start = (offset.value() - index) * 64;
        if read.start != Some(start) {
            let count = (self.tree().outboard_size().saturating_sub(start) / 64).min(PAIRS_PER_READ);
            read.start = None;
            read.pairs.resize(count as usize, Default::default());
            file.read_exact_at(read.pairs.as_flattened_mut().as_flattened_mut(), start)?;
            read.start = Some(start);
        }
        read.pairs.get(index as usize).map(|[left, right]| (*left, *right)).ok_or_else(unknown)
    }
}

/// A read buffer for the pairs of one outboard.
#[derive(Debug, Default)]
pub(crate) struct PairCache {
    /// Their offset in the file.
    start: Option<u64>,
    pairs: Vec<[ChainingValue; 2]>,
}

/// The chaining values of a blob's groups, in a temporary file.
#[derive(Debug)]
pub struct Assembly {
    store: OutboardStore,
    hash: BlobHash,
    size: u64,
    leaves: File,
    /// Groups that were added, including repeated ones.
    added: AtomicU64,
}

impl Assembly {
    /// Starts on a blob of more than one group.
    pub fn new(store: &OutboardStore, hash: BlobHash, size: u64) -> io::Result<Self> {
        let leaves = store.unnamed_file()?;
        Ok(Self { store: store.clone(), hash, size, leaves, added: AtomicU64::new(0) })
    }

    /// Adds whole groups at this offset; only the blob's last may be shorter. [`Self::finish`] detects any failure.
    pub fn add(&self, offset: u64, content: &[u8]) {
        let first = offset / GROUP as u64;
        let hash = |(group, data)| tree::subtree(group * GROUP_CHUNKS, data, false);
        let leaves: Vec<ChainingValue> = (first..).zip(content.chunks(GROUP)).map(hash).collect();
        self.add_leaves(first, &leaves);
    }

    fn add_leaves(&self, first: u64, leaves: &[ChainingValue]) {
        if self.leaves.write_all_at(leaves.as_flattened(), first * size_of::<ChainingValue>() as u64).is_ok() {
            self.added.fetch_add(leaves.len() as u64, Ordering::Relaxed);
        }
    }

    /// Stores the outboard, once. `None` when a range is missing. It blocks for about 10 ms per GiB of content.
    pub fn finish(&self) -> io::Result<Option<Outboard>> {
        let groups = self.size.div_ceil(GROUP as u64);
        if self.added.load(Ordering::Relaxed) < groups {
            return Ok(None);
        }
        let mut file = BufReader::new(&self.leaves);
        let leaves = (0..groups).map(|_| {
            let mut leaf = ChainingValue::default();
            file.read_exact(&mut leaf).map(|()| leaf)
        });
        match Hasher::from_leaves(self.store.draft(), leaves) {
            Ok((hash, draft)) if hash == self.hash => draft.keep(hash, self.size).map(Some),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(None),
        }
    }
}

/// Adds the chaining values of consecutive groups to an [`Assembly`]. It is buffered, and flushes when it is dropped.
pub(crate) struct LeafWriter {
    assembly: Arc<Assembly>,
    /// The group of the first buffered leaf.
    first: u64,
    buffer: Vec<ChainingValue>,
}

impl LeafWriter {
    /// Starts with the group at this byte offset.
    pub(crate) fn new(assembly: Arc<Assembly>, offset: u64) -> Self {
        Self { assembly, first: offset / GROUP as u64, buffer: Vec::new() }
    }

    pub(crate) fn push(&mut self, leaf: ChainingValue) {
        self.buffer.push(leaf);
        if self.buffer.len() == LEAVES_PER_WRITE {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.assembly.add_leaves(self.first, &self.buffer);
        self.first += self.buffer.len() as u64;
        self.buffer.clear();
    }
}

impl Drop for LeafWriter {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests;
