//! Downloading one object to a file.

use std::ops::RangeBounds;
use std::path::{Path, PathBuf};

use blake3::Hasher;
use rhio_core::id::BlobHash;
use serde::Serialize;
use tokio::fs::{self, File};
use tokio::io::{AsyncWriteExt, BufWriter};

use super::client::Client;
use super::error::Error;
use super::files::{self, blocking};
use super::read::{Reader, Stat};
use super::refresh::Refresh;
use crate::import::Progress;

const BUFFER_LEN: usize = 256 * 1024;

/// A file that a download wrote, or found to be up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Downloaded {
    /// The file.
    #[serde(serialize_with = "lossy")]
    pub path: PathBuf,
    /// The file's size in bytes.
    pub size: u64,
    /// The hash of the whole object.
    pub hash: Option<BlobHash>,
    /// The bytes that were received: fewer than `size` after a resume.
    pub transferred: u64,
    /// Whether the file had the right content already.
    pub skipped: bool,
}

fn lossy<S: serde::Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&path.display())
}

impl Client {
    /// Downloads an object to `path`, unless that file has its hash already.
    ///
    /// The bytes go to `.NAME.rhio-partial` beside it, which replaces the file once its hash is right. A later call resumes
    /// from that file, and starts over if it turns out to be stale or damaged. If the author has replaced the object, it
    /// waits up to 10 seconds for the node to list the new version, and downloads that.
    ///
    /// # Errors
    /// As [`Reader::next`], and when `path` cannot be written or is not a regular file.
    pub async fn download(
        &self,
        object: &Stat,
        path: impl AsRef<Path>,
        progress: impl Fn(Progress),
    ) -> Result<Downloaded, Error> {
        let path = path.as_ref();
        let mut refresh = Refresh::new(object);
        loop {
            match self.download_version(&refresh.object, path, &progress).await {
                Ok(file) => return Ok(file),
                Err(error) => refresh.retry(self, error).await?,
            }
        }
    }

    /// Like [`Client::download`], to the relative path `key` inside `folder`. Use it for a name that the author chose.
    ///
    /// # Errors
    /// Also [`Error::UnsafeKey`], when the key is absolute, has a `.`, `..` or empty segment or a backslash, or leads through
    /// a symbolic link.
    pub async fn download_into(
        &self,
        object: &Stat,
        folder: impl AsRef<Path>,
        key: &str,
        progress: impl Fn(Progress),
    ) -> Result<Downloaded, Error> {
        self.download(object, place(folder.as_ref(), key).await?, progress).await
    }

    /// Replaces `path` with a range of an object. It does not resume an earlier call.
    ///
    /// # Errors
    /// As [`Client::read`] and [`Client::download`].
    pub async fn download_range(
        &self,
        object: &Stat,
        range: impl RangeBounds<u64>,
        path: impl AsRef<Path>,
        progress: impl Fn(Progress),
    ) -> Result<Downloaded, Error> {
        let path = path.as_ref();
        let mut reader = self.read(object, range)?;
        let size = reader.remaining();
        blocking(path, |path| files::is_current(path, 0, None).map_err(Error::file(path))).await?;
        let (mut partial, _) = Partial::open(path, 0).await?;
        if let Err(error) = partial.append(&mut reader, size, &progress).await {
            partial.remove().await;
            return Err(error);
        }
        partial.rename(path).await?;
        Ok(Downloaded { path: path.to_owned(), size, hash: object.hash, transferred: size, skipped: false })
    }

    async fn download_version(
        &self,
        object: &Stat,
        path: &Path,
        progress: &impl Fn(Progress),
    ) -> Result<Downloaded, Error> {
        let size = object.size;
        let hash = object.hash;
        let mut done = Downloaded { path: path.to_owned(), size, hash, transferred: 0, skipped: false };
        if blocking(path, move |path| files::is_current(path, size, hash).map_err(Error::file(path))).await? {
            progress(Progress { done: size, size });
            return Ok(Downloaded { skipped: true, ..done });
        }
        // Only a hash can show that the partial file belongs to this version.
        let (mut partial, mut hasher) = Partial::open(path, if hash.is_some() { size } else { 0 }).await?;
        loop {
            let start = hasher.count();
            let mut reader = self.reader(object, start..size, Some(std::mem::take(&mut hasher)))?;
            let outcome = partial.append(&mut reader, size, progress).await;
            done.transferred += size - start - reader.remaining();
            match outcome {
                Ok(()) => {
                    partial.rename(path).await?;
                    return Ok(Downloaded { hash: reader.actual_hash(), ..done });
                }
                Err(Error::Mismatch { .. }) if start > 0 => partial.clear().await?,
                Err(error) => {
                    if reader.remaining() == size || matches!(error, Error::Mismatch { .. } | Error::Changed) {
                        partial.remove().await;
                    }
                    return Err(error);
                }
            }
        }
    }
}

/// See [`files::place`].
pub async fn place(folder: &Path, key: &str) -> Result<PathBuf, Error> {
    let key = key.to_owned();
    blocking(folder, move |folder| files::place(folder, &key)).await
}

/// A locked partial file.
struct Partial {
    path: PathBuf,
    file: File,
}

impl Partial {
    async fn open(target: &Path, max_len: u64) -> Result<(Self, Hasher), Error> {
        let path = files::partial_path(target);
        let open = move |path: &Path| files::open_partial(path, max_len).map_err(Error::file(path));
        let (file, hasher) = blocking(&path, open).await?;
        Ok((Self { path, file: File::from_std(file) }, hasher))
    }

    /// What arrived before an error stays in the file.
    async fn append(&mut self, reader: &mut Reader, size: u64, progress: &impl Fn(Progress)) -> Result<(), Error> {
        let failed = Error::file(&self.path);
        let mut file = BufWriter::with_capacity(BUFFER_LEN, &mut self.file);
        let outcome = loop {
            progress(Progress { done: size - reader.remaining(), size });
            match reader.next().await {
                Ok(Some(chunk)) => file.write_all(&chunk).await.map_err(&failed)?,
                end => break end.map(drop),
            }
        };
        file.flush().await.map_err(failed)?;
        outcome
    }

    async fn clear(&self) -> Result<(), Error> {
        self.file.set_len(0).await.map_err(Error::file(&self.path))
    }

    async fn rename(self, target: &Path) -> Result<(), Error> {
        let failed = Error::file(target);
        // Replacing a private file must not expose it.
        if let Ok(replaced) = fs::metadata(target).await {
            let _ = self.file.set_permissions(replaced.permissions()).await;
        }
        self.file.sync_data().await.map_err(&failed)?;
        fs::rename(&self.path, target).await.map_err(failed)
    }

    async fn remove(self) {
        // A file that stays is checked by the next download.
        let _ = fs::remove_file(&self.path).await;
    }
}
