//! Reads an object once to compute its BLAKE3 hash and its outboard, the hash tree with which peers verify ranges of
//! it. This runs for each new object of a published bucket, and when a request finds the outboard missing from the
//! cache.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use rhio_blobs::bucket::{Bucket, BucketError, Content, Object};
use rhio_blobs::hashing::{Hashed, Hasher};
use rhio_blobs::memory::InMemory;
use rhio_blobs::outboard::{Outboard, OutboardDraft};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::scan::ScannedObject;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tracing::{debug, info, warn};

use super::ownership::{Ownership, classify, was_adopted};
use super::read_check::{Checksum, Comparison, ReadCheck};
use crate::bucket::is_denied_by_policy;
use crate::bucket::verified::VerifiedVersion;
use crate::context::Context;
use crate::publication::Location;
use crate::store::transfers::{Direction, TransferMeter};
use crate::store::{LARGE, ObjectStore};

/// How many chunks may wait for the hashing thread. Those of a large object are large, so it queues fewer.
const SMALL_QUEUE_LEN: usize = 32;
const LARGE_QUEUE_LEN: usize = 2;
/// The size of a large object's range requests, and how many are in flight.
const RANGE_SIZE: u64 = 4 << 20;
const CONCURRENT_RANGES: usize = 4;
/// Content up to this size is hashed without a blocking thread.
const MAX_INLINE_SIZE: u64 = 256 * 1024;

#[derive(Debug, Error)]
pub enum HashError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("failed to access the hash tree in 'blobs_dir': {0}")]
    Outboard(#[from] std::io::Error),
    #[error("the hashing task ended unexpectedly")]
    Ended,
    #[error(
        "another node has adopted it as a copy, so it is neither published nor deleted; publish and subscribe to \
         this key with one node, then write the object again"
    )]
    Adopted,
    /// The task that rebuilds the outboard has failed.
    #[error("{0}")]
    Rebuild(Diagnostic),
}

