//! Reads an object once, and makes its hash and its outboard.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use rhio_blobs::bucket::{Bucket, BucketError, Content, Denied, Etag, Object};
use rhio_blobs::hashing::named::Named;
use rhio_blobs::hashing::{Hashed, Hasher};
use rhio_blobs::memory::InMemory;
use rhio_blobs::outboard::{Outboard, OutboardDraft};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::objects::publisher::scan::ScannedObject;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::ownership::{Owner, Ownership};
use crate::objects::bucket::verified::VerifiedVersion;
use crate::objects::publication::Location;
use crate::objects::store::transfers::{Direction, TransferMeter};
use crate::objects::store::{LARGE, ObjectStore};
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// Pieces of content that wait to be hashed; of a large object few, because they are large.
const AHEAD: (usize, usize) = (32, 2);
/// Bytes of a piece of a large object, and how many are read at once.
const PIECE: u64 = 4 << 20;
const PIECES: usize = 4;
/// Content up to this size is hashed where it is read.
const INLINE: u64 = 256 * 1024;

/// Why an object could not be read.
#[derive(Debug, Error)]
pub enum ImportError {
    /// The bucket.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The folder for outboards.
    #[error("failed to access the hash tree in 'blobs_dir': {0}")]
    Outboard(#[from] std::io::Error),
    /// The task ended.
    #[error("the hashing task ended unexpectedly")]
    Ended,
    /// It was to be read again, by whoever began that.
    #[error("{0}")]
    Again(Diagnostic),
}

impl From<&ImportError> for ErrorCode {
    fn from(error: &ImportError) -> Self {
        match error {
            ImportError::Bucket(error) => error.into(),
            ImportError::Outboard(_) => Self::BlobsDir,
            ImportError::Ended => Self::Internal,
            ImportError::Again(diagnostic) => diagnostic.cause(),
        }
    }
}

/// What became of reading an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Imported {
    /// It was read.
    Put(Put),
    /// Another version is there than the one that was to be read; nothing was read.
    Other(Object),
    /// This version was fetched from another node, and is not to be published.
    Foreign(Object),
    /// Nothing is there.
    Gone,
}

/// Reads the object under a key, which is expected to have so many bytes, and says what the catalog is to say. `wanted`:
/// only if it is this version. `owner`: only if it is this node's own; the response that has the content decides that, so
/// that an object which is replaced after a HEAD is not misjudged.
///
/// # Errors
/// When it can't be read, or changes meanwhile.
pub async fn import(
    blobs: &ObjectStore,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    size: u64,
    wanted: Option<&ScannedObject>,
    owner: Option<&Owner>,
) -> Result<Imported, ImportError> {
    // A large one is read in several pieces at once, so nothing is begun before it is known which it is.
    let opened = match size {
        LARGE.. => describe(bucket, key).await?.0.map(|object| (object, None)),
        _ => bucket.open(key).await?.map(|(object, content)| (object, Some(content))),
    };
    let Some((object, content)) = opened else { return Ok(Imported::Gone) };
    let ownership = match owner {
        Some(owner) => owner.classify(bucket.name(), key, &object).await,
        None => Ownership::Own,
    };
    if ownership == Ownership::Foreign {
        return Ok(Imported::Foreign(object));
    }
    let version = (object.size, object.modified, &object.etag.0);
    if wanted.is_some_and(|wanted| (wanted.size, wanted.modified, &wanted.etag) != version) {
        return Ok(Imported::Other(object));
    }
    let progress = blobs.transfers.begin(Direction::Import, bucket.name(), key, object.size, None);
    if object.size >= LARGE {
        info!(
            code = "object_hashing",
            bucket = bucket.name(),
            %key,
            size = object.size,
            "reading and hashing a large object"
        );
    }
    let Read { hashed, fits } = match read(blobs, bucket, (key, &object), content, &progress).await {
        // Content breaks off when its object changes, which is no fault of the object's.
        Err(ImportError::Bucket(error @ (BucketError::Body(_) | BucketError::Changed))) => {
            return Err(match (has_changed(bucket, key, &object.etag).await, error) {
                (true, _) => BucketError::Changed.into(),
                (false, BucketError::Changed) => {
                    BucketError::Body("GET does not return the ETag that HEAD reports".to_owned()).into()
                }
                (false, error) => error.into(),
            });
        }
        read => read?,
    };
    if hashed.size != object.size {
        return Err(BucketError::Changed.into());
    }
    let version = format!("{key} {}", object.etag.0);
    if !blobs.sums.believes((bucket.name(), &version), hashed.hash, fits, Instant::now()) {
        let words = "the object's content does not match the MD5 in its ETag";
        return Err(BucketError::Body(words.to_owned()).into());
    }
    if ownership.is_foreign(&hashed.hash) {
        if let Some(owner) = owner.filter(|_| matches!(ownership, Ownership::Unverified(_))) {
            VerifiedVersion::new(bucket.name(), key, &object.etag, &hashed.hash).record(&owner.state).await;
        }
        progress.done();
        return Ok(Imported::Foreign(object));
    }
    hashed.sink.keep(hashed.hash, hashed.size)?;
    progress.done();
    Ok(Imported::Put(put(key, &object, hashed.hash)))
}

