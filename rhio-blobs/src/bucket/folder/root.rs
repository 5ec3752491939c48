//! Lists and creates the folders that serve as buckets. Every function blocks.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use rhio_core::settings::patterns::is_bucket_name;

use super::write::sync_folder;
use super::{mounts, volumes};
use crate::bucket::MAX_BUCKETS;

/// The folders in `root` except hidden ones and `lost+found`, even if no bucket can have their name.
/// A pattern must not publish what a symbolic link points to, so links are left out.
pub fn names(root: &Path) -> io::Result<BTreeSet<String>> {
    mounts::require_mounted(root)?;
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && name != "lost+found" && entry.file_type()?.is_dir() {
            names.insert(name);
        }
        if names.len() > MAX_BUCKETS {
            return Err(io::Error::other(format!("it has more than {MAX_BUCKETS} folders")));
        }
    }
    Ok(names)
}

/// A value that differs between a drive and its bare mount point.
pub fn identity(root: &Path) -> io::Result<String> {
    volumes::identity(root, &mounts::read()?)
}

/// Creates a bucket's folder unless it exists, but never the root.
pub fn create(root: &Path, name: &str) -> io::Result<()> {
    if !is_bucket_name(name) {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    let folder = root.join(name);
    mounts::require_mounted(&folder)?;
    match fs::create_dir(&folder) {
        Err(error) if !folder.is_dir() => Err(error),
        _ => sync_folder(root),
    }
}
