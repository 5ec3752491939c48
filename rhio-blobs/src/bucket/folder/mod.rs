//! Implements [`Bucket`], rhio's interface to object storage, with folders, for sites without S3. A file's size,
//! timestamps and inode serve as its version ([`Etag`]), and a [`Condition`] is a write's precondition.
//!
//! A bucket is an existing folder below the root, and its objects are files; see [`names`] for how keys map to paths. A
//! file's modification time is replicated with it. Symbolic links and special files are reported by listings, but never
//! read or written through, and an object behind a link does not count as deleted.
//!
//! rhio's own files are in a [`state`] directory, normally `<root>/.rhio`. It must be on the bucket's file system,
//! because files are written there and then renamed into place:
//!
//! - `tmp/`: files that are being written;
//! - `uploads/<bucket>/<id>/`: multipart uploads;
//! - `notes/<bucket>/`: sidecar files, which hold each object version's metadata (its [`ObjectMetadata`]);
//! - `born/<bucket>`: the creation time of a destination bucket, to detect that it was re-created.

mod aside;
mod links;
mod list;
pub mod mounts;
mod names;
mod read;
pub mod root;
mod sidecar;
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
    Bucket, BucketError, Changes, Condition, Content, Denied, Etag, Limits, ListedUpload, Object, ObjectMetadata, Page,
    Part, Upload, Written,
};
use links::RemovedLinks;
use list::SuspendedWalks;
pub use read::mtime;
pub use volumes::Volumes;

/// The minimum size of a part of a multipart upload. Each part costs an fsync, so tiny ones would be slow.
const MIN_PART: u64 = 64 << 10;
const MAX_PARTS: u32 = 10_000;
/// The maximum file size.
const MAX_PUT: u64 = i64::MAX.unsigned_abs();

/// The name is not valid for a bucket's folder.
#[derive(Debug, Error)]
#[error("invalid bucket name '{0}'")]
pub struct BadName(String);

/// A folder whose subfolders are buckets. Open it once and clone it, because clones share its locks.
#[derive(Clone, Debug)]
pub struct FolderRoot(Arc<Root>);

#[derive(Debug)]
struct Root {
    path: PathBuf,
    /// Held from checking a write's precondition until its file is in place.
    install_lock: Mutex<()>,
    walks: Mutex<SuspendedWalks>,
}

impl FolderRoot {
    /// Opens a folder and removes abandoned temporary files. The folder may be missing or read-only, which later
    /// operations report. Blocks.
    pub fn open(path: impl AsRef<Path>) -> Self {
        let path = path.as_ref();
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned());
        state::sweep_all(&path);
        Self(Arc::new(Root { path, install_lock: Mutex::default(), walks: Mutex::default() }))
    }

    /// The folder's absolute path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Returns a handle for a bucket, which need not exist.
    ///
    /// # Errors
    /// If the name is empty, starts with a dot, or is not a valid file name.
    pub fn bucket(&self, name: &str) -> Result<FolderBucket, BadName> {
        if name.is_empty() || name.starts_with('.') || name.len() > 255 || name.contains(['/', '\0']) {
            return Err(BadName(name.to_owned()));
        }
        let dir = BucketDir {
            root: Arc::clone(&self.0),
            name: name.to_owned(),
            prefix: String::new(),
            keeps_directories: false,
            is_in_use: |_| false,
            removed_links: None,
        };
        Ok(FolderBucket { dir })
    }
}

/// A folder as a bucket, created by [`FolderRoot::bucket`].
#[derive(Clone, Debug)]
pub struct FolderBucket {
    dir: BucketDir,
}

/// The paths of one bucket, and the blocking file system operations on them.
#[derive(Clone, Debug)]
struct BucketDir {
    root: Arc<Root>,
    name: String,
    /// Listings and watches cover only keys that start with this.
    prefix: String,
    /// A delete removes no directory.
    keeps_directories: bool,
    /// Whether a delete of a version has to keep this file, although it is unchanged.
    is_in_use: fn(&Path) -> bool,
    removed_links: Option<Arc<RemovedLinks>>,
}

