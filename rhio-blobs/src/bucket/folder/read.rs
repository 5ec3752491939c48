//! Reads objects from a directory tree that serves as a bucket. A file's size, timestamps and inode take the place of
//! an ETag. If rhio wrote the file, its user metadata and its origin (content hash and publisher) come from a sidecar
//! file in rhio's state directory.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};

use super::BucketDir;
use crate::bucket::{BodyError, BucketError, Content, Etag, Object, ObjectMetadata};

/// The size of one read, in bytes.
const CHUNK_LEN: u64 = 256 << 10;

/// Identifies a file by size, mtime and inode. It survives a rename, but a writer can reset the mtime.
pub(super) fn fingerprint(file: &Metadata) -> String {
    format!("{:x}-{:x}-{:x}", file.size(), nanos(file.mtime(), file.mtime_nsec()), file.ino())
}

/// The ctime in nanoseconds, as hex. Any change updates it, including a rename, and it cannot be reset.
pub(super) fn ctime(file: &Metadata) -> String {
    format!("{:x}", nanos(file.ctime(), file.ctime_nsec()))
}

/// A file's version: its fingerprint and ctime.
pub(super) fn etag(file: &Metadata) -> Etag {
    Etag(format!("{}-{}", fingerprint(file), ctime(file)))
}

fn nanos(seconds: i64, nanos: i64) -> i128 {
    i128::from(seconds) * 1_000_000_000 + i128::from(nanos)
}

/// The ctime, in milliseconds since the Unix epoch.
pub(super) fn modified(file: &Metadata) -> u64 {
    u64::try_from(nanos(file.ctime(), file.ctime_nsec()) / 1_000_000).unwrap_or(0)
}

/// Formats a file's mtime as the attribute's value: decimal seconds, negative before 1970. `None` if it is unavailable.
pub fn mtime(file: &Metadata) -> Option<String> {
    let (sign, span) = match file.modified().ok()?.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => ("", since),
        Err(before) => ("-", before.duration()),
    };
    let text = format!("{sign}{}.{:09}", span.as_secs(), span.subsec_nanos());
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

/// Parses the format of [`mtime`].
pub(super) fn parse_mtime(text: &str) -> Option<SystemTime> {
    let (is_before, text) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|digit| digit.is_ascii_digit());
    if seconds.is_empty() || !digits(seconds) || !digits(fraction) {
        return None;
    }
    let nanos: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let span = Duration::new(seconds.parse().ok()?, nanos.parse().ok()?);
    if is_before { SystemTime::UNIX_EPOCH.checked_sub(span) } else { SystemTime::UNIX_EPOCH.checked_add(span) }
}

/// Milliseconds since the Unix epoch.
pub(super) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Whether the error means that a path does not exist, including because a parent is a regular file.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidFilename)
}

impl BucketDir {
    /// The metadata of an object's file; `None` if it is missing, not a regular file, or behind a link.
    pub(super) fn stat(&self, key: &ObjectKey) -> Result<Option<Metadata>, BucketError> {
        let path = self.object(key);
        if self.first_symlink(path.ancestors().skip(1))?.is_some() {
            return Ok(None);
        }
        let found = self.removed_links.as_ref().map_or_else(|| fs::symlink_metadata(&path), |links| links.stat(&path));
        match found {
            Ok(found) if found.is_file() => Ok(Some(found)),
            Ok(_) => Ok(None),
            // The object is certainly absent only if the bucket exists.
            Err(e) if is_absent(&e) => self.check().map(|()| None),
            Err(e) => Err(self.error("stat the file", &e)),
        }
    }

