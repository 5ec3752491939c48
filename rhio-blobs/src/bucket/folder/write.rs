//! Writes and deletes objects in a directory tree that serves as a bucket. A file is written to rhio's state directory,
//! synced, and then moved into the bucket atomically. Its metadata ([`ObjectMetadata`]) goes into a sidecar file in the state
//! directory first. A key has one sidecar per version of its file, and those of other versions are then pruned.

use std::collections::BTreeSet;
use std::fs::{self, File, FileTimes, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio::io::AsyncWriteExt as _;

use super::BucketDir;
use super::read::{etag, fingerprint, is_absent, millis, parse_mtime};
use crate::bucket::{BucketError, CheckedBody, Condition, Content, Etag, ObjectMetadata};

/// A temporary file that has not been modified for this long is abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// Space for a longer file is allocated before its content is read, so that a full disk costs no download.
const MAX_UNALLOCATED: u64 = 1 << 20;

/// A temporary file, which is removed on drop unless it has been moved.
#[derive(Debug)]
pub(super) struct TempFile(PathBuf);

impl TempFile {
    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // After a successful write it no longer exists.
        let _ = fs::remove_file(&self.0);
    }
}

/// A name that is unique among all writers on this host.
pub(super) fn unique_id() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let now = millis(SystemTime::now());
    format!("{now:012x}{:08x}{number:06x}", std::process::id())
}

pub(super) fn sweep(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let written = entry.metadata().and_then(|file| file.modified());
        if written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
            // Another process may have removed it already.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// Allocates a file's space, and fails only if there is none. Without `fallocate`, a full disk shows in a write.
pub(super) fn allocate(file: &File, len: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Makes a directory's entries durable.
pub(super) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Writes content at the file's position, and syncs it. Fails unless it has the declared length.
pub(super) async fn write_content(
    dir: &BucketDir,
    file: &mut tokio::fs::File,
    content: Content,
    mut inspect: impl FnMut(&[u8]),
) -> Result<(), BucketError> {
    let mut body = CheckedBody::new(content);
    while let Some(chunk) = body.next().await? {
        inspect(&chunk);
        file.write_all(&chunk).await.map_err(|e| dir.error("write", &e))?;
    }
    file.flush().await.map_err(|e| dir.error("write", &e))?;
    file.sync_all().await.map_err(|e| dir.error("write", &e))
}

/// Sets a file's mtime from its attributes, or else to the modification time at the source.
fn set_time(file: &Path, metadata: &ObjectMetadata) -> io::Result<()> {
    let own_time = metadata.attributes.get(MTIME_ATTRIBUTE).and_then(parse_mtime);
    let written = || SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(metadata.modified?));
    match own_time.or_else(written) {
        Some(time) => File::open(file)?.set_times(FileTimes::new().set_modified(time)),
        None => Ok(()),
    }
}

/// How a file came to be an object of rhio's. Its sidecar records that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provenance {
    Written,
    /// rhio did not fetch the object, but took over an application's file with the same content.
    Adopted,
}

impl BucketDir {
    fn create_temporary(&self) -> io::Result<(File, TempFile)> {
        let path = self.make_tmp()?.join(unique_id());
        Ok((File::create_new(&path)?, TempFile(path)))
    }

    pub(super) async fn write_temporary(&self, content: Content) -> Result<TempFile, BucketError> {
        let dir = self.clone();
        // If this future is dropped, the task still creates the file, and its guard then removes it.
        let len = content.len;
        let create = move || {
            let (file, temporary) = dir.create_temporary()?;
            if len > MAX_UNALLOCATED {
                allocate(&file, len)?;
            }
            Ok((file, temporary))
        };
        let created = tokio::task::spawn_blocking(create).await.map_err(io::Error::other).flatten();
        let (file, temporary) = created.map_err(|e| self.error("create a file", &e))?;
        let mut file = tokio::fs::File::from_std(file);
        write_content(self, &mut file, content, |_| {}).await?;
        Ok(temporary)
    }

    /// Copies exactly this version of an object to a synced temporary file.
    pub(super) fn copy_to_temporary(&self, key: &ObjectKey, version: &Etag) -> Result<TempFile, BucketError> {
        let mut from = self.open_version(key, version)?;
        let mut copy = || {
            let (mut to, temporary) = self.create_temporary()?;
            io::copy(&mut from, &mut to)?;
            to.sync_all()?;
            Ok((from.metadata()?, temporary))
        };
        let (after, temporary) = copy().map_err(|e: io::Error| self.error("copy the file", &e))?;
        if etag(&after) != *version {
            return Err(BucketError::Changed);
        }
        Ok(temporary)
    }

    /// Moves a file into the bucket if the condition holds, and fails if the bucket is missing.
    pub(super) fn install(
        &self,
        file: &Path,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
        provenance: Provenance,
    ) -> Result<Etag, BucketError> {
        self.check()?;
        let stat_result = set_time(file, metadata).and_then(|()| fs::symlink_metadata(file));
        let new = stat_result.map_err(|e| self.error("stat the file", &e))?;
        self.write_sidecar(key, &new, metadata, provenance)?;
        let path = self.object(key);
        let mut created = 0;
        {
            let _lock = self.root.install_lock.lock();
            let moved = self.create_parents(&path, &mut created).and_then(|()| self.move_to(file, &path, condition));
            match &moved {
                Ok(()) => self.prune_sidecars(key, Some(&new)),
                Err(_) => {
                    self.remove_sidecar(key, &new);
                    self.remove_empty_folders(&path, created);
                }
            }
            moved?;
        }
        // Sync each new directory, and the one that contains the topmost.
        let synced = path.ancestors().skip(1).take(created + 1).try_for_each(sync_folder);
        synced.map_err(|e| self.error("fsync the directory", &e))?;
        // The move has changed the ctime, which is part of the ETag. If another writer has replaced the file already,
        // as its fingerprint (size, mtime and inode) shows, do not return that file's version.
        let existing = fs::symlink_metadata(&path).ok();
        let existing = existing.filter(|existing| fingerprint(existing) == fingerprint(&new)).unwrap_or(new);
        self.record_ctime_in_sidecar(key, &existing);
        Ok(etag(&existing))
    }

