//! Deletes exactly one version of a file that an application may write at any moment.
//!
//! File systems have no conditional unlink. So the file is first renamed to a name that no application writes, and checked
//! there. If it has changed, it is put back.
//!
//! A file that is put back has a new ctime, and so is a new version. A crash must not undo a delete that way, so a symbolic
//! link records the expected fingerprint first, and the next listing or HEAD finishes the delete. Without that record, as on
//! a file system that has no links, the file is put back.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rhio_core::object::ObjectKey;

use super::BucketDir;
use super::names::MAX_NAME_LEN;
use super::read::{fingerprint, is_absent};
use crate::bucket::BucketError;

/// Precedes the file's own name, in the same directory, which needs no space on a full disk. No key has such a name.
const PREFIX: &str = ".rhio~deleting~";
/// Takes the place of [`PREFIX`] in the name of the record.
const RECORD_PREFIX: &str = ".rhio~checked~";
/// Leaves room for either prefix, or for a suffix. After a crash, a longer name stays cut.
const MAX_STEM_LEN: usize = MAX_NAME_LEN - PREFIX.len();
const MAX_SUFFIX: u32 = 1000;

/// Whether it is the name of such a file, or of its record.
pub(super) fn is_set_aside(name: &OsStr) -> bool {
    own_name(name).is_some()
}

fn own_name(name: &OsStr) -> Option<&OsStr> {
    [PREFIX, RECORD_PREFIX]
        .iter()
        .find_map(|prefix| name.as_bytes().strip_prefix(prefix.as_bytes()))
        .map(OsStr::from_bytes)
}

/// The paths that the delete of one file uses.
struct SetAside {
    path: PathBuf,
    aside: PathBuf,
    record: PathBuf,
}

impl SetAside {
    fn of(path: &Path) -> Self {
        let beside = |prefix: &str| path.with_file_name(OsString::from_vec([prefix.as_bytes(), stem(path)].concat()));
        Self { path: path.to_owned(), aside: beside(PREFIX), record: beside(RECORD_PREFIX) }
    }

    fn take(&self, expected: &str) -> io::Result<()> {
        let _ = symlink(expected, &self.record);
        fs::rename(&self.path, &self.aside).inspect_err(|_| self.remove_record())
    }

    /// Deletes the file if it still has the fingerprint, and otherwise puts it back. Returns whether it has deleted it.
    fn delete_if_unchanged(&self, expected: &str, is_in_use: fn(&Path) -> bool) -> io::Result<bool> {
        // In this order, a writer is either still there, or has left its modification time.
        let is_unchanged = !is_in_use(&self.aside)
            && fs::symlink_metadata(&self.aside).is_ok_and(|found| fingerprint(&found) == expected);
        if is_unchanged {
            fs::remove_file(&self.aside)?;
        } else {
            self.put_back()?;
        }
        self.remove_record();
        Ok(is_unchanged)
    }

    /// Whether a delete has left the file or its record.
    fn is_unfinished(&self) -> bool {
        [&self.aside, &self.record].iter().any(|path| fs::symlink_metadata(path).is_ok())
    }

    /// Finishes a delete that a crash has interrupted, if there is one.
    fn recover(&self, is_in_use: fn(&Path) -> bool) -> io::Result<()> {
        let outcome = fs::symlink_metadata(&self.aside).and_then(|_| match fs::read_link(&self.record) {
            Ok(expected) => self.delete_if_unchanged(&expected.to_string_lossy(), is_in_use).map(drop),
            Err(_) => self.put_back(),
        });
        outcome.or_else(|error| if is_absent(&error) { Ok(()) } else { Err(error) })?;
        self.remove_record();
        Ok(())
    }

    /// If that fails, the next listing tries again.
    fn remove_record(&self) {
        let _ = fs::remove_file(&self.record);
    }

    /// If a new file has its path, both stay, because the new one may only continue this one.
    fn put_back(&self) -> io::Result<()> {
        let numbered = (1..MAX_SUFFIX).map(|number| {
            let name = [stem(&self.path), format!(".kept-{number}").as_bytes()].concat();
            self.path.with_file_name(OsString::from_vec(name))
        });
        for path in [self.path.clone()].into_iter().chain(numbered) {
            match rename_new(&self.aside, &path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                renamed => return renamed,
            }
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }
}

fn stem(path: &Path) -> &[u8] {
    let name = path.file_name().unwrap_or_default();
    let len = name.to_str().map_or(name.len().min(MAX_STEM_LEN), |text| text.floor_char_boundary(MAX_STEM_LEN));
    name.as_bytes().get(..len).unwrap_or_default()
}

/// A rename that replaces nothing.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        use rustix::io::Errno;
        match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            // Network file systems lack the flag.
            Err(Errno::INVAL | Errno::NOSYS) => {}
            renamed => return Ok(renamed?),
        }
    }
    match fs::hard_link(from, to) {
        Ok(()) => fs::remove_file(from),
        Err(_) if fs::symlink_metadata(to).is_ok() => Err(io::ErrorKind::AlreadyExists.into()),
        Err(_) => fs::rename(from, to),
    }
}

