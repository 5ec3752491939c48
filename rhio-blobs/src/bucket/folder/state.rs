//! Locates and creates the state directory of a folder bucket (a directory tree that serves as a bucket). It holds
//! temporary files, multipart uploads, and the sidecar files with objects' metadata.
//!
//! A file is renamed into its bucket, so it must be written on the bucket's mount. That is normally in `<root>/.rhio`.
//! A bucket on a volume of its own, or below a read-only root, gets `<bucket>/.rhio~state` instead, and keeps using it
//! once it exists.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use super::write::{sweep, sync_folder};
use super::{BucketDir, names};
use crate::bucket::BucketError;

/// The state directory in the root, shared by its buckets.
const SHARED: &str = ".rhio";
/// The state directory inside a bucket. No key has this path.
const PRIVATE: &str = ".rhio~state";
const TMP: &str = "tmp";

/// Removes abandoned temporary files of all buckets. Those that remain are tried again at the next start.
pub(super) fn sweep_all(root: &Path) {
    let buckets = fs::read_dir(root).into_iter().flatten().flatten();
    let private = buckets.map(|bucket| bucket.path().join(PRIVATE)).filter(|state| is_directory(state));
    for state in private.chain([root.join(SHARED)]) {
        let _ = sweep(&state.join(TMP));
    }
}

impl BucketDir {
    pub(super) fn shared_state(&self) -> PathBuf {
        self.root.path.join(SHARED)
    }

    fn private_state(&self) -> PathBuf {
        self.folder().join(PRIVATE)
    }

    /// Whether this path is the state directory inside the bucket, which holds no objects.
    pub(super) fn is_state_dir(&self, path: &Path) -> bool {
        path.ends_with(PRIVATE) && *path == self.private_state()
    }

    /// The state directories to read, the one in use first. The shared one may still hold files from before the bucket
    /// got its own.
    pub(super) fn state_dirs(&self) -> impl Iterator<Item = PathBuf> {
        Some(self.private_state()).filter(|state| is_directory(state)).into_iter().chain([self.shared_state()])
    }

    /// A subdirectory of the state directory in use. It need not exist.
    pub(super) fn state_path(&self, what: impl AsRef<Path>) -> PathBuf {
        self.state_dirs().next().unwrap_or_else(|| self.shared_state()).join(what)
    }

    /// Creates that subdirectory. Never creates the root or the bucket, whose absence means that a disk is not mounted.
    pub(super) fn create_state_dir(&self, what: &str) -> io::Result<PathBuf> {
        let private = self.private_state();
        let state = if is_directory(&private) || !self.can_share_state() { private } else { self.shared_state() };
        let folder = state.join(what);
        if !folder.is_dir() {
            for folder in [&state, &folder] {
                match fs::create_dir(folder) {
                    Ok(()) => folder.parent().map_or(Ok(()), sync_folder)?,
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(folder)
    }

    pub(super) fn make_tmp(&self) -> io::Result<PathBuf> {
        self.create_state_dir(TMP)
    }

    /// Whether the shared directory is, or would be, writable and on the bucket's mount.
    fn can_share_state(&self) -> bool {
        let shared = self.shared_state();
        let existing = if shared.exists() { &shared } else { &self.root.path };
        let is_elsewhere = mount(existing).zip(mount(&self.folder())).is_some_and(|(state, bucket)| state != bucket);
        !is_elsewhere && writable(existing).is_ok()
    }

    /// Fails unless objects can be written below the prefix. Writes nothing.
    pub(super) fn check_writable(&self) -> Result<(), BucketError> {
        let bucket = self.folder();
        let below = self.prefix.rsplit_once('/').map(|(folders, _)| bucket.join(names::path_of(folders)));
        let target = below.iter().flat_map(|path| path.ancestors()).find(|path| path.is_dir()).unwrap_or(&bucket);
        let state = match self.private_state() {
            private if private.exists() => private,
            _ if self.can_share_state() => self.shared_state(),
            _ => bucket.clone(),
        };
        let existing = [target.to_owned(), state.join(TMP), state].into_iter().filter(|path| path.exists());
        for path in existing {
            writable(&path).map_err(|error| self.error(&format!("write to '{}'", path.display()), &error))?;
        }
        Ok(())
    }
}

/// A symbolic link does not count.
fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// Fails unless files can be created in this directory.
fn writable(folder: &Path) -> io::Result<()> {
    if !fs::metadata(folder)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Identifies the mount of a path. A rename also fails between two bind mounts of one device.
fn mount(path: &Path) -> Option<u64> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        if let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)
            && found.stx_mask & StatxFlags::MNT_ID.bits() != 0
        {
            return Some(found.stx_mnt_id);
        }
    }
    fs::metadata(path).ok().map(|found| found.dev())
}