    fn move_to(&self, file: &Path, path: &Path, condition: &Condition) -> Result<(), BucketError> {
        let existing = match fs::symlink_metadata(path) {
            Ok(existing) if existing.is_dir() => {
                return Err(BucketError::Unsuitable("a directory exists at this path".into()));
            }
            Ok(existing) if !existing.is_file() => {
                return Err(BucketError::Unsuitable("a symbolic link or special file exists at this path".into()));
            }
            Ok(existing) => Some(existing),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(self.error("stat the file", &e)),
        };
        let version = |existing: &Metadata| Condition::Is(etag(existing));
        let holds = match condition {
            Condition::None => true,
            Condition::Absent | Condition::AbsentWithoutHeader => existing.is_none(),
            Condition::Is(_) => existing.as_ref().map(version).as_ref() == Some(condition),
        };
        if !holds {
            return Err(BucketError::Conflict);
        }
        if matches!(condition, Condition::Absent | Condition::AbsentWithoutHeader) {
            // Unlike a rename, a hard link never replaces a file that another process creates concurrently.
            match fs::hard_link(file, path) {
                Ok(()) => return fs::remove_file(file).map_err(|e| self.error("remove the temporary file", &e)),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return Err(BucketError::Conflict),
                // Not every file system supports hard links.
                Err(_) => {}
            }
        }
        fs::rename(file, path).map_err(|e| self.error("rename the temporary file", &e))
    }

    /// Creates a file's parent directories, and counts the new ones in `created`.
    fn create_parents(&self, path: &Path, created: &mut usize) -> Result<(), BucketError> {
        let bucket = self.folder();
        let folders: Vec<_> = path.ancestors().skip(1).take_while(|folder| *folder != bucket).collect();
        for folder in folders.into_iter().rev() {
            match fs::symlink_metadata(folder) {
                Ok(found) if found.is_dir() => {}
                Ok(_) => {
                    let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    return Err(BucketError::Unsuitable(format!("parent path '{name}' is not a directory")));
                }
                Err(e) if is_absent(&e) => {
                    fs::create_dir(folder).map_err(|e| self.error("create a directory", &e))?;
                    *created += 1;
                }
                Err(e) => return Err(self.error("stat the directory", &e)),
            }
        }
        Ok(())
    }

    pub(super) fn sync(&self, keys: &[ObjectKey]) -> Result<(), BucketError> {
        let bucket = self.folder();
        let mut paths = BTreeSet::new();
        for key in keys {
            if self.stat(key)?.is_some() {
                paths.extend(
                    self.object(key).ancestors().take_while(|path| path.starts_with(&bucket)).map(Path::to_owned),
                );
            }
        }
        for path in paths {
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(|e| self.error(&format!("fsync '{}'", path.display()), &e))?;
        }
        Ok(())
    }

    /// Removes the sidecars of an object that no longer exists.
    pub(super) fn forget(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let _lock = self.root.install_lock.lock();
        if self.stat(key)?.is_none() {
            self.prune_sidecars(key, None);
        }
        Ok(())
    }

    pub(super) fn delete(&self, key: &ObjectKey, version: Option<&Etag>) -> Result<(), BucketError> {
        let _lock = self.root.install_lock.lock();
        let is_wanted = |found: &Metadata| version.is_none_or(|version| etag(found) == *version);
        let Some(found) = self.stat(key)?.filter(is_wanted) else { return Ok(()) };
        let path = self.object(key);
        let remove = || match version {
            Some(_) => self.unlink_version(&path, &found),
            None => fs::remove_file(&path).map(|()| true),
        };
        let removed = match &self.removed_links {
            Some(links) => links.unlink(&path, &found, remove),
            None => remove(),
        };
        match removed {
            Ok(false) => return Ok(()),
            Err(e) if !is_absent(&e) => return Err(self.error("remove the file", &e)),
            _ => {}
        }
        self.prune_sidecars(key, None);
        let left = match path.parent().filter(|_| self.keeps_directories) {
            Some(parent) => parent.to_owned(),
            None => self.remove_empty_folders(&path, usize::MAX),
        };
        sync_folder(&left).map_err(|e| self.error("fsync the directory", &e))
    }

    /// Removes up to `max` empty parent directories of a file. Returns the first that remains.
    fn remove_empty_folders(&self, path: &Path, max: usize) -> PathBuf {
        let bucket = self.folder();
        for folder in path.ancestors().skip(1).take(max) {
            // `rmdir` fails on a directory that is not empty.
            if folder == bucket || (fs::remove_dir(folder).is_err() && folder.is_dir()) {
                return folder.to_owned();
            }
        }
        bucket
    }
}
