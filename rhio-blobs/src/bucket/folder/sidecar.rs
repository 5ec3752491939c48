//! Sidecar files, which hold what S3 would store as object metadata, for a directory tree that serves as a bucket. That
//! is an object's [`ObjectMetadata`]: its replicated attributes, and its origin (content hash and publisher's key). They are
//! JSON files in rhio's state directory, one for each version of an object that rhio wrote.
//!
//! A sidecar is written before its file is renamed into place, and removed only after the next version is. Every
//! version therefore has its sidecar after a crash.
//!
//! A sidecar is named after the file's size, mtime and inode, and records its ctime. A rename or a change of owner
//! updates the ctime; the sidecar then still applies if the content has the recorded hash. A file without a sidecar
//! inherits one with the same key, size and hash, because a copied or restored folder has new inodes.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rhio_core::object::{Attributes, ObjectKey};
use serde::{Deserialize, Serialize};

use super::BucketDir;
use super::read::{ctime, etag, fingerprint, is_absent};
use super::write::{Provenance, sync_folder, unique_id};
use crate::bucket::{BucketError, ObjectMetadata, Origin};

/// Larger sidecars are ignored. In bytes.
const MAX_SIDECAR_LEN: u64 = 64 << 10;

/// The JSON form of an object's labels.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sidecar {
    attributes: Vec<(String, String)>,
    #[serde(default)]
    hash: Option<String>,
    #[serde(default)]
    author: Option<String>,
    #[serde(default)]
    modified: Option<u64>,
    /// The file's ctime, once it is in place.
    #[serde(default)]
    changed: Option<String>,
    /// A negative cache entry: the file matches no other sidecar, so it is an application's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", rename = "is_strange")]
    is_foreign: bool,
    /// An application wrote the file, and rhio found it identical to the replicated object.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_adopted: bool,
}

impl From<&ObjectMetadata> for Sidecar {
    fn from(metadata: &ObjectMetadata) -> Self {
        let attributes = metadata.attributes.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let origin = metadata.origin.clone();
        let (hash, author) = origin.map(|origin| (origin.hash, origin.author)).unzip();
        Self { attributes, hash, author, modified: metadata.modified, ..Self::default() }
    }
}

impl From<Sidecar> for ObjectMetadata {
    fn from(sidecar: Sidecar) -> Self {
        let kept = Attributes::keep(sidecar.attributes);
        let attributes = kept.digest();
        let origin = sidecar.hash.zip(sidecar.author).map(|(hash, author)| Origin { hash, author, attributes });
        Self { attributes: kept, origin, modified: sidecar.modified, ..Self::default() }
    }
}

impl BucketDir {
    /// The directory of a key's sidecars, relative to a state directory.
    fn sidecar_path(&self, key: &ObjectKey) -> PathBuf {
        let name = blake3::hash(key.as_str().as_bytes()).to_hex();
        ["notes", &self.name, &name[..2], &name[2..]].into_iter().collect()
    }

    /// The directory to which a key's sidecars are written.
    fn sidecar_dir(&self, key: &ObjectKey) -> PathBuf {
        self.state_path(self.sidecar_path(key))
    }

    /// The directory to read them from: in the bucket's own state directory, or else in the one that all buckets share.
    fn stored_sidecar_dir(&self, key: &ObjectKey) -> PathBuf {
        let path = self.sidecar_path(key);
        let found = self.state_dirs().map(|state| state.join(&path)).find(|folder| folder.is_dir());
        found.unwrap_or_else(|| self.state_path(path))
    }

