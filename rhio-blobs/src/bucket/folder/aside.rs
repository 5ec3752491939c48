//! Deletes exactly one version of a file that an application may write at any moment.
//!
//! File systems have no conditional unlink. So the file is first renamed to a name that no application writes, and checked
//! there. If it has changed, it is put back. After a crash, the next listing or HEAD puts it back.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use rhio_core::object::ObjectKey;

use super::BucketDir;
use super::names::MAX_NAME_LEN;
use super::read::{fingerprint, is_absent};
use crate::bucket::BucketError;

/// Precedes the file's own name, in the same directory, which needs no space on a full disk. No key has such a name.
const PREFIX: &str = ".rhio~deleting~";
/// Leaves room for the prefix, or for a suffix. After a crash, a longer name stays cut.
const MAX_STEM_LEN: usize = MAX_NAME_LEN - PREFIX.len();
const MAX_SUFFIX: u32 = 1000;

pub(super) fn is_set_aside(name: &OsStr) -> bool {
    name.as_bytes().starts_with(PREFIX.as_bytes())
}

/// A file that has left its path.
struct SetAside {
    path: PathBuf,
    aside: PathBuf,
}

impl SetAside {
    fn take(path: &Path) -> io::Result<Self> {
        let aside = aside_path(path);
        if let Some(earlier) = Self::found(&aside).filter(|_| aside.exists()) {
            earlier.put_back()?;
        }
        fs::rename(path, &aside)?;
        Ok(Self { path: path.to_owned(), aside })
    }

    fn found(aside: &Path) -> Option<Self> {
        let name = aside.file_name()?.as_bytes().strip_prefix(PREFIX.as_bytes())?;
        Some(Self { path: aside.with_file_name(OsStr::from_bytes(name)), aside: aside.to_owned() })
    }

    /// Deletes the file if it is still `expected`, and otherwise puts it back. Returns whether it has deleted it.
    fn delete_if_unchanged(self, expected: &Metadata, is_in_use: fn(&Path) -> bool) -> io::Result<bool> {
        // In this order, a writer is either still there, or has left its modification time.
        let is_unchanged = !is_in_use(&self.aside)
            && fs::symlink_metadata(&self.aside).is_ok_and(|found| fingerprint(&found) == fingerprint(expected));
        if !is_unchanged {
            return self.put_back().map(|()| false);
        }
        fs::remove_file(&self.aside).map(|()| true)
    }

    /// If a new file has its path, both stay, because the new one may only continue this one.
    fn put_back(self) -> io::Result<()> {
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

fn aside_path(path: &Path) -> PathBuf {
    path.with_file_name(OsString::from_vec([PREFIX.as_bytes(), stem(path)].concat()))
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
        match SetAside::take(path).and_then(|file| file.delete_if_unchanged(expected, self.is_in_use)) {
            Err(error) if is_absent(&error) => Ok(false),
            outcome => outcome,
        }
    }

    /// Puts back a file that a crash has left aside. A running delete finishes first.
    pub(super) fn recover(&self, aside: &Path) -> io::Result<()> {
        let _lock = self.root.install_lock.lock();
        match SetAside::found(aside).map_or(Ok(()), SetAside::put_back) {
            Err(error) if is_absent(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// Like `stat`, but a file that is only set aside does not count as absent.
    pub(super) fn stat_or_recover(&self, key: &ObjectKey) -> Result<Option<Metadata>, BucketError> {
        let found = self.stat(key)?;
        let aside = aside_path(&self.object(key));
        if found.is_some() || self.blocking_symlink(key)?.is_some() || fs::symlink_metadata(&aside).is_err() {
            return Ok(found);
        }
        self.recover(&aside).map_err(|error| self.error("put back the file of an interrupted delete", &error))?;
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

    /// An application acts between the check and the rename, and again between the rename and the delete.
    fn delete_during(before: fn(&Path), after: fn(&Path), is_in_use: fn(&Path) -> bool) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("k");
        fs::write(&path, "old").unwrap();
        let checked = fs::metadata(&path).unwrap();
        before(&path);
        let file = SetAside::take(&path).unwrap();
        after(&path);
        file.delete_if_unchanged(&checked, is_in_use).unwrap();
        contents(folder.path())
    }

    #[test]
    fn only_the_checked_version_is_deleted() {
        assert_eq!(delete_during(|_| {}, |_| {}, |_| false), [""; 0]);
        assert_eq!(delete_during(|_| {}, |_| {}, |_| true), ["k=old"]);
        assert_eq!(delete_during(|path| replace(path, "new"), |_| {}, |_| false), ["k=new"]);
        assert_eq!(delete_during(|path| append(path, "er"), |_| {}, |_| false), ["k=older"]);
        assert_eq!(delete_during(|_| {}, |path| replace(path, "new"), |_| false), ["k=new"]);
        let both = delete_during(|path| append(path, "er"), |path| append(path, "more"), |_| false);
        assert_eq!(both, ["k.kept-1=older", "k=more"]);
    }

    #[test]
    fn the_longest_name_can_be_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(format!("a{}", "é".repeat(127)));
        fs::write(&path, "old").unwrap();
        SetAside::take(&path).unwrap().put_back().unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "old");
    }
}