impl From<&HashError> for ErrorCode {
    fn from(error: &HashError) -> Self {
        match error {
            HashError::Bucket(error) => error.into(),
            HashError::Outboard(_) => Self::BlobsDir,
            HashError::Ended => Self::Internal,
            HashError::Adopted => Self::ObjectUnreadable,
            HashError::Rebuild(diagnostic) => diagnostic.error_code(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashOutcome {
    Put(Put),
    /// The key has another version than the expected one. Its content was not read.
    Other(Object),
    /// This version was fetched from another node, and is not to be published.
    Foreign(Object),
    Gone,
}

/// Hashes the object under a key, and returns its catalog entry. `size` is from the listing. With `expected`, only that
/// version is read. With `owner`, objects that this node has replicated from others are skipped; the GET's response
/// decides that, so that an object which is replaced after a HEAD is not misjudged. The read is then also compared
/// with the server's checksum. Without `owner`, the caller compares the hash with the signed one.
pub async fn hash_object(
    store: &ObjectStore,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    size: u64,
    expected: Option<&ScannedObject>,
    owner: Option<&Context>,
) -> Result<HashOutcome, HashError> {
    // A large object is read in concurrent ranges, so its version has to be known first.
    let opened = match size {
        LARGE.. => describe(bucket, key).await?.0.map(|object| (object, None)),
        _ => bucket.open(key).await?.map(|(object, content)| (object, Some(content))),
    };
    let Some((object, content)) = opened else { return Ok(HashOutcome::Gone) };
    let ownership = match owner {
        Some(owner) => classify(owner, bucket.name(), key, &object).await,
        None => Ownership::Own,
    };
    match ownership {
        Ownership::Foreign => return Ok(HashOutcome::Foreign(object)),
        Ownership::Adopted => return Err(HashError::Adopted),
        Ownership::Own | Ownership::ForeignIf(_) | Ownership::Unverified(_) => {}
    }
    let version = (object.size, object.modified, &object.etag.0);
    if expected.is_some_and(|expected| (expected.size, expected.modified, &expected.etag) != version) {
        return Ok(HashOutcome::Other(object));
    }
    let progress = store.transfers.begin(Direction::Import, bucket.name(), key, object.size, None);
    if object.size >= LARGE {
        info!(
            code = "object_hashing",
            bucket = bucket.name(),
            %key,
            size = object.size,
            "reading and hashing a large object"
        );
    }
    let checksum = if owner.is_some() { Checksum::of(bucket, key, &object).await? } else { None };
    let hasher = ContentHasher { hasher: Hasher::new(store.outboards.draft()), checksum };
    let Digests { hashed, comparison } = match read(store, bucket, key, &object, content, hasher, &progress).await {
        // A read also fails if the object is replaced meanwhile, which is not a read error.
        Err(HashError::Bucket(error @ (BucketError::Body(_) | BucketError::Changed))) => {
            let has_changed = bucket.head(key).await.is_ok_and(|now| now.is_none_or(|now| now.etag != object.etag));
            return Err(HashError::Bucket(match error {
                _ if has_changed => BucketError::Changed,
                BucketError::Changed => BucketError::Body("GET does not return the ETag that HEAD reports".to_owned()),
                error => error,
            }));
        }
        read => read?,
    };
    if hashed.size != object.size {
        return Err(BucketError::Changed.into());
    }
    if let Some(comparison) = comparison {
        let check = ReadCheck { history: &store.checksums, bucket, key, object: &object, hash: hashed.hash };
        Box::pin(check.run(comparison)).await?;
    }
    // An application's overwrite may keep a replica's metadata, so the content hash decides. If the metadata has no
    // ETag (`Unverified`), the result is recorded, so that this version need not be hashed again.
    if ownership.is_foreign(&hashed.hash) {
        if let Some(owner) = owner.filter(|_| matches!(ownership, Ownership::Unverified(_))) {
            VerifiedVersion::new(bucket.name(), key, &object.etag, &hashed.hash).record(&owner.state).await;
        }
        progress.done();
        if let Some(owner) = owner
            && was_adopted(owner, bucket.name(), key, &object).await
        {
            return Err(HashError::Adopted);
        }
        return Ok(HashOutcome::Foreign(object));
    }
    hashed.sink.keep(hashed.hash, hashed.size)?;
    progress.done();
    Ok(HashOutcome::Put(put(key, &object, hashed.hash)))
}

/// An object's metadata, and whether that includes its tags.
pub async fn describe(bucket: &dyn Bucket, key: &ObjectKey) -> Result<(Option<Object>, bool), BucketError> {
    match bucket.describe(key).await {
        // Without the permission to read tags, none were ever published.
        Err(error) if is_denied_by_policy(&error) => Ok((bucket.head(key).await?, false)),
        described => Ok((described?, true)),
    }
}

/// Reads and hashes an object, whose content may have been opened already.
async fn read(
    store: &ObjectStore,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &Object,
    content: Option<Content>,
    hasher: ContentHasher,
    progress: &TransferMeter,
) -> Result<Digests, HashError> {
    let Some(content) = content else {
        return hash_stream(hasher, object.size, read_ranges(bucket, key, object), progress).await;
    };
    let Some(reservation) = store.content_cache.reserve(content.len).await else {
        let body = content.body.map_err(|error| BucketError::Body(error.0));
        return hash_stream(hasher, content.len, body, progress).await;
    };
    let (read, content) = hash_whole(hasher, content, progress).await?;
    store.content_cache.insert(read.hashed.hash, content, reservation);
    Ok(read)
}

/// Computes the hash and the outboard, and the server's checksum if it has one.
struct ContentHasher {
    hasher: Hasher<OutboardDraft>,
    checksum: Option<Checksum>,
}

struct Digests {
    hashed: Hashed<OutboardDraft>,
    comparison: Option<Comparison>,
}

impl ContentHasher {
    fn update(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.checksum.iter_mut().for_each(|checksum| checksum.update(bytes));
        self.hasher.update(bytes)
    }

    fn finish(self) -> std::io::Result<Digests> {
        Ok(Digests { hashed: self.hasher.finish()?, comparison: self.checksum.map(Checksum::compare) })
    }
}

/// Reads a large object with concurrent range requests. Each response is read to its end: socket buffers take only
/// about 100 KiB of an unread one, so reading them in turn would use one connection at a time.
fn read_ranges<'a>(
    bucket: &'a dyn Bucket,
    key: &'a ObjectKey,
    object: &'a Object,
) -> impl Stream<Item = Result<Bytes, BucketError>> + Unpin + 'a {
    let starts = (0..object.size.div_ceil(RANGE_SIZE)).map(|number| number * RANGE_SIZE);
    let read = move |start: u64| async move {
        let range = start..(start + RANGE_SIZE).min(object.size);
        bucket.read(key, &object.etag, range).await?.collect().await
    };
    Box::pin(futures_util::stream::iter(starts).map(read).buffered(CONCURRENT_RANGES))
}

async fn hash_whole(
    mut hasher: ContentHasher,
    content: Content,
    progress: &TransferMeter,
) -> Result<(Digests, Arc<InMemory>), HashError> {
    let Content { len, mut body } = content;
    let mut whole = InMemory::new(len);
    while let Some(bytes) = body.next().await {
        let bytes = bytes.map_err(|error| HashError::Bucket(BucketError::Body(error.0)))?;
        if !whole.add(&bytes) {
            return Err(BucketError::Changed.into());
        }
        progress.add(bytes.len() as u64);
    }
    let whole = Arc::new(whole);
    let content = Arc::clone(&whole);
    let work = move || {
        content.range(0..len).try_for_each(|piece| hasher.update(&piece))?;
        hasher.finish()
    };
    let read = match len {
        ..=MAX_INLINE_SIZE => work(),
        _ => tokio::task::spawn_blocking(work).await.map_err(|_| HashError::Ended)?,
    };
    Ok((read?, whole))
}

pub fn put(key: &ObjectKey, object: &Object, hash: BlobHash) -> Put {
    let Object { size, modified, .. } = *object;
    Put { key: key.clone(), hash, size, modified, etag: object.etag.0.clone(), attributes: object.attributes.clone() }
}

async fn hash_stream(
    mut hasher: ContentHasher,
    len: u64,
    mut body: impl Stream<Item = Result<Bytes, BucketError>> + Unpin,
    progress: &TransferMeter,
) -> Result<Digests, HashError> {
    if len <= MAX_INLINE_SIZE {
        while let Some(bytes) = body.next().await {
            let bytes = bytes?;
            progress.add(bytes.len() as u64);
            hasher.update(&bytes)?;
        }
        return Ok(hasher.finish()?);
    }
    let (sender, mut receiver) = mpsc::channel::<Bytes>(if len < LARGE { SMALL_QUEUE_LEN } else { LARGE_QUEUE_LEN });
    let hashing = tokio::task::spawn_blocking(move || {
        while let Some(bytes) = receiver.blocking_recv() {
            hasher.update(&bytes)?;
        }
        hasher.finish()
    });
    while let Some(bytes) = body.next().await {
        let bytes = bytes?;
        progress.add(bytes.len() as u64);
        if sender.send(bytes).await.is_err() {
            break;
        }
    }
    drop(sender);
    Ok(hashing.await.map_err(|_| HashError::Ended)??)
}

/// The outboard of a local object. If it is not cached, a task rebuilds it, and continues if the caller is cancelled.
/// Fails if the object cannot be read or has changed.
pub async fn outboard(store: &Arc<ObjectStore>, location: &Location, hash: BlobHash) -> Result<Outboard, HashError> {
    loop {
        if let Some(outboard) = store.outboards.get(hash, location.size)? {
            return Ok(outboard);
        }
        let mut done = rebuild(store, location, hash);
        // The channel closes when the task ends, and carries its error.
        while done.changed().await.is_ok() {}
        if let Some(diagnostic) = done.borrow().clone() {
            return Err(HashError::Rebuild(diagnostic));
        }
        if store.outboards.get(hash, location.size)?.is_none() {
            return Err(BucketError::Changed.into());
        }
    }
}

fn rebuild(store: &Arc<ObjectStore>, location: &Location, hash: BlobHash) -> watch::Receiver<Option<Diagnostic>> {
    let mut rebuilding = store.rebuilding.lock();
    if let Some(done) = rebuilding.get(&hash) {
        return done.clone();
    }
    let (running, done) = watch::channel(None);
    rebuilding.insert(hash, done.clone());
    let store = Arc::clone(store);
    let location = location.clone();
    // A large object takes minutes, which must not delay a shutdown.
    store.tasks.clone().spawn(store.stop.clone().run_until_cancelled_owned(async move {
        debug!(key = %location.key, "hash tree is missing; hashing the object again");
        if let Ok(_permit) = store.hashing_permit(location.size).await {
            match hash_object(&store, &*location.bucket, &location.key, location.size, None, None).await {
                Ok(HashOutcome::Put(put)) if put.hash == hash => {}
                Ok(_) | Err(HashError::Bucket(BucketError::Changed)) => {
                    debug!(key = %location.key, "object content has changed");
                }
                Err(error) => {
                    // The only receiver is the one in `rebuilding`, so no request waits that would report the error.
                    if running.receiver_count() == 1 {
                        warn!(
                            code = "object_rehash_failed",
                            bucket = location.bucket.name(),
                            key = %location.key,
                            %error,
                            "failed to read an object to rebuild its hash tree; retrying when a peer next requests \
                             it"
                        );
                    }
                    running.send_replace(Some(Diagnostic::from(&error)));
                }
            }
        }
        store.rebuilding.lock().remove(&hash);
        drop(running);
    }));
    done
}
