//! Identifies the folder that serves as a bucket, and the drives that are mounted below it. The publisher compares
//! these identities over time, so that the files of an unmounted drive do not count as deleted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::BucketDir;
use super::mounts::{self, Mount};

/// Opaque identities by key prefix: `""` for the bucket's folder, and `"a/b/"` for a drive that is mounted there.
pub type Volumes = BTreeMap<String, String>;

/// The identity of a drive that is mounted, but cannot be opened.
const UNREADABLE: &str = "unreadable";

impl BucketDir {
    /// The volumes that can hold keys with the bucket's prefix; with `key`, only those on the way to it.
    pub(super) fn volumes(&self, key: Option<&str>) -> io::Result<Volumes> {
        let folder = fs::canonicalize(self.folder())?;
        let mounts = mounts::read()?;
        let mut volumes = Volumes::from([(String::new(), identity(&folder, &mounts)?)]);
        for Mount { point, .. } in &mounts {
            let below = point.strip_prefix(&folder).ok().and_then(Path::to_str);
            let Some(prefix) = below.filter(|below| !below.is_empty()).map(|below| format!("{below}/")) else {
                continue;
            };
            let is_within_prefix = prefix.starts_with(&self.prefix) || self.prefix.starts_with(&prefix);
            // A single file can be mounted too, and a mount can be hidden by a later one.
            if is_within_prefix && key.is_none_or(|key| key.starts_with(&prefix)) && may_be_directory(point) {
                volumes.insert(prefix, identity(point, &mounts).unwrap_or_else(|_| UNREADABLE.to_owned()));
            }
        }
        Ok(volumes)
    }
}

fn may_be_directory(path: &Path) -> bool {
    fs::metadata(path).map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |found| found.is_dir())
}

/// Identifies a folder by its creation time. Without one, it uses the file system's type and id, the inode and the
/// mount point. It avoids the device number, which a reboot may change.
pub(super) fn identity(folder: &Path, mounts: &[Mount]) -> io::Result<String> {
    let opened = File::open(folder.join("."))?;
    let found = opened.metadata()?;
    let created = found.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    if let Some(created) = created.filter(|created| !created.is_zero()) {
        return Ok(created.as_nanos().to_string());
    }
    let mount = mounts.iter().filter(|mount| folder.starts_with(&mount.point)).max_by_key(|mount| &mount.point);
    let point = mount.map_or(Path::new(""), |mount| &mount.point);
    let file_system = mount.map_or("", |mount| &mount.file_system);
    // Some file systems report their device number as their id.
    let id = rustix::fs::fstatvfs(&opened).map(|stats| stats.f_fsid).ok().filter(|id| *id != found.dev());
    // FUSE may number inodes in the order of their first use.
    let inode = if file_system.starts_with("fuse") { 0 } else { found.ino() };
    Ok(format!("{file_system} {:x} {inode} {}", id.unwrap_or(0), point.display()))
}