impl BucketDir {
    fn folder(&self) -> PathBuf {
        self.root.path.join(&self.name)
    }

    fn object(&self, key: &ObjectKey) -> PathBuf {
        self.folder().join(names::path_of(key.as_str()))
    }

    /// Fails if the bucket does not exist.
    fn check(&self) -> Result<(), BucketError> {
        match fs::metadata(self.folder()) {
            Ok(found) if found.is_dir() => Ok(()),
            Ok(_) => Err(BucketError::Missing(self.name.clone())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Err(BucketError::Missing(self.name.clone())),
            Err(e) => Err(self.error("stat the bucket directory", &e)),
        }
    }

    /// When the bucket was created, in nanoseconds since the Unix epoch. `None` if the file system does not record it.
    fn created_at(&self) -> Option<String> {
        let created = fs::metadata(self.folder()).ok()?.created().ok()?;
        Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos().to_string())
    }

    /// The name of the file that records the bucket's creation time. Each prefix has its own, so that each subscription
    /// notices a new bucket.
    fn generation_file(&self) -> String {
        if self.prefix.is_empty() {
            return self.name.clone();
        }
        format!(".{}", blake3::hash(format!("{}/{}", self.name, self.prefix).as_bytes()).to_hex())
    }

    /// Whether the creation time differs from the recorded one.
    fn is_recreated(&self) -> bool {
        let read = |state: PathBuf| fs::read_to_string(state.join("born").join(self.generation_file())).ok();
        // A record is empty while it is being written, and after a crash at that point.
        let recorded = self.state_dirs().filter_map(read).find(|record| !record.is_empty());
        recorded.zip(self.created_at()).is_some_and(|(recorded, created_at)| recorded != created_at)
    }

    fn record_generation(&self) -> Result<(), BucketError> {
        let Some(created_at) = self.created_at() else { return Ok(()) };
        let write = |folder: &Path| fs::write(folder.join(self.generation_file()), &created_at);
        let recorded = self.create_state_dir("born").and_then(|folder| write(&folder));
        let shared = self.shared_state().join("born");
        if self.state_path("born") != shared {
            // A record inside the bucket is lost with it. The root may be read-only.
            let _ = fs::create_dir_all(&shared).and_then(|()| write(&shared));
        }
        recorded.map_err(|error| self.error("record the bucket's creation time", &error))
    }

