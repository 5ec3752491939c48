//! Lists a folder bucket (a directory tree that serves as a bucket) page by page. Memory is bounded by one page and the
//! open directories on the current path.
//!
//! A link, special file or unreadable entry is reported as skipped. Its key is also reported as hidden, which tells the
//! caller that objects at or below it may exist, and must not count as deleted.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::{self, FileType, ReadDir};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Component, Path};

use rhio_core::object::{MAX_KEY_LEN, ObjectKey};
use rhio_core::text::visible;

use super::BucketDir;
use super::aside::is_set_aside;
use super::names::{Name, Prefix, path_of};
use super::read::{etag, is_absent, modified};
use super::write::unique_id;
use crate::bucket::{BucketError, Listed, Page, SYMLINK, Skipped, Unfit};

/// The maximum number of objects and skipped entries in a page.
const PAGE_SIZE: usize = 1000;
/// The maximum number of suspended listings. The oldest is evicted first.
const MAX_WALKS: usize = 32;

/// Suspended listings, by continuation token.
#[derive(Debug, Default)]
pub(super) struct SuspendedWalks(VecDeque<(String, Walk)>);

/// The state of a directory walk between two pages.
#[derive(Debug)]
struct Walk {
    bucket: String,
    /// The device and inode of the bucket's folder when the listing began.
    inode: (u64, u64),
    /// The stack of open directories.
    folders: Vec<(ReadDir, Prefix)>,
}

impl BucketDir {
    pub(super) fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let mut page = Page::default();
        let mut walk = match from {
            None => self.begin_walk(&mut page)?,
            Some(token) => self.resume_walk(token)?,
        };
        // Hidden keys need no limit of their own, because each is also skipped.
        while page.objects.len() + page.skipped.len() < PAGE_SIZE {
            if !self.step(&mut walk, &mut page)? {
                // If the folder was replaced meanwhile, the listing does not describe the bucket.
                if self.inode()? != walk.inode {
                    return Err(self.unavailable("the bucket directory was replaced during the listing"));
                }
                return Ok(page);
            }
        }
        page.next = Some(self.suspend_walk(walk));
        Ok(page)
    }

    fn inode(&self) -> Result<(u64, u64), BucketError> {
        self.check()?;
        let found = fs::metadata(self.folder()).map_err(|e| self.error("stat the bucket directory", &e))?;
        Ok((found.dev(), found.ino()))
    }

    /// Starts in the deepest folder that the prefix names.
    fn begin_walk(&self, page: &mut Page) -> Result<Walk, BucketError> {
        let inode = self.inode()?;
        let start = match self.prefix.rsplit_once('/') {
            Some((key, _)) => self.open_folder(key, page).map(|folder| (folder, Prefix::below(key))),
            None => {
                let folder = fs::read_dir(self.folder()).map_err(|e| self.error("list the bucket", &e))?;
                Some((folder, Prefix::default()))
            }
        };
        Ok(Walk { bucket: self.name.clone(), inode, folders: start.into_iter().collect() })
    }

    /// Opens the folder with this key, following no link. If that fails, the key is reported as hidden.
    fn open_folder(&self, key: &str, page: &mut Page) -> Option<ReadDir> {
        let mut obstructed = |path: &Path, why| {
            page.hidden.push(key.to_owned());
            skip(page, path.strip_prefix(self.folder()).unwrap_or(path), why);
            None
        };
        let mut path = self.folder();
        for name in &path_of(key) {
            path.push(name);
            // Errors show when the folder is opened.
            if let Some(what) = fs::symlink_metadata(&path).ok().and_then(|found| special_file_kind(found.file_type()))
            {
                return obstructed(&path, Unfit::Kind(what));
            }
        }
        match fs::read_dir(&path) {
            Ok(folder) => Some(folder),
            Err(e) if is_absent(&e) => None,
            Err(e) => obstructed(&path, unreadable(&e)),
        }
    }

    /// Whether a name in one of the walk's folders is outside the prefix, with everything below it. A key segment that
    /// is too long for a file name is split over folders. Such a `Partial` name cannot be judged yet, and `None` is an
    /// invalid one.
    fn is_outside(&self, folder: &Prefix, name: &OsStr) -> bool {
        !self.prefix.is_empty()
            && match folder.name(name) {
                Some(Name::Complete(key)) => !key.starts_with(&self.prefix),
                Some(Name::Partial(_)) => false,
                None => {
                    ![folder.display_path().as_bytes(), name.as_bytes()].concat().starts_with(self.prefix.as_bytes())
                }
            }
    }

    fn resume_walk(&self, token: &str) -> Result<Walk, BucketError> {
        let mut walks = self.root.walks.lock();
        let found = walks.0.iter().position(|(of, walk)| of == token && walk.bucket == self.name);
        let walk = found.and_then(|index| walks.0.remove(index)).map(|(_, walk)| walk);
        walk.ok_or_else(|| self.unavailable("the listing's continuation token has expired"))
    }

    fn suspend_walk(&self, walk: Walk) -> String {
        let mut walks = self.root.walks.lock();
        if walks.0.len() >= MAX_WALKS {
            walks.0.pop_front();
        }
        let token = unique_id();
        walks.0.push_back((token.clone(), walk));
        token
    }

    pub(super) fn unavailable(&self, reason: &str) -> BucketError {
        BucketError::Unavailable { bucket: self.name.clone(), reason: reason.into() }
    }

    /// Whether a link leads directly to a file in the bucket. No path outside is accessed, because a dead network drive
    /// would block the listing.
    fn leads_to_file(&self, link: &Path) -> bool {
        let bucket = self.folder();
        let (Ok(target), Some(parent)) = (fs::read_link(link), link.parent()) else { return false };
        let target = parent.join(target);
        let Ok(relative) = target.strip_prefix(&bucket) else { return false };
        let mut path = bucket.clone();
        let mut is_file = false;
        for component in relative.components() {
            match component {
                Component::Normal(name) => path.push(name),
                Component::ParentDir if path != bucket => _ = path.pop(),
                _ => return false,
            }
            match fs::symlink_metadata(&path) {
                Ok(found) if !found.is_symlink() => is_file = !found.is_dir(),
                _ => return false,
            }
        }
        is_file
    }

    /// Processes one directory entry. Returns `false` at the end of the walk.
    fn step(&self, walk: &mut Walk, page: &mut Page) -> Result<bool, BucketError> {
        let Some((folder, prefix)) = walk.folders.last_mut() else { return Ok(false) };
        let Some(entry) = folder.next() else {
            walk.folders.pop();
            return Ok(true);
        };
        // An unreadable entry is reported, and the walk continues. The caller checks a missing key below it before
        // treating it as deleted.
        let entry = match entry {
            Ok(entry) => entry,
            Err(e) => {
                let folder = prefix.display_path();
                walk.folders.pop();
                match folder.trim_end_matches('/') {
                    "" => return Err(self.error("list the bucket", &e)),
                    name => page.hidden.push(name.to_owned()),
                }
                skip(page, Path::new(&folder), unreadable(&e));
                return Ok(true);
            }
        };
        let path = entry.path();
        if is_set_aside(&entry.file_name()) {
            // If this walk misses the file under its own name, the watch or the next listing finds it.
            if let Err(e) = self.recover(&path) {
                skip(page, path.strip_prefix(self.folder()).unwrap_or(&path), unreadable(&e));
            }
            return Ok(true);
        }
        if self.is_state_dir(&path) || self.is_outside(prefix, &entry.file_name()) {
            return Ok(true);
        }
        let below_bucket = path.strip_prefix(self.folder()).unwrap_or(&path);
        let kind = match entry.file_type() {
            Ok(kind) => kind,
            Err(e) if is_absent(&e) => return Ok(true),
            Err(e) => {
                mark_hidden(page, prefix.name(&entry.file_name()));
                skip(page, below_bucket, unreadable(&e));
                return Ok(true);
            }
        };
        let name = prefix.name(&entry.file_name());
        if let Some(what) = special_file_kind(kind) {
            let is_link_to_file = kind.is_symlink() && self.leads_to_file(&path);
            mark_hidden(page, name);
            skip(page, below_bucket, Unfit::Kind(if is_link_to_file { "a symbolic link to a file" } else { what }));
            return Ok(true);
        }
        if kind.is_dir() {
            match fs::read_dir(&path) {
                Ok(folder) => walk.folders.push((folder, below(name, below_bucket))),
                Err(e) if is_absent(&e) => {}
                Err(e) => {
                    mark_hidden(page, name);
                    skip(page, below_bucket, unreadable(&e));
                }
            }
            return Ok(true);
        }
        match name {
            Some(Name::Complete(key)) => match (ObjectKey::new(key), entry.metadata()) {
                (Ok(key), Ok(file)) if self.object(&key) == path => {
                    page.objects.push(Listed { key, size: file.size(), etag: etag(&file), modified: modified(&file) });
                }
                (_, Err(e)) if is_absent(&e) => {}
                (_, Err(e)) => {
                    mark_hidden(page, prefix.name(&entry.file_name()));
                    skip(page, below_bucket, unreadable(&e));
                }
                // An escaped name that is not the canonical encoding of its key.
                _ => skip(page, below_bucket, Unfit::Name),
            },
            _ => skip(page, below_bucket, Unfit::Name),
        }
        Ok(true)
    }
}

