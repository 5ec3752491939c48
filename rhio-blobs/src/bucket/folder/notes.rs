//! What travels with an object besides its content, and what rhio notes about it: a file of its own for each version.
//!
//! A note is written before its object is in place and removed after the next one is, so that every version has its
//! note whenever rhio is stopped.
//!
//! A note is bound to a file's size, time and inode, and to when the file changed last. That also changes when the file is
//! moved into place, or gets another owner; then a note counts if the content still has the hash that it tells. So does one
//! about another file of the same length: a folder that was copied or restored from a backup has new files with the old
//! content.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rhio_core::object::{Attributes, ObjectKey};
use serde::{Deserialize, Serialize};

use super::Place;
use super::files::{changed, etag, is_absent, mark};
use super::write::{sync_folder, unique};
use crate::bucket::{BucketError, Labels, Origin};

/// Longest note that is read.
const MAX_NOTE: u64 = 64 << 10;

/// Labels as a file has them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Note {
    attributes: Vec<(String, String)>,
    #[serde(default)]
    hash: Option<String>,
    #[serde(default)]
    author: Option<String>,
    #[serde(default)]
    modified: Option<u64>,
    /// When the file changed last, once that is known.
    #[serde(default)]
    changed: Option<String>,
    /// The file was compared with all other notes, and is somebody else's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_strange: bool,
    /// An application wrote the content.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_adopted: bool,
}

impl From<&Labels> for Note {
    fn from(labels: &Labels) -> Self {
        let attributes = labels.attributes.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let origin = labels.origin.clone();
        let (hash, author) = origin.map(|origin| (origin.hash, origin.author)).unzip();
        Self { attributes, hash, author, modified: labels.modified, ..Self::default() }
    }
}

impl From<Note> for Labels {
    fn from(note: Note) -> Self {
        let kept = Attributes::keep(note.attributes);
        let attributes = kept.digest();
        let origin = note.hash.zip(note.author).map(|(hash, author)| Origin { hash, author, attributes });
        Self { attributes: kept, origin, modified: note.modified, ..Self::default() }
    }
}

impl Place {
    /// The directory of a key's notes, relative to a state directory.
    fn notes_path(&self, key: &ObjectKey) -> PathBuf {
        let name = blake3::hash(key.as_str().as_bytes()).to_hex();
        ["notes", &self.name, &name[..2], &name[2..]].into_iter().collect()
    }

    /// Where a key's notes are written.
    fn notes(&self, key: &ObjectKey) -> PathBuf {
        self.own(self.notes_path(key))
    }

    /// Where they are read: the first state directory that has any.
    fn stored_notes(&self, key: &ObjectKey) -> PathBuf {
        let path = self.notes_path(key);
        let found = self.states().map(|state| state.join(&path)).find(|folder| folder.is_dir());
        found.unwrap_or_else(|| self.own(path))
    }

    /// What is noted for a file. `None` for one that somebody else wrote.
    pub(super) fn note(&self, key: &ObjectKey, file: &Metadata) -> Result<Option<Labels>, BucketError> {
        Ok(self.read_note(key, file)?.map(Labels::from))
    }