    /// Classifies a file system error. `action` completes "failed to".
    fn error(&self, action: &str, error: &io::Error) -> BucketError {
        let bucket = self.name.clone();
        let reason = format!("failed to {action}: {error}");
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

/// A write to a local file system needs no checksum.
fn verified<T>(what: T) -> Written<T> {
    Written { what, checked: true }
}

impl FolderBucket {
    /// The same bucket, whose listings and watches cover only keys that start with `prefix`. Keys stay whole.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.dir.prefix);
        self
    }

    /// The same bucket, in which a delete leaves an empty directory in place, because an application may write there again.
    #[must_use]
    pub fn keeping_directories(mut self) -> Self {
        self.dir.keeps_directories = true;
        self
    }

    /// The same bucket, in which [`Bucket::delete_version`] keeps a file that is in use, such as one that is open for writing.
    #[must_use]
    pub fn keeping_files_in_use(mut self, is_in_use: fn(&Path) -> bool) -> Self {
        self.dir.is_in_use = is_in_use;
        self
    }

    /// The same bucket, for one batch of deletes: the other hard links of a deleted file keep their version.
    #[must_use]
    pub fn keeping_link_versions(mut self) -> Self {
        self.dir.removed_links = Some(Arc::default());
        self
    }

    /// Makes these files and their paths durable, whoever has written them. Missing ones are skipped.
    ///
    /// # Errors
    /// When a file or a directory cannot be synced.
    pub async fn sync(&self, keys: Vec<ObjectKey>) -> Result<(), BucketError> {
        self.run_blocking(move |dir| dir.sync(&keys)).await
    }

    /// The path of a key's file.
    pub fn path_of(&self, key: &ObjectKey) -> PathBuf {
        self.dir.object(key)
    }

    /// Checks that objects can be written below the prefix, without writing anything.
    ///
    /// # Errors
    /// When the bucket is missing, read-only, or this process lacks permission.
    pub async fn check_writable(&self) -> Result<(), BucketError> {
        self.run_blocking(|dir| dir.check().and_then(|()| dir.check_writable())).await
    }

    /// Identifies the bucket's folder and the drives that are mounted below it; with `key`, only those on the way to it.
    pub async fn volumes(&self, key: Option<&ObjectKey>) -> Result<Volumes, BucketError> {
        let key = key.cloned();
        self.run_blocking(move |dir| {
            let volumes = dir.volumes(key.as_ref().map(ObjectKey::as_str));
            volumes.map_err(|error| dir.error("identify the bucket directory", &error))
        })
        .await
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BucketDir) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<T, BucketError> {
        let dir = self.dir.clone();
        let done = tokio::task::spawn_blocking(move || work(&dir)).await;
        done.unwrap_or_else(|e| Err(self.dir.unavailable(&format!("file system task was interrupted: {e}"))))
    }
}

#[async_trait]
impl Bucket for FolderBucket {
    fn name(&self) -> &str {
        &self.dir.name
    }

    fn limits(&self) -> Limits {
        // Files are always streamed.
        Limits { min_part: MIN_PART, max_parts: MAX_PARTS, max_put: MAX_PUT, max_copy: MAX_PUT, max_buffered: 0 }
    }

    /// Lists one page. `from` is the cursor that the previous page returned.
    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let from = from.map(str::to_owned);
        self.run_blocking(move |dir| dir.list(from.as_deref())).await
    }

    async fn check(&self) -> Result<(), BucketError> {
        self.run_blocking(|dir| {
            dir.check()?;
            std::fs::read_dir(dir.folder()).map(|_| ()).map_err(|error| dir.error("read the bucket directory", &error))
        })
        .await
    }

    /// Describes the symbolic link that hides this key, if any. The caller must then not treat the object as deleted.
    async fn obstructs(&self, key: &ObjectKey) -> Option<String> {
        let key = key.clone();
        self.run_blocking(move |dir| dir.blocking_symlink(&key)).await.ok().flatten()
    }

    /// Removes the sidecar files of an object that no longer exists.
    async fn forget(&self, key: &ObjectKey) {
        let key = key.clone();
        // An error is harmless: a leftover sidecar applies only to a file with the same content.
        let _ = self.run_blocking(move |dir| dir.forget(&key)).await;
    }

    /// A value that changes when the bucket is deleted and created again: the creation time of its folder.
    async fn generation(&self) -> Option<String> {
        self.run_blocking(|dir| Ok(dir.created_at())).await.ok().flatten()
    }

    /// Whether the bucket was deleted and created again since the last `record_generation`.
    async fn is_recreated(&self) -> bool {
        self.run_blocking(|dir| Ok(dir.is_recreated())).await.unwrap_or(false)
    }

    /// Stores the folder's creation time, once the caller has handled a re-created bucket.
    async fn record_generation(&self) {
        if let Err(error) = self.run_blocking(BucketDir::record_generation).await {
            tracing::debug!(bucket = self.dir.name, %error, "failed to record the bucket's creation time; it will be checked again");
        }
    }

