//! Finds the files that this machine exports over NFS. An NFSv3 client writes to a file without keeping it open here.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// The active exports, as `exportfs` records them: a folder, a tab, and a client with its options in parentheses.
const TABLE: &str = "/var/lib/nfs/etab";

/// Blocks.
pub fn is_writable_over_nfs(file: &Path) -> bool {
    let Ok(table) = fs::read(TABLE) else { return false };
    file.canonicalize().is_ok_and(|file| is_in_writable_export(&table, &file))
}

fn is_in_writable_export(table: &[u8], file: &Path) -> bool {
    let escaped = escape(file);
    let file = Path::new(OsStr::from_bytes(&escaped));
    table.split(|byte| *byte == b'\n').filter_map(writable_folder).any(|folder| file.starts_with(folder))
}

fn writable_folder(line: &[u8]) -> Option<&Path> {
    let mut fields = line.split(|byte| *byte == b'\t');
    let folder = Path::new(OsStr::from_bytes(fields.next()?));
    let mut options = fields.next()?.split(|byte| b"(,)".contains(byte));
    options.any(|option| option == b"rw").then_some(folder)
}

/// The table has separators as a backslash and three octal digits.
fn escape(path: &Path) -> Vec<u8> {
    let mut escaped = Vec::new();
    for &byte in path.as_os_str().as_bytes() {
        if byte.is_ascii_control() || b" \"#\\".contains(&byte) {
            escaped.extend(format!("\\{byte:03o}").bytes());
        } else {
            escaped.push(byte);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_below_a_writable_export_count() {
        let table = b"/srv/my\\040scans\t10.0.0.0/8(rw,sync,wdelay)\n/srv/docs\t*(ro,sync)\n";
        let is_writable = |file| is_in_writable_export(table, Path::new(file));
        assert!(is_writable("/srv/my scans/day/1"));
        assert!(!["/srv/my scans2/1", "/srv/docs/1", "/srv/1"].into_iter().any(is_writable));
    }
}
