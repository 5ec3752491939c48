//! Folders as buckets, for sites without S3.
//!
//! A bucket is a folder below the root, and must exist. Objects are its files; see [`names`] for how keys become
//! paths. Symbolic links, pipes and the like are named by a listing, and neither read nor written through: what
//! seems to be gone behind one is not known to be. A file's time
//! travels with it. What rhio itself needs is in a [`state`] directory, normally
//! `<root>/.rhio`, on the same file system, because a file is written there and then moved into place whole:
//!
//! - `tmp/`: files that are being written;
//! - `uploads/<bucket>/<id>/`: uploads in parts;
//! - `notes/<bucket>/`: what travels with an object besides its content, bound to its version;
//! - `born/<bucket>`: when a bucket was created that something was brought into.

mod files;
mod list;
#[doc(hidden)]
pub mod mounts;
mod names;
mod notes;
mod state;
mod uploads;
mod volumes;
#[cfg(target_os = "linux")]
mod watch;
mod write;

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use parking_lot::Mutex;
use rhio_core::object::ObjectKey;
use thiserror::Error;

use super::{
    Bucket, BucketError, Changes, Condition, Content, Denied, Etag, Labels, Limits, ListedUpload, Object, Page, Part,
    Upload, Written,
};
pub use files::mtime;
use list::Walks;
#[doc(hidden)]
pub use volumes::Volumes;

/// Every part costs a sync of the disk.
const MIN_PART: u64 = 64 << 10;
const MAX_PARTS: u32 = 10_000;
/// Longest file.
const MAX_PUT: u64 = i64::MAX.unsigned_abs();

/// No folder can have this name.
#[derive(Debug, Error)]
#[error("invalid bucket name '{0}'")]
pub struct BadName(String);

/// A folder whose folders are buckets. Clones are the same one; it should be opened once.
#[derive(Clone, Debug)]
pub struct FolderRoot(Arc<Root>);

#[derive(Debug)]
struct Root {
    path: PathBuf,
    /// Held from looking what is there until the file is in place.
    places: Mutex<()>,
    walks: Mutex<Walks>,
}

// The released `FolderRoot` and `FolderBucket` are unwind safe, and the mutexes would take that away.
impl std::panic::RefUnwindSafe for Root {}

impl FolderRoot {
    /// Takes a folder, and removes what earlier writers left half done. It may be on a disk that is not there yet, or that
    /// can't be written: its buckets say so when it matters. Blocks.
    pub fn open(path: impl AsRef<Path>) -> Self {
        let path = path.as_ref();
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned());
        state::sweep_all(&path);
        Self(Arc::new(Root { path, places: Mutex::default(), walks: Mutex::default() }))
    }

    /// One of its folders as a bucket, which need not exist.
    ///
    /// # Errors
    /// When no bucket can have this name.
    pub fn bucket(&self, name: &str) -> Result<FolderBucket, BadName> {
        if name.is_empty() || name.starts_with('.') || name.len() > 255 || name.contains(['/', '\0']) {
            return Err(BadName(name.to_owned()));
        }
        Ok(FolderBucket { place: Place { root: Arc::clone(&self.0), name: name.to_owned(), prefix: String::new() } })
    }
}

/// A folder as a bucket. Made by [`FolderRoot::bucket`].
#[derive(Clone, Debug)]
pub struct FolderBucket {
    place: Place,
}

/// Where everything of one bucket is. All that it does blocks.
#[derive(Clone, Debug)]
struct Place {
    root: Arc<Root>,
    name: String,
    /// Listings and watches cover only keys that start with this.
    prefix: String,
}

impl Place {
    fn folder(&self) -> PathBuf {
        self.root.path.join(&self.name)
    }

    fn object(&self, key: &ObjectKey) -> PathBuf {
        self.folder().join(names::path_of(key.as_str()))
    }

    /// Fails when the bucket is not there.
    fn check(&self) -> Result<(), BucketError> {
        match fs::metadata(self.folder()) {
            Ok(found) if found.is_dir() => Ok(()),
            Ok(_) => Err(BucketError::Missing(self.name.clone())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Err(BucketError::Missing(self.name.clone())),
            Err(e) => Err(self.error("stat the bucket directory", &e)),
        }
    }

    /// When the bucket was created, in nanoseconds since the Unix epoch. `None` where the file system does not say.
    fn born(&self) -> Option<String> {
        let created = fs::metadata(self.folder()).ok()?.created().ok()?;
        Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos().to_string())
    }

