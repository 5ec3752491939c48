//! Reads the mount table, to find the drives that are mounted below a folder that serves as a bucket.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One line of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    pub point: PathBuf,
    /// Its type, such as `ext4`.
    pub file_system: String,
}

/// The mounts of this process, oldest first. There are none on a system without `/proc`.
pub(super) fn read() -> io::Result<Vec<Mount>> {
    match fs::read("/proc/self/mounts") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        table => Ok(parse(&table?)),
    }
}

/// Fails if `/etc/fstab` puts this path on a drive that is not mounted.
pub(super) fn require_mounted(path: &Path) -> io::Result<()> {
    let Ok(fstab) = fs::read_to_string("/etc/fstab") else { return Ok(()) };
    match unmounted(path, &fstab, &read()?) {
        Some(point) => Err(io::Error::other(format!("'{}' is in /etc/fstab, but not mounted", point.display()))),
        None => Ok(()),
    }
}

fn unmounted(path: &Path, fstab: &str, mounts: &[Mount]) -> Option<PathBuf> {
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let fields = lines.filter_map(|line| line.split_whitespace().nth(1));
    let points = fields.map(|field| PathBuf::from(OsString::from_vec(unescape(field.as_bytes()))));
    // The table of a chroot lacks `/`.
    let point = points.filter(|point| point.parent().is_some() && path.starts_with(point)).max()?;
    let is_mounted = mounts.iter().any(|mount| mount.point.starts_with(&point) && path.starts_with(&mount.point));
    (!is_mounted && !mounts.is_empty()).then_some(point)
}

/// Parses the format of `/proc/self/mounts`. Incomplete lines are skipped.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ').skip(1);
        let point = OsString::from_vec(unescape(fields.next()?)).into();
        Some(Mount { point, file_system: String::from_utf8_lossy(fields.next()?).into_owned() })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The kernel writes separators as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push(((high - b'0') << 6) | ((middle - b'0') << 3) | (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return bytes,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_in_fstab_must_be_mounted() {
        let fstab = "#/dev/c /srv ext4\n/dev/a / ext4\n/dev/b\t/mnt/my\\040disk/  ext4 nofail\n/dev/d /data xfs\n";
        let mounts = parse(b"/dev/d /data xfs rw\n");
        assert_eq!(unmounted(Path::new("/mnt/my disk/buckets"), fstab, &mounts), Some("/mnt/my disk".into()));
        for path in ["/srv", "/data/buckets", "/mnt/my disk2"] {
            assert_eq!(unmounted(Path::new(path), fstab, &mounts), None, "{path}");
        }
    }
}
