//! Uploads one object, and finds out whether a file needs no upload because the bucket has its content already.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use blake3::Hasher;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::Request;
use http::header::CONTENT_LENGTH;
use rhio_core::id::BlobHash;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::address;
use super::client::{Client, request};
use super::error::Error;
use super::files::{self, blocking};
use super::read::content_uri;
use super::retry::Retry;
use super::transport::Body;
use crate::import::Progress;

const CHUNK_LEN: usize = 256 * 1024;
/// After the last byte, the node gets the timeout plus one second for this many bytes to store the object.
const MIN_STORE_RATE: u64 = 4 * 1024 * 1024;
const HASH_HEADER: &str = "x-rhio-hash";

/// An object that the node has stored and published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stored {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The content's BLAKE3 hash, which the client has checked against its own.
    pub hash: BlobHash,
    /// The size in bytes.
    pub size: u64,
    /// Whether the bucket had this content already. Only [`Client::upload_folder`] skips files.
    #[serde(default)]
    pub skipped: bool,
}

/// The part of a catalog page that names the buckets.
#[derive(Deserialize)]
struct Listing {
    catalogs: Vec<Catalog>,
}

#[derive(Deserialize, PartialEq)]
pub(crate) struct Catalog {
    author: Option<String>,
    pub bucket: String,
}

impl Client {
    /// Streams `source` into a bucket that the node publishes; without a bucket, into its `import.bucket`. Progress has the
    /// size 0, since the size is unknown.
    ///
    /// # Errors
    /// When the source fails, the node refuses, or the node's hash differs. An incomplete upload stores nothing.
    pub async fn upload(
        &self,
        source: impl AsyncRead + Unpin,
        bucket: Option<&str>,
        key: &str,
        progress: impl Fn(Progress),
    ) -> Result<Stored, Error> {
        self.put(Source { reader: source, name: Path::new("input"), size: None }, bucket, key, &progress).await
    }

    /// Like [`Client::upload`] for a file. A broken connection is retried from the start.
    ///
    /// # Errors
    /// Also when the file's size changes during the upload.
    pub async fn upload_file(
        &self,
        path: impl AsRef<Path>,
        bucket: Option<&str>,
        key: &str,
        progress: impl Fn(Progress),
    ) -> Result<Stored, Error> {
        let name = path.as_ref();
        let mut retry = Retry::default();
        loop {
            let reader = tokio::fs::File::open(name).await.map_err(Error::file(name))?;
            let metadata = reader.metadata().await.map_err(Error::file(name))?;
            // Pipes and the files of /proc have content but no size.
            let size = Some(metadata.len()).filter(|size| metadata.is_file() && *size > 0);
            match self.put(Source { reader, name, size }, bucket, key, &progress).await {
                Err(error) if metadata.is_file() => sleep(retry.backoff(&error, self.timeout).ok_or(error)?).await,
                outcome => return outcome,
            }
        }
    }

    async fn put(
        &self,
        source: Source<'_, impl AsyncRead + Unpin>,
        bucket: Option<&str>,
        key: &str,
        progress: &impl Fn(Progress),
    ) -> Result<Stored, Error> {
        let mut head = Request::put(match bucket {
            Some(bucket) => format!("/api/v1/objects/{}", address::path(&[bucket], key)?),
            None => format!("/api/v1/objects?key={}", address::encode(key)),
        });
        if let Some(size) = source.size {
            head = head.header(CONTENT_LENGTH, size);
        }
        let (chunks, body) = channel();
        let mut sending = pin!(self.transport.send(request(head, body)?));
        let mut hasher = Hasher::new();
        let early = tokio::select! {
            biased;
            fed = source.feed(chunks, &mut hasher, self.timeout, progress) => fed.map(|()| None)?,
            response = &mut sending => Some(response),
        };
        let response = match early {
            Some(response) => response,
            None => {
                let within = self.timeout.saturating_add(Duration::from_secs(hasher.count() / MIN_STORE_RATE));
                timeout(within, sending).await.map_err(|_| Error::Timeout(within))?
            }
        };
        let stored: Stored = self.json(self.successful(response.map_err(Error::Connection)?).await?).await?;
        let expected = BlobHash::from_bytes(hasher.finalize().into());
        if stored.hash == expected { Ok(stored) } else { Err(Error::Mismatch { expected, actual: stored.hash }) }
    }

