//! Builds an object's outboard from ranges of content that arrive in any order, as the parts of a download do. The
//! outboard is the cached BLAKE3 hash tree with which this node can later serve verified ranges. Its leaves are the
//! hashes (chaining values) of 16 KiB groups of content.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use rhio_core::id::BlobHash;

use super::{Outboard, OutboardStore};
use crate::hashing::tree::{self, ChainingValue, GROUP_CHUNKS};
use crate::hashing::{GROUP, Hasher};

/// The chaining values of a blob's groups, in a temporary file.
#[derive(Debug)]
pub struct Assembly {
    store: OutboardStore,
    hash: BlobHash,
    size: u64,
    leaves: File,
    /// Bytes that were added, including repeated ones.
    added: AtomicU64,
}

impl Assembly {
    /// Starts on a blob of more than one group.
    pub fn new(store: &OutboardStore, hash: BlobHash, size: u64) -> io::Result<Self> {
        let (leaves, path) = store.0.create_draft()?;
        fs::remove_file(path)?;
        Ok(Self { store: store.clone(), hash, size, leaves, added: AtomicU64::new(0) })
    }

    /// Adds whole groups at this offset; only the blob's last may be shorter. [`Self::finish`] detects any failure.
    pub fn add(&self, offset: u64, content: &[u8]) {
        let first = offset / GROUP as u64;
        let hash = |(group, data)| tree::subtree(group * GROUP_CHUNKS, data, false);
        let leaves: Vec<ChainingValue> = (first..).zip(content.chunks(GROUP)).map(hash).collect();
        if self.leaves.write_all_at(leaves.as_flattened(), first * size_of::<ChainingValue>() as u64).is_ok() {
            self.added.fetch_add(content.len() as u64, Ordering::Relaxed);
        }
    }

    /// Stores the outboard, once. `None` when a range is missing. It blocks for about 10 ms per GiB of content.
    pub fn finish(&self) -> io::Result<Option<Outboard>> {
        if self.added.load(Ordering::Relaxed) < self.size {
            return Ok(None);
        }
        let mut file = BufReader::new(&self.leaves);
        let leaves = (0..self.size.div_ceil(GROUP as u64)).map(|_| {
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
