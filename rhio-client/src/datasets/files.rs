//! The local files of a download. All of this blocks.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use blake3::Hasher;
use rhio_core::id::BlobHash;

use super::error::Error;

/// Ends the name of an incomplete download.
pub const PARTIAL: &str = ".rhio-partial";
/// A longer name is replaced by its hash in the partial file's name, which must fit in 255 bytes.
const MAX_NAME_LEN: usize = 200;

/// Runs file operations off the runtime's threads.
pub async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let owned = path.to_owned();
    tokio::task::spawn_blocking(move || work(&owned)).await.map_err(|error| Error::file(path)(error.into()))?
}

/// Why a key is not a relative path that stays inside a folder.
fn flaw(key: &str) -> Option<&'static str> {
    key.split('/').find_map(|segment| match segment {
        "" => Some("it is absolute or has an empty segment"),
        "." | ".." => Some("it has a '.' or '..' segment"),
        _ if segment.contains(['\\', '\0']) => Some("it has a backslash or a NUL"),
        _ if cfg!(windows) && (segment.contains(':') || segment.ends_with(['.', ' '])) => Some("Windows reserves it"),
        _ if segment.ends_with(PARTIAL) => Some("it is the name of a partial download"),
        _ => None,
    })
}

/// The path of a key inside `folder`, with its parents created. No part of it below `folder` is a symbolic link.
pub fn place(folder: &Path, key: &str) -> Result<PathBuf, Error> {
    if let Some(flaw) = flaw(key) {
        return Err(Error::UnsafeKey(flaw.to_owned()));
    }
    let mut path = folder.to_owned();
    for segment in key.split('/') {
        fs::create_dir_all(&path).map_err(Error::file(&path))?;
        path.push(segment);
        if path.is_symlink() {
            return Err(Error::UnsafeKey(format!("{} is a symbolic link", path.display())));
        }
    }
    Ok(path)
}

/// Whether `path` has this content already. Fails if it is anything but a regular file.
pub fn is_current(path: &Path, size: u64, hash: Option<BlobHash>) -> io::Result<bool> {
    let Some(len) = regular_len(path)? else { return Ok(false) };
    let Some(hash) = hash.filter(|_| len == size) else { return Ok(false) };
    Ok(Hasher::new().update_reader(File::open(path)?)?.finalize() == *hash.as_bytes())
}

fn regular_len(path: &Path) -> io::Result<Option<u64>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_file() => Ok(Some(metadata.len())),
        Ok(_) => Err(io::Error::new(io::ErrorKind::AlreadyExists, "exists and is not a regular file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Where the download of `path` is written until it is complete.
pub fn partial_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default();
    let mut partial = OsString::from(".");
    if name.len() > MAX_NAME_LEN {
        partial.push(blake3::hash(name.as_encoded_bytes()).to_hex().as_str());
    } else {
        partial.push(name);
    }
    partial.push(PARTIAL);
    path.with_file_name(partial)
}

/// Opens and locks a partial file for appending, and hashes what it has. One that is longer than `max_len` is emptied.
pub fn open_partial(path: &Path, max_len: u64) -> io::Result<(File, Hasher)> {
    let busy = || io::Error::new(io::ErrorKind::ResourceBusy, "another download is writing this file");
    regular_len(path)?;
    let file = File::options().read(true).append(true).create(true).open(path)?;
    // A file system without locks is still usable.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(busy());
    }
    let metadata = file.metadata()?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        // The previous owner of the lock may have renamed the file.
        if !fs::symlink_metadata(path).is_ok_and(|named| named.ino() == metadata.ino()) {
            return Err(busy());
        }
    }
    if metadata.len() > max_len {
        file.set_len(0)?;
    }
    let mut hasher = Hasher::new();
    hasher.update_reader(&file)?;
    Ok((file, hasher))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(unix)]
    fn no_key_leaves_the_folder() {
        let root = tempfile::tempdir().unwrap();
        let (folder, outside) = (root.path().join("in"), root.path().join("out"));
        assert_eq!(place(&folder, "a/..b/c d").unwrap(), folder.join("a/..b/c d"));
        fs::create_dir(&outside).unwrap();
        std::os::unix::fs::symlink(&outside, folder.join("link")).unwrap();
        std::os::unix::fs::symlink(outside.join("new"), folder.join(".dangling.rhio-partial")).unwrap();
        let keys = ["", "..", "../x", "a/../../x", "/x", "a//b", "a/", "./a", "..\\x", "a\0", "link", "link/x/y"];
        for key in keys.into_iter().chain([".a.rhio-partial"]) {
            assert!(matches!(place(&folder, key), Err(Error::UnsafeKey(_))), "{key:?}");
        }
        assert!(open_partial(&partial_path(&folder.join("dangling")), 0).is_err());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }

    #[test]
    fn a_partial_file_has_one_writer_and_a_name_that_fits() {
        let folder = tempfile::tempdir().unwrap();
        let path = partial_path(&folder.path().join("n".repeat(255)));
        let _first = open_partial(&path, 0).unwrap();
        assert_eq!(open_partial(&path, 0).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    }
}
