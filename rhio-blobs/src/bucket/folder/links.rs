//! Lets a bucket delete all hard links of one version. Removing a link changes the ctime, and so the version, of the others.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use parking_lot::Mutex;

use super::read::{etag, fingerprint};

/// What each file was before one of its links was removed, by its ETag afterwards.
#[derive(Debug, Default)]
pub(super) struct RemovedLinks(Mutex<HashMap<String, Metadata>>);

impl RemovedLinks {
    /// A file's metadata, without the effect of [`unlink`](Self::unlink).
    pub fn stat(&self, path: &Path) -> io::Result<Metadata> {
        let originals = self.0.lock();
        let found = fs::symlink_metadata(path)?;
        Ok(originals.get(&etag(&found).0).cloned().unwrap_or(found))
    }

    /// Runs `remove`, which returns whether it has removed the path.
    pub fn unlink(
        &self,
        path: &Path,
        original: &Metadata,
        remove: impl FnOnce() -> io::Result<bool>,
    ) -> io::Result<bool> {
        let mut originals = self.0.lock();
        let file = if original.nlink() > 1 { File::open(path).ok() } else { None };
        let is_removed = remove()?;
        let after = file.and_then(|file| file.metadata().ok());
        if let Some(after) = after.filter(|after| is_removed && fingerprint(after) == fingerprint(original)) {
            originals.insert(etag(&after).0, original.clone());
        }
        Ok(is_removed)
    }
}