    pub(super) fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        match fs::symlink_metadata(self.object(key)) {
            Ok(file) => Ok(self.read_sidecar(key, &file)?.is_some_and(|sidecar| sidecar.is_adopted)),
            Err(e) if is_absent(&e) => Ok(false),
            Err(e) => Err(self.error("stat the file", &e)),
        }
    }

    /// `None` for a file that an application wrote.
    pub(super) fn read_sidecar(&self, key: &ObjectKey, file: &Metadata) -> Result<Option<Sidecar>, BucketError> {
        let path = self.stored_sidecar_dir(key).join(fingerprint(file));
        let text = match fs::metadata(&path) {
            Ok(found) if found.len() > MAX_SIDECAR_LEN => return Ok(None),
            Ok(_) => fs::read(&path),
            Err(e) => Err(e),
        };
        let text = match text {
            Ok(text) => text,
            Err(e) if is_absent(&e) => return Ok(self.inherit_sidecar(key, file)),
            Err(e) => return Err(self.error("read the object's metadata file", &e)),
        };
        let Ok(sidecar) = serde_json::from_slice::<Sidecar>(&text) else { return Ok(None) };
        if sidecar.changed.as_ref() == Some(&ctime(file)) {
            return Ok((!sidecar.is_foreign).then_some(sidecar));
        }
        if sidecar.is_foreign {
            return Ok(self.inherit_sidecar(key, file));
        }
        let same = sidecar.hash.as_ref().is_none_or(|hash| self.hash(key, file).as_ref() == Some(hash));
        if same {
            self.record_ctime_in_sidecar(key, file);
        }
        Ok(same.then_some(sidecar))
    }

    /// Finds the sidecar of another file with this key and content. A miss is cached too, so that the file is not
    /// hashed again.
    fn inherit_sidecar(&self, key: &ObjectKey, file: &Metadata) -> Option<Sidecar> {
        let folder = self.stored_sidecar_dir(key);
        let length = format!("{:x}-", file.size());
        let sidecars = fs::read_dir(&folder).ok()?.flatten().filter(|sidecar| {
            let name = sidecar.file_name();
            // A name with a dot is a temporary file of `replace_sidecar`.
            name.to_str().is_some_and(|name| name.starts_with(&length) && !name.contains('.'))
        });
        let read = sidecars.filter_map(|sidecar| {
            let is_short = sidecar.metadata().is_ok_and(|sidecar| sidecar.len() <= MAX_SIDECAR_LEN);
            serde_json::from_slice::<Sidecar>(&fs::read(sidecar.path()).ok().filter(|_| is_short)?).ok()
        });
        let candidates: Vec<Sidecar> = read.filter(|sidecar| sidecar.hash.is_some()).collect();
        if candidates.is_empty() {
            return None;
        }
        let hash = self.hash(key, file)?;
        let found = candidates.into_iter().find(|sidecar| sidecar.hash.as_ref() == Some(&hash));
        let is_foreign = found.is_none();
        let sidecar = Sidecar { changed: Some(ctime(file)), is_foreign, ..found.unwrap_or_default() };
        // If the write fails, the next read repeats the search.
        let _ = serde_json::to_vec(&sidecar).map(|text| self.replace_sidecar(key, file, &text));
        (!is_foreign).then_some(sidecar)
    }

    /// The hash of a file's content; `None` if it is unreadable or has changed since `file` was read.
    fn hash(&self, key: &ObjectKey, file: &Metadata) -> Option<String> {
        let mut open = File::open(self.object(key)).ok()?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(&mut open).ok()?;
        let is_same = open.metadata().is_ok_and(|now| etag(&now) == etag(file));
        is_same.then(|| hasher.finalize().to_hex().to_string())
    }

    /// Durably writes the sidecar of a file that is not in place yet.
    pub(super) fn write_sidecar(
        &self,
        key: &ObjectKey,
        file: &Metadata,
        metadata: &ObjectMetadata,
        provenance: Provenance,
    ) -> Result<(), BucketError> {
        if *metadata == ObjectMetadata::default() {
            return Ok(());
        }
        let folder = self.sidecar_dir(key);
        let write = || {
            fs::create_dir_all(&folder)?;
            let mut sidecar = File::create(folder.join(fingerprint(file)))?;
            let is_adopted = provenance == Provenance::Adopted;
            sidecar.write_all(&serde_json::to_vec(&Sidecar { is_adopted, ..Sidecar::from(metadata) })?)?;
            sidecar.sync_all()?;
            // The directory and its parent may be new.
            folder.ancestors().take(3).try_for_each(sync_folder)
        };
        write().map_err(|e| self.error("write the object's metadata file", &e))
    }

    /// Records the file's current ctime in its sidecar. If that is lost, a later read hashes the content instead.
    pub(super) fn record_ctime_in_sidecar(&self, key: &ObjectKey, file: &Metadata) {
        let path = self.stored_sidecar_dir(key).join(fingerprint(file));
        let bind = || -> io::Result<()> {
            let mut sidecar: Sidecar = serde_json::from_slice(&fs::read(&path)?)?;
            sidecar.changed = Some(ctime(file));
            self.replace_sidecar(key, file, &serde_json::to_vec(&sidecar)?)
        };
        // An object without metadata has no sidecar.
        let _ = bind();
    }

    /// Replaces a sidecar atomically, without an fsync.
    fn replace_sidecar(&self, key: &ObjectKey, file: &Metadata, text: &[u8]) -> io::Result<()> {
        let folder = self.sidecar_dir(key);
        if !folder.is_dir() {
            fs::create_dir_all(&folder)?;
        }
        let path = folder.join(fingerprint(file));
        let temporary = path.with_extension(unique_id());
        fs::write(&temporary, text)?;
        fs::rename(&temporary, &path)
    }

    /// Removes the sidecar of a failed write.
    pub(super) fn remove_sidecar(&self, key: &ObjectKey, file: &Metadata) {
        let folder = self.sidecar_dir(key);
        // A leftover is harmless.
        let _ = fs::remove_file(folder.join(fingerprint(file)));
        let _ = fs::remove_dir(folder);
    }

    /// Removes all sidecars of a key except that of `file`.
    pub(super) fn prune_sidecars(&self, key: &ObjectKey, file: Option<&Metadata>) {
        let path = self.sidecar_path(key);
        let kept = file.map(fingerprint);
        for folder in self.state_dirs().map(|state| state.join(&path)) {
            let Ok(entries) = fs::read_dir(&folder) else { continue };
            for entry in entries.flatten() {
                if kept.as_ref().is_none_or(|kept| entry.file_name() != kept.as_str()) {
                    // A leftover is harmless.
                    let _ = fs::remove_file(entry.path());
                }
            }
            let _ = fs::remove_dir(folder);
        }
    }
}