/// What is there under a key, and whether that is with all that travels with it.
///
/// # Errors
/// When the bucket does not say.
pub(super) async fn describe(bucket: &dyn Bucket, key: &ObjectKey) -> Result<(Option<Object>, bool), BucketError> {
    match bucket.describe(key).await {
        // Who may not read tags has never said any.
        Err(BucketError::Forbidden { why: Denied::Permission | Denied::Unknown, .. }) => {
            Ok((bucket.head(key).await?, false))
        }
        described => Ok((described?, true)),
    }
}

/// Reads and hashes an object, whose content may have been opened already.
async fn read(
    blobs: &ObjectStore,
    bucket: &dyn Bucket,
    (key, object): (&ObjectKey, &Object),
    content: Option<Content>,
    progress: &TransferMeter,
) -> Result<Read, ImportError> {
    // What is not kept in memory is read again to be sent, and compared with the hash then.
    let Some(content) = content else {
        return hash(Reading::new(blobs, None), object.size, pieces(bucket, key, object), progress).await;
    };
    let Some(room) = blobs.fresh.room(content.len).await else {
        let body = content.body.map_err(|error| BucketError::Body(error.0));
        return hash(Reading::new(blobs, None), content.len, body, progress).await;
    };
    let named = (!object.is_encrypted).then_some(&object.etag);
    let (read, content) = hash_whole(Reading::new(blobs, named), content, progress).await?;
    blobs.fresh.keep(read.hashed.hash, content, room);
    Ok(read)
}

/// Content that is being read: its hash, and whether it fits the name of its version.
struct Reading {
    hasher: Hasher<OutboardDraft>,
    named: Option<Named>,
}

/// What reading has given.
struct Read {
    hashed: Hashed<OutboardDraft>,
    /// `None`: the version's name is no sum.
    fits: Option<bool>,
}

impl Reading {
    /// `version`: a name that may be the sum of the content.
    fn new(blobs: &ObjectStore, version: Option<&Etag>) -> Self {
        let named = version.and_then(|version| Named::new(&version.0));
        Self { hasher: Hasher::new(blobs.outboards.draft()), named }
    }

    fn update(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.named.iter_mut().for_each(|named| named.update(bytes));
        self.hasher.update(bytes)
    }

    fn finish(self) -> std::io::Result<Read> {
        Ok(Read { hashed: self.hasher.finish()?, fits: self.named.map(Named::holds) })
    }
}

/// Whether the bucket has another version under a key, or none. One that does not answer is not believed to.
async fn has_changed(bucket: &dyn Bucket, key: &ObjectKey, version: &Etag) -> bool {
    bucket.head(key).await.is_ok_and(|now| now.is_none_or(|now| now.etag != *version))
}

/// The content of a large object, of which several pieces are read at once, each to its end: of an answer that nobody reads
/// the system's buffers take a hundred KiB, so answers that wait for their turn would make one connection of four.
fn pieces<'a>(
    bucket: &'a dyn Bucket,
    key: &'a ObjectKey,
    object: &'a Object,
) -> impl Stream<Item = Result<Bytes, BucketError>> + Unpin + 'a {
    let starts = (0..object.size.div_ceil(PIECE)).map(|number| number * PIECE);
    let read = move |start: u64| async move {
        let range = start..(start + PIECE).min(object.size);
        bucket.read(key, &object.etag, range).await?.collect().await
    };
    Box::pin(futures_util::stream::iter(starts).map(read).buffered(PIECES))
}