    /// Each prefix has a record of its own, so that each subscription notices a new bucket.
    fn born_name(&self) -> String {
        if self.prefix.is_empty() {
            return self.name.clone();
        }
        format!(".{}", blake3::hash(format!("{}/{}", self.name, self.prefix).as_bytes()).to_hex())
    }

    /// Whether it was created since that was noted.
    fn is_anew(&self) -> bool {
        let mut records =
            self.states().filter_map(|state| fs::read_to_string(state.join("born").join(self.born_name())).ok());
        // A record is empty while it is being written, and after a crash at that point.
        let noted = records.find(|record| !record.is_empty());
        noted.zip(self.born()).is_some_and(|(noted, born)| noted != born)
    }

    /// Notes when it was created.
    fn take(&self) -> Result<(), BucketError> {
        let Some(born) = self.born() else { return Ok(()) };
        let noted = self.make_own("born").and_then(|folder| fs::write(folder.join(self.born_name()), &born));
        let shared = self.shared_state().join("born");
        if self.own("born") != shared {
            // A record inside the bucket is lost with it. The root may be read-only.
            let _ = fs::create_dir_all(&shared).and_then(|()| fs::write(shared.join(self.born_name()), &born));
        }
        noted.map_err(|error| self.error("record the bucket's creation time", &error))
    }

    /// What an error of the file system means.
    fn error(&self, doing: &str, error: &io::Error) -> BucketError {
        let bucket = self.name.clone();
        let reason = format!("failed to {doing}: {error}");
        match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                BucketError::Forbidden { bucket, why: Denied::Permission, reason }
            }
            io::ErrorKind::InvalidFilename | io::ErrorKind::InvalidInput | io::ErrorKind::FileTooLarge => {
                BucketError::Unsuitable(reason)
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => BucketError::Full { bucket, reason },
            io::ErrorKind::CrossesDevices => {
                let reason = format!("{reason}; a bucket directory must not contain mount points");
                BucketError::Unavailable { bucket, reason }
            }
            _ => BucketError::Unavailable { bucket, reason },
        }
    }
}

/// What is on the disk: the file system has taken it, and keeps it.
fn kept<T>(what: T) -> Written<T> {
    Written { what, checked: true }
}

impl FolderBucket {
    /// The same bucket, whose listings and watches cover only keys that start with `prefix`. Keys stay whole.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.place.prefix);
        self
    }

    /// Checks that objects can be written below the prefix, without writing anything.
    ///
    /// # Errors
    /// When the bucket is missing, read-only, or this process lacks permission.
    pub async fn check_writable(&self) -> Result<(), BucketError> {
        self.block(|place| place.check().and_then(|()| place.check_writable())).await
    }

    /// Identifies the bucket's folder and the drives that are mounted below it; with `key`, only those on the way to it.
    ///
    /// # Errors
    /// When the folder or the mount table cannot be read.
    #[doc(hidden)]
    pub async fn volumes(&self, key: Option<&ObjectKey>) -> Result<Volumes, BucketError> {
        let key = key.cloned();
        self.block(move |place| {
            let volumes = place.volumes(key.as_ref().map(ObjectKey::as_str));
            volumes.map_err(|error| place.error("identify the bucket directory", &error))
        })
        .await
    }

    /// Does something that blocks where that is allowed.
    async fn block<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Place) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<T, BucketError> {
        let place = self.place.clone();
        let done = tokio::task::spawn_blocking(move || work(&place)).await;
        done.unwrap_or_else(|e| {
            Err(BucketError::Unavailable {
                bucket: self.place.name.clone(),
                reason: format!("file system task was interrupted: {e}"),
            })
        })
    }
}

#[async_trait]
impl Bucket for FolderBucket {
    fn name(&self) -> &str {
        &self.place.name
    }

