//! Computes an object's BLAKE3 hash and its outboard in one pass.
//!
//! The outboard is the hash tree, stored apart from the content, with which a peer can verify any 16 KiB leaf (a
//! group). It holds the two child hashes (chaining values) of every parent node. It is in post-order, so it can be
//! written while the content is streamed, without knowing the length in advance.

use std::io;
use std::num::NonZero;

use rhio_core::id::BlobHash;

pub mod crc;
pub mod etag;
pub(crate) mod md5;
pub(crate) mod tree;

use tree::{ChainingValue, GROUP_CHUNKS};

/// The bytes in one leaf of the hash tree, which is the smallest unit of verification.
pub const GROUP: usize = 16 * 1024;

/// The maximum size of a blob, in bytes: far above what any S3 server accepts, and far below where offsets could
/// overflow.
pub const MAX_SIZE: u64 = 1 << 50;

/// The minimum bytes per thread. Starting a thread costs about as much as hashing 256 KiB.
const MIN_PER_THREAD: usize = 1024 * 1024;

/// The result of hashing.
#[derive(Debug)]
pub struct Hashed<W> {
    /// The BLAKE3 hash.
    pub hash: BlobHash,
    /// The content's size in bytes.
    pub size: u64,
    /// The sink with the outboard. It has not been flushed.
    pub sink: W,
}

/// An incremental hasher. Its only IO is writing to the sink. It buffers at most one group, and one hash per tree
/// level.
#[derive(Debug)]
pub struct Hasher<W> {
    sink: W,
    /// The roots of the finished subtrees, largest first. They are merged only when more content arrives, because the
    /// root of the whole tree is hashed differently.
    stack: Vec<ChainingValue>,
    /// The last group, possibly partial. It is not hashed until it is known whether it is the root.
    group: Vec<u8>,
    /// The number of groups on the stack.
    groups: u64,
}

impl<W: io::Write> Hasher<W> {
    /// `sink` receives the outboard: 64 bytes for each group but the first. Pass [`io::sink`] to compute only the hash.
    pub fn new(sink: W) -> Self {
        Self { sink, stack: Vec::new(), group: Vec::new(), groups: 0 }
    }

    /// The number of bytes hashed so far.
    pub fn size(&self) -> u64 {
        self.groups * GROUP as u64 + self.group.len() as u64
    }

    /// Hashes the next bytes. Large inputs are fastest, because whole groups are hashed without a copy.
    ///
    /// # Errors
    /// If the sink fails, or the content exceeds [`MAX_SIZE`]. The hasher is unusable afterwards.
    pub fn update(&mut self, data: &[u8]) -> io::Result<()> {
        self.update_on(NonZero::<usize>::MIN, data)
    }

    /// Like [`Hasher::update`], on up to `threads` scoped threads, each of which gets at least 1 MiB. This pays off for
    /// a local file that is read in pieces of 4 MiB or more. The result is the same.
    pub fn update_on(&mut self, threads: NonZero<usize>, mut data: &[u8]) -> io::Result<()> {
        if self.size().saturating_add(data.len() as u64) > MAX_SIZE {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "content exceeds the maximum object size"));
        }
        if !self.group.is_empty() {
            let (head, rest) = data.split_at(data.len().min(GROUP - self.group.len()));
            self.group.extend_from_slice(head);
            if rest.is_empty() {
                return Ok(());
            }
            let cv = tree::subtree(self.groups * GROUP_CHUNKS, &self.group, false);
            self.group.clear();
            self.push(cv)?;
            data = rest;
        }
        // Keep the last group buffered, even if it is full.
        let (whole, last) = data.split_at(data.len().saturating_sub(1) / GROUP * GROUP);
        let threads = threads.get().min(whole.len() / MIN_PER_THREAD);
        if threads > 1 {
            for cv in tree::groups(self.groups * GROUP_CHUNKS, whole, threads) {
                self.push(cv)?;
            }
        } else {
            for group in whole.as_chunks::<GROUP>().0 {
                self.push(tree::subtree(self.groups * GROUP_CHUNKS, group, false))?;
            }
        }
        if !last.is_empty() {
            self.group.reserve_exact(GROUP);
            self.group.extend_from_slice(last);
        }
        Ok(())
    }

    /// Returns the hash, and writes the rest of the outboard.
    pub fn finish(mut self) -> io::Result<Hashed<W>> {
        let size = self.size();
        let is_only = self.groups == 0;
        let last = tree::subtree(self.groups * GROUP_CHUNKS, &self.group, is_only);
        self.push(last)?;
        Ok(Hashed { hash: self.root()?, size, sink: self.sink })
    }

    /// Builds the tree above the chaining values of two or more groups.
    pub(crate) fn from_leaves(
        sink: W,
        leaves: impl Iterator<Item = io::Result<ChainingValue>>,
    ) -> io::Result<(BlobHash, W)> {
        let mut hasher = Self::new(sink);
        for leaf in leaves {
            hasher.push(leaf?)?;
        }
        Ok((hasher.root()?, hasher.sink))
    }

    fn root(&mut self) -> io::Result<BlobHash> {
        while self.stack.len() > 1 {
            self.merge(self.stack.len() == 2)?;
        }
        Ok(BlobHash::from_bytes(self.stack.pop().unwrap_or_default()))
    }

    /// Merges the complete subtrees, and pushes a group. The merges leave one subtree for each set bit of the group
    /// count.
    fn push(&mut self, cv: ChainingValue) -> io::Result<()> {
        while self.stack.len() > self.groups.count_ones() as usize {
            self.merge(false)?;
        }
        self.stack.push(cv);
        self.groups += 1;
        Ok(())
    }

    fn merge(&mut self, is_root: bool) -> io::Result<()> {
        if let (Some(right), Some(left)) = (self.stack.pop(), self.stack.pop()) {
            self.sink.write_all(&left)?;
            self.sink.write_all(&right)?;
            self.stack.push(tree::parent(&left, &right, is_root));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
