//! Looking at files and reading them.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};

use super::Place;
use crate::bucket::{BodyError, BucketError, Content, Etag, Labels, Object};

/// Bytes that are read at once.
const CHUNK: u64 = 256 << 10;

/// What a file is as far as whoever writes it can say: its size, its time, and which file it is. A time can be set back.
pub(super) fn mark(file: &Metadata) -> String {
    format!("{:x}-{:x}-{:x}", file.size(), nanos(file.mtime(), file.mtime_nsec()), file.ino())
}

/// When anything about a file changed last, its name included, in nanoseconds. Nobody can set this back.
pub(super) fn changed(file: &Metadata) -> String {
    format!("{:x}", nanos(file.ctime(), file.ctime_nsec()))
}

/// The version of a file.
pub(super) fn etag(file: &Metadata) -> Etag {
    Etag(format!("{}-{}", mark(file), changed(file)))
}

fn nanos(seconds: i64, nanos: i64) -> i128 {
    i128::from(seconds) * 1_000_000_000 + i128::from(nanos)
}

/// When a file got its content, name and time, in milliseconds since the Unix epoch.
pub(super) fn modified(file: &Metadata) -> u64 {
    u64::try_from(nanos(file.ctime(), file.ctime_nsec()) / 1_000_000).unwrap_or(0)
}

/// The time of a file as an attribute has it. One before 1970 has a minus. `None` where the system tells none.
pub fn mtime(file: &Metadata) -> Option<String> {
    let (sign, span) = match file.modified().ok()?.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => ("", since),
        Err(before) => ("-", before.duration()),
    };
    let text = format!("{sign}{}.{:09}", span.as_secs(), span.subsec_nanos());
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

/// The time that an attribute tells.
pub(super) fn time_of(text: &str) -> Option<SystemTime> {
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

/// Whether nothing is at a path, which is also so when a file is where a folder would be.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidFilename)
}

impl Place {
    /// The file that an object is; `None` for none, also when a link or a folder has the name.
    pub(super) fn look(&self, key: &ObjectKey) -> Result<Option<Metadata>, BucketError> {
        let path = self.object(key);
        if self.link_among(path.ancestors().skip(1))?.is_some() {
            return Ok(None);
        }
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_file() => Ok(Some(found)),
            Ok(_) => Ok(None),
            // Nothing is there for certain only in a bucket that is there.
            Err(e) if is_absent(&e) => self.check().map(|()| None),
            Err(e) => Err(self.error("stat the file", &e)),
        }
    }

    /// The first symbolic link among a file and the folders on the way to it, from there up to the bucket. It may lead
    /// anywhere.
    fn link_among<'a>(&self, paths: impl Iterator<Item = &'a Path>) -> Result<Option<&'a Path>, BucketError> {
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

    /// The symbolic link that has an object's place, or that of a folder on the way to it, in words.
    pub(super) fn link_to(&self, key: &ObjectKey) -> Result<Option<String>, BucketError> {
        let (path, bucket) = (self.object(key), self.folder());
        let link = self.link_among(path.ancestors())?.map(|link| link.strip_prefix(&bucket).unwrap_or(link).display());
        Ok(link.map(|name| format!("'{name}' is a symbolic link; rhio does not follow links")))
    }

    pub(super) fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(file) = self.look(key)? else { return Ok(None) };
        let Labels { attributes, origin, .. } = match self.note(key, &file)? {
            Some(labels) => labels,
            // Somebody else's.
            None => Labels {
                attributes: Attributes::keep(mtime(&file).map(|time| (MTIME_ATTRIBUTE.to_owned(), time))),
                ..Labels::default()
            },
        };
        Ok(Some(Object {
            is_encrypted: false,
            size: file.size(),
            modified: modified(&file),
            etag: etag(&file),
            attributes,
            origin,
            is_elsewhere: false,
            is_as_written: Some(true),
        }))
    }

    /// The file of exactly this version.
    pub(super) fn file(&self, key: &ObjectKey, version: &Etag) -> Result<File, BucketError> {
        let found = self.look(key)?.filter(|found| etag(found) == *version).ok_or(BucketError::Changed)?;
        let file = match File::open(self.object(key)) {
            Ok(file) => file,
            Err(e) if is_absent(&e) => return Err(BucketError::Changed),
            Err(e) => return Err(self.error("open the file", &e)),
        };
        let opened = file.metadata().map_err(|e| self.error("stat the file", &e))?;
        // A link that took its place meanwhile leads to another file.
        let same = opened.ino() == found.ino() && opened.dev() == found.dev();
        if same && etag(&opened) == *version { Ok(file) } else { Err(BucketError::Changed) }
    }

    pub(super) fn open(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        let mut file = self.file(key, version)?;
        let len = range.end.saturating_sub(range.start);
        let size = file.metadata().map_err(|e| self.error("stat the file", &e))?.size();
        if range.end > size && len > 0 {
            return Err(BucketError::Changed);
        }
        file.seek(SeekFrom::Start(range.start)).map_err(|e| self.error("read the file", &e))?;
        let reading = Some((file, version.clone(), len));
        let body = futures_util::stream::unfold(reading, |reading| async move {
            let (file, version, left) = reading.filter(|(.., left)| *left > 0)?;
            let read = tokio::task::spawn_blocking(move || chunk(file, &version, left).map(|done| (done, version)));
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

/// The next bytes, which belong to this version for sure.
fn chunk(mut file: File, version: &Etag, left: u64) -> io::Result<(Bytes, File)> {
    let wanted = left.min(CHUNK);
    let mut bytes = Vec::with_capacity(usize::try_from(wanted).unwrap_or(0));
    (&mut file).take(wanted).read_to_end(&mut bytes)?;
    let now = file.metadata()?;
    // One that has lost its name has changed by that, and not its content.
    let same = etag(&now) == *version || (now.nlink() == 0 && version.0.starts_with(&format!("{}-", mark(&now))));
    if bytes.is_empty() || !same {
        return Err(io::Error::other("the file changed while it was being read"));
    }
    Ok((bytes.into(), file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_what_an_attribute_says() {
        let at = |seconds, nanos| SystemTime::UNIX_EPOCH.checked_add(Duration::new(seconds, nanos));
        assert_eq!(time_of("1546300800"), at(1_546_300_800, 0));
        assert_eq!(time_of("1546300800.25"), at(1_546_300_800, 250_000_000));
        assert_eq!(time_of("1546300800.1234567891"), at(1_546_300_800, 123_456_789));
        assert_eq!(time_of("-0.25"), SystemTime::UNIX_EPOCH.checked_sub(Duration::from_millis(250)));
        for odd in ["", ".5", "-", "--1", "1e9", "1.2.3", "99999999999999999999"] {
            assert_eq!(time_of(odd), None, "{odd}");
        }
    }
}