/// Takes content into memory, and hashes it there.
async fn hash_whole(
    mut reading: Reading,
    content: Content,
    progress: &TransferMeter,
) -> Result<(Read, Arc<InMemory>), ImportError> {
    let Content { len, mut body } = content;
    let mut whole = InMemory::new(len);
    while let Some(bytes) = body.next().await {
        let bytes = bytes.map_err(|error| ImportError::Bucket(BucketError::Body(error.0)))?;
        if !whole.add(&bytes) {
            return Err(BucketError::Changed.into());
        }
        progress.add(bytes.len() as u64);
    }
    let whole = Arc::new(whole);
    let content = Arc::clone(&whole);
    let work = move || {
        content.range(0..len).try_for_each(|piece| reading.update(&piece))?;
        reading.finish()
    };
    let read = match len {
        ..=INLINE => work(),
        _ => tokio::task::spawn_blocking(work).await.map_err(|_| ImportError::Ended)?,
    };
    Ok((read?, whole))
}

/// What the catalog says about an object.
pub fn put(key: &ObjectKey, object: &Object, hash: BlobHash) -> Put {
    Put {
        key: key.clone(),
        hash,
        size: object.size,
        modified: object.modified,
        etag: object.etag.0.clone(),
        attributes: object.attributes.clone(),
    }
}

/// Hashes content as it comes.
async fn hash(
    mut reading: Reading,
    len: u64,
    mut body: impl Stream<Item = Result<Bytes, BucketError>> + Unpin,
    progress: &TransferMeter,
) -> Result<Read, ImportError> {
    if len <= INLINE {
        while let Some(bytes) = body.next().await {
            let bytes = bytes?;
            progress.add(bytes.len() as u64);
            reading.update(&bytes)?;
        }
        return Ok(reading.finish()?);
    }
    let (sender, mut receiver) = mpsc::channel::<Bytes>(if len < LARGE { AHEAD.0 } else { AHEAD.1 });
    let hashing = tokio::task::spawn_blocking(move || {
        while let Some(bytes) = receiver.blocking_recv() {
            reading.update(&bytes)?;
        }
        reading.finish()
    });
    while let Some(bytes) = body.next().await {
        let bytes = bytes?;
        progress.add(bytes.len() as u64);
        if sender.send(bytes).await.is_err() {
            break;
        }
    }
    drop(sender);
    Ok(hashing.await.map_err(|_| ImportError::Ended)??)
}

/// The outboard of an object that this node publishes. It is a cache: where it is missing the object is read again,
/// which goes on when whoever asked has left.
///
/// # Errors
/// When the object can't be read, or has other content by now.
pub async fn outboard(blobs: &Arc<ObjectStore>, location: &Location, hash: BlobHash) -> Result<Outboard, ImportError> {
    loop {
        if let Some(outboard) = blobs.outboards.get(hash, location.size)? {
            return Ok(outboard);
        }
        let mut done = rebuild(blobs, location, hash);
        // The task ends; what it sends is why it has failed.
        while done.changed().await.is_ok() {}
        if let Some(diagnostic) = done.borrow().clone() {
            return Err(ImportError::Again(diagnostic));
        }
        if blobs.outboards.get(hash, location.size)?.is_none() {
            return Err(BucketError::Changed.into());
        }
    }
}

fn rebuild(blobs: &Arc<ObjectStore>, location: &Location, hash: BlobHash) -> watch::Receiver<Option<Diagnostic>> {
    let mut rebuilding = blobs.lock_rebuilding();
    if let Some(done) = rebuilding.get(&hash) {
        return done.clone();
    }
    let (running, done) = watch::channel(None);
    rebuilding.insert(hash, done.clone());
    let (blobs, location) = (Arc::clone(blobs), location.clone());
    // A large object takes minutes, which must not delay a shutdown.
    blobs.tasks.clone().spawn(blobs.stop.clone().run_until_cancelled_owned(async move {
        debug!(key = %location.key, "hash tree is missing; hashing the object again");
        if let Ok(_permit) = blobs.may_import(location.size).await {
            match import(&blobs, &*location.bucket, &location.key, location.size, None, None).await {
                Ok(Imported::Put(put)) if put.hash == hash => {}
                Ok(_) | Err(ImportError::Bucket(BucketError::Changed)) => {
                    debug!(key = %location.key, "object content has changed");
                }
                Err(error) => {
                    // Whoever waits for it tells.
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
        blobs.lock_rebuilding().remove(&hash);
        drop(running);
    }));
    done
}