    #[cfg(target_os = "linux")]
    async fn watch(&self) -> Result<Option<Changes>, String> {
        watch::start(self.dir.clone()).await.map(Some).map_err(|error| error.to_string())
    }

    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let key = key.clone();
        self.run_blocking(move |dir| dir.stat_or_recover(&key)?.map(|file| dir.describe(&key, &file)).transpose()).await
    }

    /// Reads a byte range of exactly this version, or fails with [`BucketError::Changed`].
    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        let key = key.clone();
        let version = version.clone();
        self.run_blocking(move |dir| dir.open(&key, &version, range)).await
    }

    /// Writes a temporary file, and moves it into place.
    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let file = self.dir.write_temporary(content).await?;
        let key = key.clone();
        let metadata = metadata.clone();
        let condition = condition.clone();
        self.run_blocking(move |dir| {
            dir.install(file.path(), &key, &metadata, &condition, write::Provenance::Written).map(verified)
        })
        .await
    }

    /// Copies the `source` key and version to `key` in the same bucket, with new metadata and not marked as adopted.
    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let from = source.0.clone();
        let version = source.1.clone();
        let key = key.clone();
        let metadata = metadata.clone();
        let condition = condition.clone();
        // Two steps, so that a copy that is dropped meanwhile is not installed.
        let file = self.run_blocking(move |dir| dir.copy_to_temporary(&from, &version)).await?;
        self.run_blocking(move |dir| {
            dir.install(file.path(), &key, &metadata, &condition, write::Provenance::Written).map(verified)
        })
        .await
    }

    /// Takes over an application's file that equals the replicated object, replacing it with a copy marked as adopted.
    async fn adopt(
        &self,
        key: &ObjectKey,
        version: &Etag,
        metadata: &ObjectMetadata,
    ) -> Result<Written<Etag>, BucketError> {
        let from = key.clone();
        let source = version.clone();
        let file = self.run_blocking(move |dir| dir.copy_to_temporary(&from, &source)).await?;
        let key = key.clone();
        let metadata = metadata.clone();
        let condition = Condition::Is(version.clone());
        self.run_blocking(move |dir| {
            dir.install(file.path(), &key, &metadata, &condition, write::Provenance::Adopted).map(verified)
        })
        .await
    }

    async fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let key = key.clone();
        self.run_blocking(move |dir| dir.is_adopted(&key)).await
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let key = key.clone();
        self.run_blocking(move |dir| dir.delete(&key, None)).await
    }

    /// Deletes the object only if it still has this version, and succeeds either way.
    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        let key = key.clone();
        let version = version.clone();
        self.run_blocking(move |dir| dir.delete(&key, Some(&version))).await
    }

    /// Creates a multipart upload.
    async fn begin(&self, key: &ObjectKey, metadata: &ObjectMetadata) -> Result<Upload, BucketError> {
        let key = key.clone();
        let metadata = metadata.clone();
        self.run_blocking(move |dir| dir.begin(&key, &metadata)).await
    }

    /// Preallocates `size` bytes for the whole upload, so that a full disk is detected early.
    async fn reserve(&self, upload: &Upload, size: u64) -> Result<(), BucketError> {
        let upload = upload.clone();
        self.run_blocking(move |dir| dir.reserve(&upload, size)).await
    }

    /// Writes a part of a multipart upload at this byte offset of the object.
    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        self.dir.put_part(upload, number, offset, content).await.map(verified)
    }

    /// Lists the stored parts of a multipart upload, so that it can be resumed.
    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let upload = upload.clone();
        self.run_blocking(move |dir| dir.parts(&upload)).await
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let upload = upload.clone();
        let parts = parts.to_vec();
        let condition = condition.clone();
        // Two steps, so that a completion that is dropped during the fsync is not installed.
        let (folder, metadata, key) = self
            .run_blocking(move |dir| {
                dir.assemble(&upload, &parts).map(|(folder, metadata)| (folder, metadata, upload.key))
            })
            .await?;
        self.run_blocking(move |dir| dir.complete(&folder, &key, &metadata, &condition).map(verified)).await
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        let upload = upload.clone();
        self.run_blocking(move |dir| dir.abort(&upload)).await
    }

    /// Lists the incomplete multipart uploads of this key.
    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        let key = key.clone();
        self.run_blocking(move |dir| dir.uploads(&key)).await
    }
}