    /// The first symbolic link among `paths`, which ascend towards the bucket. A link may lead outside the bucket.
    fn first_symlink<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> Result<Option<&'a Path>, BucketError> {
        let bucket = self.folder();
        for path in paths.take_while(|path| *path != bucket) {
            match fs::symlink_metadata(path) {
                Ok(found) if found.is_symlink() => return Ok(Some(path)),
                Ok(_) => {}
                Err(e) if is_absent(&e) => {}
                Err(e) => return Err(self.error("stat the directory", &e)),
            }
        }
        Ok(None)
    }

    /// Describes the symbolic link at an object's path or at one of its parents.
    pub(super) fn blocking_symlink(&self, key: &ObjectKey) -> Result<Option<String>, BucketError> {
        let path = self.object(key);
        let bucket = self.folder();
        let link =
            self.first_symlink(path.ancestors())?.map(|link| link.strip_prefix(&bucket).unwrap_or(link).display());
        Ok(link.map(|name| format!("'{name}' is a symbolic link; rhio does not follow links")))
    }

    pub(super) fn describe(&self, key: &ObjectKey, file: &Metadata) -> Result<Object, BucketError> {
        let ObjectMetadata { attributes, origin, .. } = match self.read_sidecar(key, file)? {
            Some(sidecar) => sidecar.into(),
            // An application's file.
            None => ObjectMetadata {
                attributes: Attributes::keep(mtime(file).map(|time| (MTIME_ATTRIBUTE.to_owned(), time))),
                ..ObjectMetadata::default()
            },
        };
        Ok(Object {
            is_encrypted: false,
            size: file.size(),
            modified: modified(file),
            etag: etag(file),
            attributes,
            origin,
            // A sidecar applies only to the key and the content for which rhio wrote it. So an origin is never
            // that of another key (`is_elsewhere`), and the content is what rhio wrote (`is_as_written`).
            is_elsewhere: false,
            is_as_written: Some(true),
        })
    }

    /// Opens the file if it has exactly this version.
    pub(super) fn open_version(&self, key: &ObjectKey, version: &Etag) -> Result<File, BucketError> {
        let found = self.stat(key)?.filter(|found| etag(found) == *version).ok_or(BucketError::Changed)?;
        let file = match File::open(self.object(key)) {
            Ok(file) => file,
            Err(e) if is_absent(&e) => return Err(BucketError::Changed),
            Err(e) => return Err(self.error("open the file", &e)),
        };
        let opened = file.metadata().map_err(|e| self.error("stat the file", &e))?;
        // The path may have been replaced by a link since the stat.
        let same = opened.ino() == found.ino() && opened.dev() == found.dev();
        if same && etag(&opened) == *version { Ok(file) } else { Err(BucketError::Changed) }
    }

    pub(super) fn open(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        let mut file = self.open_version(key, version)?;
        let len = range.end.saturating_sub(range.start);
        let size = file.metadata().map_err(|e| self.error("stat the file", &e))?.size();
        if range.end > size && len > 0 {
            return Err(BucketError::Changed);
        }
        file.seek(SeekFrom::Start(range.start)).map_err(|e| self.error("read the file", &e))?;
        let reading = Some((file, version.clone(), len));
        let body = futures_util::stream::unfold(reading, |reading| async move {
            let (file, version, left) = reading.filter(|(.., left)| *left > 0)?;
            let read =
                tokio::task::spawn_blocking(move || read_chunk(file, &version, left).map(|done| (done, version)));
            let failed = match read.await {
                Ok(Ok(((bytes, file), version))) => {
                    let left = left - bytes.len() as u64;
                    return Some((Ok(bytes), Some((file, version, left))));
                }
                Ok(Err(e)) => e.to_string(),
                Err(e) => e.to_string(),
            };
            Some((Err(BodyError(failed)), None))
        });
        Ok(Content { len, body: Box::pin(body) })
    }
}

/// Reads the next chunk, and then verifies that the file still has this version.
fn read_chunk(mut file: File, version: &Etag, left: u64) -> io::Result<(Bytes, File)> {
    let wanted = left.min(CHUNK_LEN);
    let mut bytes = Vec::with_capacity(usize::try_from(wanted).unwrap_or(0));
    (&mut file).take(wanted).read_to_end(&mut bytes)?;
    let now = file.metadata()?;
    // Unlinking a file changes its ctime, but not its content.
    let same =
        etag(&now) == *version || (now.nlink() == 0 && version.0.starts_with(&format!("{}-", fingerprint(&now))));
    if bytes.is_empty() || !same {
        return Err(io::Error::other("the file changed while it was being read"));
    }
    Ok((bytes.into(), file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mtime_attributes_are_parsed() {
        let at = |seconds, nanos| SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds, nanos));
        assert_eq!(parse_mtime("1546300800"), at(1_546_300_800, 0));
        assert_eq!(parse_mtime("1546300800.25"), at(1_546_300_800, 250_000_000));
        assert_eq!(parse_mtime("1546300800.1234567891"), at(1_546_300_800, 123_456_789));
        assert_eq!(parse_mtime("-0.25"), SystemTime::UNIX_EPOCH.checked_sub(Duration::from_millis(250)));
        for invalid in ["", ".5", "-", "--1", "1e9", "1.2.3", "99999999999999999999"] {
            assert_eq!(parse_mtime(invalid), None, "{invalid}");
        }
    }
}