    pub(super) fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        match fs::symlink_metadata(self.object(key)) {
            Ok(file) => Ok(self.read_note(key, &file)?.is_some_and(|note| note.is_adopted)),
            Err(e) if is_absent(&e) => Ok(false),
            Err(e) => Err(self.error("stat the file", &e)),
        }
    }

    fn read_note(&self, key: &ObjectKey, file: &Metadata) -> Result<Option<Note>, BucketError> {
        let path = self.stored_notes(key).join(mark(file));
        let text = match fs::metadata(&path) {
            Ok(found) if found.len() > MAX_NOTE => return Ok(None),
            Ok(_) => fs::read(&path),
            Err(e) => Err(e),
        };
        let text = match text {
            Ok(text) => text,
            Err(e) if is_absent(&e) => return Ok(self.inherit_note(key, file)),
            Err(e) => return Err(self.error("read the object's metadata file", &e)),
        };
        // One that can't be read any more tells nothing.
        let Ok(note) = serde_json::from_slice::<Note>(&text) else { return Ok(None) };
        if note.changed.as_ref() == Some(&changed(file)) {
            return Ok((!note.is_strange).then_some(note));
        }
        if note.is_strange {
            return Ok(self.inherit_note(key, file));
        }
        let same = note.hash.as_ref().is_none_or(|hash| self.hash(key, file).as_ref() == Some(hash));
        if same {
            self.seal_note(key, file);
        }
        Ok(same.then_some(note))
    }

    /// What is noted for another file of this key that had the same content. That there is none is noted as well, so that the
    /// file is not read again.
    fn inherit_note(&self, key: &ObjectKey, file: &Metadata) -> Option<Note> {
        let (folder, length) = (self.stored_notes(key), format!("{:x}-", file.size()));
        let notes = fs::read_dir(&folder).ok()?.flatten().filter(|note| {
            let name = note.file_name();
            name.to_str().is_some_and(|name| name.starts_with(&length) && !name.contains('.'))
        });
        let read = notes.filter_map(|note| {
            let is_short = note.metadata().is_ok_and(|note| note.len() <= MAX_NOTE);
            serde_json::from_slice::<Note>(&fs::read(note.path()).ok().filter(|_| is_short)?).ok()
        });
        let candidates: Vec<Note> = read.filter(|note| note.hash.is_some()).collect();
        if candidates.is_empty() {
            return None;
        }
        let hash = self.hash(key, file)?;
        let found = candidates.into_iter().find(|note| note.hash.as_ref() == Some(&hash));
        let is_strange = found.is_none();
        let note = Note { changed: Some(changed(file)), is_strange, ..found.unwrap_or_default() };
        // Where it can't be written the same is found out again.
        let _ = serde_json::to_vec(&note).map(|text| self.replace_note(key, file, &text));
        (!is_strange).then_some(note)
    }

    /// The hash of a file's content; `None` when it can't be read, or is not the one any more that was looked at.
    fn hash(&self, key: &ObjectKey, file: &Metadata) -> Option<String> {
        let mut open = File::open(self.object(key)).ok()?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(&mut open).ok()?;
        let is_same = open.metadata().is_ok_and(|now| etag(&now) == etag(file));
        is_same.then(|| hasher.finalize().to_hex().to_string())
    }

    /// Notes labels for a file that is not in place yet.
    pub(super) fn write_note(
        &self,
        key: &ObjectKey,
        file: &Metadata,
        labels: &Labels,
        is_adopted: bool,
    ) -> Result<(), BucketError> {
        if *labels == Labels::default() {
            return Ok(());
        }
        let folder = self.notes(key);
        let write = || {
            fs::create_dir_all(&folder)?;
            let mut note = File::create(folder.join(mark(file)))?;
            note.write_all(&serde_json::to_vec(&Note { is_adopted, ..Note::from(labels) })?)?;
            note.sync_all()?;
            // The folder itself may be new, and the one above it.
            folder.ancestors().take(3).try_for_each(sync_folder)
        };
        write().map_err(|e| self.error("write the object's metadata file", &e))
    }

    /// Binds a note to its file as that is now. Where that fails, or does not get to the disk, the content decides later.
    pub(super) fn seal_note(&self, key: &ObjectKey, file: &Metadata) {
        let path = self.stored_notes(key).join(mark(file));
        let seal = || -> io::Result<()> {
            let mut note: Note = serde_json::from_slice(&fs::read(&path)?)?;
            note.changed = Some(changed(file));
            self.replace_note(key, file, &serde_json::to_vec(&note)?)
        };
        // There is none for an object without labels.
        let _ = seal();
    }

    /// Replaces a note atomically, without an fsync.
    fn replace_note(&self, key: &ObjectKey, file: &Metadata, text: &[u8]) -> io::Result<()> {
        let folder = self.notes(key);
        if !folder.is_dir() {
            fs::create_dir_all(&folder)?;
        }
        let path = folder.join(mark(file));
        let beside = path.with_extension(unique());
        fs::write(&beside, text)?;
        fs::rename(&beside, &path)
    }

    /// Removes a note whose object did not come into place.
    pub(super) fn forget_note(&self, key: &ObjectKey, file: &Metadata) {
        let folder = self.notes(key);
        // What stays is never read.
        let _ = fs::remove_file(folder.join(mark(file)));
        let _ = fs::remove_dir(folder);
    }

    /// Removes all notes of a key but the one for this file.
    pub(super) fn tidy_notes(&self, key: &ObjectKey, file: Option<&Metadata>) {
        let (path, kept) = (self.notes_path(key), file.map(mark));
        for folder in self.states().map(|state| state.join(&path)) {
            let Ok(entries) = fs::read_dir(&folder) else { continue };
            for entry in entries.flatten() {
                if kept.as_ref().is_none_or(|kept| entry.file_name() != kept.as_str()) {
                    // What stays is never read.
                    let _ = fs::remove_file(entry.path());
                }
            }
            let _ = fs::remove_dir(folder);
        }
    }
}