    /// The catalogs that the node has of this author.
    pub(crate) async fn catalogs_of(&self, node: &str) -> Result<Vec<Catalog>, Error> {
        let Listing { catalogs } =
            self.get_json(&format!("/api/v1/catalog?node={}&limit=1", address::encode(node))).await?;
        Ok(catalogs)
    }

    /// The bucket that the node publishes, if it publishes exactly one.
    pub(super) async fn only_bucket(&self) -> Option<String> {
        let mut catalogs = self.catalogs_of("self").await.ok()?;
        let last = catalogs.pop()?;
        catalogs.is_empty().then_some(last.bucket)
    }

    /// The object under this key, if it has the file's content. `None` on any doubt or error.
    pub(super) async fn unchanged(&self, path: &Path, bucket: &str, key: &str) -> Option<Stored> {
        let address = format!("self/{bucket}/{key}");
        let listed = self.head(&address).await.ok()?;
        let size = listed.size;
        let hash = listed.hash?;
        let compare = move |path: &Path| files::is_current(path, size, Some(hash)).map_err(Error::file(path));
        if !blocking(path, compare).await.ok()? {
            return None;
        }
        // The catalog may lag a delete or an overwrite, and a read could be served from another key or a replica.
        let head = Request::head(content_uri(&address).ok()?).header(HASH_HEADER, hash.to_string());
        let response = self.send(request(head, Body::empty()).ok()?).await.ok()?;
        let stored = Stored { bucket: bucket.to_owned(), key: key.to_owned(), hash, size, skipped: true };
        response.headers().contains_key(HASH_HEADER).then_some(stored)
    }
}

/// A body that ends with an empty chunk, and fails if its sender is dropped before.
fn channel() -> (mpsc::Sender<Bytes>, Body) {
    let (sender, receiver) = mpsc::channel::<Bytes>(1);
    let chunks = stream::try_unfold(receiver, |mut receiver| async move {
        let chunk = receiver.recv().await.ok_or_else(|| io::Error::other("the upload was cancelled"))?;
        Ok((!chunk.is_empty()).then_some((chunk, receiver)))
    });
    (sender, Body::from_stream(chunks))
}

struct Source<'a, R> {
    reader: R,
    name: &'a Path,
    size: Option<u64>,
}

impl<R: AsyncRead + Unpin> Source<'_, R> {
    /// Only the node has a timeout: a pipe may pause for any time.
    async fn feed(
        mut self,
        chunks: mpsc::Sender<Bytes>,
        hasher: &mut Hasher,
        within: Duration,
        progress: &impl Fn(Progress),
    ) -> Result<(), Error> {
        loop {
            let chunk = self.next(hasher.count()).await.map_err(Error::file(self.name))?;
            let is_last = chunk.is_empty();
            hasher.update(&chunk);
            let sent = timeout(within, chunks.send(chunk)).await.map_err(|_| Error::Timeout(within))?;
            // If the body was dropped, the response has the reason.
            if is_last || sent.is_err() {
                return Ok(());
            }
            progress(Progress { done: hasher.count(), size: self.size.unwrap_or(0) });
        }
    }

    async fn next(&mut self, offset: u64) -> io::Result<Bytes> {
        let mut chunk = BytesMut::with_capacity(CHUNK_LEN);
        let end = offset + self.reader.read_buf(&mut chunk).await? as u64;
        let has_changed = match self.size {
            None => false,
            Some(size) if chunk.is_empty() => end != size,
            // The node commits the object at the declared length, so growth must be detected before the last chunk is
            // sent.
            Some(size) => end > size || (end == size && self.reader.read(&mut [0]).await? > 0),
        };
        if has_changed { Err(io::Error::other("the size changed during the upload")) } else { Ok(chunk.freeze()) }
    }
}