    fn limits(&self) -> Limits {
        Limits { min_part: MIN_PART, max_parts: MAX_PARTS, max_put: MAX_PUT, max_copy: MAX_PUT, held: 0 }
    }

    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let from = from.map(str::to_owned);
        self.block(move |place| place.list(from.as_deref())).await
    }

    async fn check(&self) -> Result<(), BucketError> {
        self.block(|place| {
            place.check()?;
            std::fs::read_dir(place.folder())
                .map(|_| ())
                .map_err(|error| place.error("read the bucket directory", &error))
        })
        .await
    }

    async fn obstructs(&self, key: &ObjectKey) -> Option<String> {
        let key = key.clone();
        self.block(move |place| place.link_to(&key)).await.ok().flatten()
    }

    async fn forget(&self, key: &ObjectKey) {
        let key = key.clone();
        // What stays counts only for a file with the same content.
        let _ = self.block(move |place| place.forget(&key)).await;
    }

    async fn generation(&self) -> Option<String> {
        self.block(|place| Ok(place.born())).await.ok().flatten()
    }

    async fn is_anew(&self) -> bool {
        self.block(|place| Ok(place.is_anew())).await.unwrap_or(false)
    }

    async fn is_taken(&self) {
        if let Err(error) = self.block(Place::take).await {
            tracing::debug!(bucket = self.place.name, %error, "failed to record the bucket's creation time; it will be checked again");
        }
    }

    #[cfg(target_os = "linux")]
    async fn watch(&self) -> Result<Option<Changes>, String> {
        watch::begin(self.place.clone()).await.map(Some).map_err(|error| error.to_string())
    }

    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let key = key.clone();
        self.block(move |place| place.head(&key)).await
    }

    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        let (key, version) = (key.clone(), version.clone());
        self.block(move |place| place.open(&key, &version, range)).await
    }

    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let file = self.place.new_file(content).await?;
        let (key, labels, condition) = (key.clone(), labels.clone(), condition.clone());
        self.block(move |place| place.install(&file, &key, &labels, &condition).map(kept)).await
    }

    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let (from, version) = (source.0.clone(), source.1.clone());
        let (key, labels, condition) = (key.clone(), labels.clone(), condition.clone());
        // Two steps, so that a copy that is dropped meanwhile is not installed.
        let file = self.block(move |place| place.copied(&from, &version)).await?;
        self.block(move |place| place.install(&file, &key, &labels, &condition).map(kept)).await
    }

    async fn adopt(&self, key: &ObjectKey, version: &Etag, labels: &Labels) -> Result<Written<Etag>, BucketError> {
        let (from, source) = (key.clone(), version.clone());
        let file = self.block(move |place| place.copied(&from, &source)).await?;
        let (key, labels, condition) = (key.clone(), labels.clone(), Condition::Is(version.clone()));
        self.block(move |place| place.install_adopted(&file, &key, &labels, &condition).map(kept)).await
    }

    async fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let key = key.clone();
        self.block(move |place| place.is_adopted(&key)).await
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let key = key.clone();
        self.block(move |place| place.delete(&key, None)).await
    }

    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        let (key, version) = (key.clone(), version.clone());
        self.block(move |place| place.delete(&key, Some(&version))).await
    }

    async fn begin(&self, key: &ObjectKey, labels: &Labels) -> Result<Upload, BucketError> {
        let (key, labels) = (key.clone(), labels.clone());
        self.block(move |place| place.begin(&key, &labels)).await
    }

    async fn reserve(&self, upload: &Upload, size: u64) -> Result<(), BucketError> {
        let upload = upload.clone();
        self.block(move |place| place.reserve(&upload, size)).await
    }

    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        self.place.put_part(upload, number, offset, content).await.map(kept)
    }

    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let upload = upload.clone();
        self.block(move |place| place.parts(&upload)).await
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let (upload, parts, condition) = (upload.clone(), parts.to_vec(), condition.clone());
        // Two steps, so that a completion that is dropped during the fsync is not installed.
        let (folder, labels, key) = self
            .block(move |place| place.assemble(&upload, &parts).map(|(folder, labels)| (folder, labels, upload.key)))
            .await?;
        self.block(move |place| place.complete(&folder, &key, &labels, &condition).map(kept)).await
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        let upload = upload.clone();
        self.block(move |place| place.abort(&upload)).await
    }

    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        let key = key.clone();
        self.block(move |place| place.uploads(&key)).await
    }
}
