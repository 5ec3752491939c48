//! Reads the mount table, to find the drives that are mounted below a folder that serves as a bucket.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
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