impl BucketDir {
    /// Returns whether the file is gone. The caller holds the install lock.
    pub(super) fn unlink_version(&self, path: &Path, expected: &Metadata) -> io::Result<bool> {
        let file = SetAside::of(path);
        let expected = fingerprint(expected);
        file.recover(self.is_in_use)?;
        match file.take(&expected).and_then(|()| file.delete_if_unchanged(&expected, self.is_in_use)) {
            Err(error) if is_absent(&error) => Ok(false),
            outcome => outcome,
        }
    }

    /// Finishes the delete that has left this file or record behind. A running delete finishes first.
    pub(super) fn recover(&self, left: &Path) -> io::Result<()> {
        let Some(name) = left.file_name().and_then(own_name) else { return Ok(()) };
        let _lock = self.root.install_lock.lock();
        SetAside::of(&left.with_file_name(name)).recover(self.is_in_use)
    }

    /// Like `stat`, but a file that is only set aside does not count as absent.
    pub(super) fn stat_or_recover(&self, key: &ObjectKey) -> Result<Option<Metadata>, BucketError> {
        let found = self.stat(key)?;
        let file = SetAside::of(&self.object(key));
        if found.is_some() || self.blocking_symlink(key)?.is_some() || !file.is_unfinished() {
            return Ok(found);
        }
        self.recover(&file.aside).map_err(|error| self.error("finish an interrupted delete", &error))?;
        self.stat(key)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn contents(folder: &Path) -> Vec<String> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.unwrap();
            format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap())
        };
        let mut all: Vec<_> = fs::read_dir(folder).unwrap().map(describe).collect();
        all.sort();
        all
    }

    fn append(path: &Path, text: &str) {
        fs::File::options().append(true).create(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
    }

    fn replace(path: &Path, text: &str) {
        fs::write(path.with_extension("tmp"), text).unwrap();
        fs::rename(path.with_extension("tmp"), path).unwrap();
    }

    type Act = fn(&Path);
    type Finish = fn(&SetAside, &str, fn(&Path) -> bool);

    /// An application acts between the check and the rename, and again between the rename and the delete.
    fn delete_during(before: Act, after: Act, is_in_use: fn(&Path) -> bool, finish: Finish) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("k");
        fs::write(&path, "old").unwrap();
        let checked = fingerprint(&fs::metadata(&path).unwrap());
        before(&path);
        let file = SetAside::of(&path);
        file.take(&checked).unwrap();
        after(&path);
        finish(&file, &checked, is_in_use);
        contents(folder.path())
    }

    fn assert_only_the_checked_version_is_deleted(finish: Finish) {
        let left = |before, after, is_in_use| delete_during(before, after, is_in_use, finish);
        assert_eq!(left(|_| {}, |_| {}, |_| false), [""; 0]);
        assert_eq!(left(|_| {}, |_| {}, |_| true), ["k=old"]);
        assert_eq!(left(|path| replace(path, "new"), |_| {}, |_| false), ["k=new"]);
        assert_eq!(left(|path| append(path, "er"), |_| {}, |_| false), ["k=older"]);
        assert_eq!(left(|_| {}, |path| replace(path, "new"), |_| false), ["k=new"]);
        let both = left(|path| append(path, "er"), |path| append(path, "more"), |_| false);
        assert_eq!(both, ["k.kept-1=older", "k=more"]);
    }

    #[test]
    fn only_the_checked_version_is_deleted() {
        assert_only_the_checked_version_is_deleted(|file, checked, is_in_use| {
            file.delete_if_unchanged(checked, is_in_use).unwrap();
        });
    }

    #[test]
    fn a_crash_does_not_change_the_outcome() {
        assert_only_the_checked_version_is_deleted(|file, _, is_in_use| file.recover(is_in_use).unwrap());
    }

    #[test]
    fn a_crash_before_the_rename_deletes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let file = SetAside::of(&folder.path().join("k"));
        fs::write(&file.path, "old").unwrap();
        symlink(fingerprint(&fs::metadata(&file.path).unwrap()), &file.record).unwrap();
        file.recover(|_| false).unwrap();
        assert_eq!(contents(folder.path()), ["k=old"]);
    }

    #[test]
    fn the_longest_name_can_be_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        let file = SetAside::of(&folder.path().join(format!("a{}", "é".repeat(127))));
        fs::write(&file.path, "old").unwrap();
        file.take("another fingerprint").unwrap();
        assert!(file.record.is_symlink());
        file.recover(|_| false).unwrap();
        assert_eq!(fs::read_to_string(file.path).unwrap(), "old");
    }
}