/// The key prefix of a subfolder. If its name is invalid, the walk still descends and reports each file as skipped.
fn below(name: Option<Name>, path: &Path) -> Prefix {
    match name {
        // If the name is too long for a key, so is every key below it, and the last arm marks them invalid.
        Some(Name::Complete(key)) if key.len() <= MAX_KEY_LEN => Prefix::below(&key),
        Some(Name::Partial(partial)) => partial,
        _ => Prefix::invalid(&visible(path.as_os_str().as_bytes())),
    }
}

/// Records that objects may exist at or below a name without being listed.
fn mark_hidden(page: &mut Page, name: Option<Name>) {
    if let Some(Name::Complete(key)) = name {
        page.hidden.push(key);
    }
}

fn unreadable(error: &io::Error) -> Unfit {
    Unfit::Unreadable(error.to_string())
}

/// Describes a file type other than a regular file or a directory.
fn special_file_kind(kind: FileType) -> Option<&'static str> {
    let kinds = [
        (kind.is_symlink(), SYMLINK),
        (kind.is_fifo(), "a named pipe"),
        (kind.is_socket(), "a socket"),
        (kind.is_block_device() || kind.is_char_device(), "a device"),
    ];
    kinds.into_iter().find(|(is, _)| *is).map(|(_, what)| what)
}

fn skip(page: &mut Page, path: &Path, why: Unfit) {
    page.skipped.push(Skipped::new(&elide(&visible(path.as_os_str().as_bytes())), why));
}

/// Shortens a long name by eliding its middle, because siblings often share their beginning.
fn elide(name: &str) -> String {
    const HALF: usize = 99;
    let more = name.chars().count().saturating_sub(2 * HALF);
    if more <= 1 {
        return name.to_owned();
    }
    let begin: String = name.chars().take(HALF).collect();
    let end: String = name.chars().skip(HALF + more).collect();
    format!("{begin}…{end}")
}
