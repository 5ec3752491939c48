//! Buckets: S3-compatible servers and plain folders behind one trait.

#[deprecated(note = "a test helper that rhio no longer uses; implement `Bucket` for a wrapper of your own")]
pub mod faulty;
pub mod folder;
pub mod s3;

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use rhio_core::object::{Attributes, ObjectKey};
use thiserror::Error;

/// Why a bucket did not do what it was asked.
#[derive(Debug, Error)]
pub enum BucketError {
    /// There is no such bucket (yet).
    #[error("bucket '{0}' does not exist")]
    Missing(String),
    /// Credentials are wrong, or may not do this.
    #[error("access to bucket '{bucket}' denied{}: {reason}", .why.words())]
    Forbidden {
        /// The bucket.
        bucket: String,
        /// What it is about.
        why: Denied,
        /// The server's words.
        reason: String,
    },
    /// The object is not there any more, or is another version than the one named. For a write: a concurrent request
    /// interfered, and the write has to start over, with a new multipart upload if it had one.
    #[error("the object was modified or deleted during the operation")]
    Changed,
    /// A condition of the request does not hold: somebody else's object is there, or ours is not the one we thought.
    #[error("precondition failed: a different object exists under this key")]
    Conflict,
    /// The upload is not there any more.
    #[error("the multipart upload no longer exists")]
    NoUpload,
    /// The object is there, and its content is put away: it must be restored before anybody can read it.
    #[error("the object is archived and must be restored before it can be read: {0}")]
    Archived(String),
    /// This key can't be stored here, ever.
    #[error("the bucket cannot store this object: {0}")]
    Unsuitable(String),
    /// An object under this key must stay as it is for now.
    #[error("the existing object is locked against changes: {0}")]
    Retained(String),
    /// It can't be written, or copied, with one request; in parts it may be.
    #[error("cannot write the object in a single request, a multipart upload is needed: {0}")]
    NotAtOnce(String),
    /// There is no room for it.
    #[error("bucket '{bucket}' is full: {reason}")]
    Full {
        /// The bucket.
        bucket: String,
        /// The server's words.
        reason: String,
    },
    /// The bucket does not have what it has confirmed.
    #[error("the bucket did not store the data it acknowledged: {0}")]
    NotKept(String),
    /// The data that was to be written ended or failed; nothing of it is stored.
    #[error("failed to read the data to upload: {0}")]
    Body(String),
    /// The server can't be reached, or failed; worth trying again.
    #[error("bucket '{bucket}': {reason}")]
    Unavailable {
        /// The bucket.
        bucket: String,
        /// What failed.
        reason: String,
    },
}

/// Why a bucket refuses access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The credentials are not known, not right, or not valid any more.
    Credentials,
    /// They are right, and may not do this; or no credentials were given and some are needed.
    Permission,
    /// The clocks of the server and of this machine are too far apart.
    Clock,
    /// The server signs for another region or another kind of service.
    Region,
    /// There are no credentials, although a place for them is set up.
    Unsigned,
    /// The server does not say.
    Unknown,
}

impl Denied {
    /// The same in words, to be put behind "refuses access".
    pub fn words(self) -> &'static str {
        match self {
            Self::Credentials => " (invalid S3 credentials)",
            Self::Permission => " (missing permission)",
            Self::Clock => " (clock skew between this host and the server)",
            Self::Region => " (possibly the wrong region)",
            Self::Unsigned => " (no S3 credentials found)",
            Self::Unknown => "",
        }
    }
}

impl BucketError {
    /// Whether it may be about the whole bucket, and not about the one object that was asked for.
    pub fn is_general(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Forbidden { .. } | Self::Full { .. } | Self::Unavailable { .. })
    }
}

/// A version of an object's content: S3's ETag without quotes; for folders made of size, times and inode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Etag(pub String);

/// An object as a listing tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its key.
    pub key: ObjectKey,
    /// Bytes of content.
    pub size: u64,
    /// Its version.
    pub etag: Etag,
    /// When it was last written, in milliseconds since the Unix epoch.
    pub modified: u64,
}

/// Something in a bucket that can't be taken for an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// Its name, as far as that is text; at most 200 characters.
    pub name: String,
    /// What is wrong with it.
    pub why: Unfit,
}

impl Skipped {
    /// Takes as much of the name as is told.
    pub fn new(name: &str, why: Unfit) -> Self {
        Self { name: name.chars().take(200).collect(), why }
    }
}

/// Why something in a bucket is no object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Its name is none that can be asked for: not UTF-8, too long, or with `.` or `..` as a part.
    Name,
    /// The server names no version of it, so that it can't be told whether it has changed.
    Version,
    /// It is something else than a file, and what it is.
    Kind(&'static str),
    /// It can't be looked at, nor can what is below it.
    Unreadable(String),
}

/// Something that happens in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// An object may have been written.
    Object(ObjectKey),
    /// Anything may have happened: a listing tells.
    Any,
}

/// What happens in a bucket, as it happens.
pub type Changes = Pin<Box<dyn Stream<Item = Change> + Send>>;

/// One page of a listing.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Objects, in whatever order the server has.
    pub objects: Vec<Listed>,
    /// What is there besides, for the status.
    pub skipped: Vec<Skipped>,
    /// Names at and below which there may be objects that can't be seen: links, and folders that can't be listed.
    pub hidden: Vec<String>,
    /// Asks for the next page; `None` at the end.
    pub next: Option<String>,
}

/// Everything about one object but its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Bytes of content.
    pub size: u64,
    /// Its version.
    pub etag: Etag,
    /// The bucket encrypts it with a key that others look after: its version looks like a sum of its content, and is none.
    pub is_encrypted: bool,
    /// When it was last written, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// What travels with it.
    pub attributes: Attributes,
    /// What rhio noted when it wrote it; `None` for an object of somebody else's.
    pub origin: Option<Origin>,
    /// That note is about another key: an app has copied the object, or the bucket takes two keys for one.
    pub is_elsewhere: bool,
    /// Whether the bucket calls the content by the sum that rhio wrote it with; `None` where none was known, as for objects of
    /// parts. An app that writes over an object may keep what was noted with it: then only the content tells whose it is.
    pub is_as_written: Option<bool>,
}

impl Object {
    /// What rhio noted when it wrote it under this very key. Only such an object may be replaced or deleted.
    pub fn own_origin(&self) -> Option<&Origin> {
        self.origin.as_ref().filter(|_| !self.is_elsewhere)
    }
}

/// What rhio notes with every object that it writes at a destination. On S3 these are metadata (names in
/// [`rhio_core::object`]); for folders a file beside the buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// BLAKE3 hash of the content, 64 hex digits.
    pub hash: String,
    /// The author's public key, 64 hex digits.
    pub author: String,
    /// [`Attributes::digest`] of those that the object was to have. What it has may differ: servers refuse some, and
    /// write others in their own way.
    pub attributes: [u8; 8],
}

/// What is written with an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels {
    /// What travels with it.
    pub attributes: Attributes,
    /// What rhio notes; `None` for a local import.
    pub origin: Option<Origin>,
    /// When the object was written where it comes from, in milliseconds since the Unix epoch. It gets this time if the
    /// attributes tell none.
    pub modified: Option<u64>,
    /// What a server that calls an object by the MD5 of its content will call this one, where that is known.
    pub name: Option<Etag>,
    /// What it may call this one, where that is not known yet: if it does, it has kept what it was sent.
    pub likely_name: Option<Etag>,
}

impl Labels {
    /// Those of an object that comes from elsewhere: hash and author as 64 hex digits.
    pub fn of_author(attributes: Attributes, hash: String, author: String) -> Self {
        let origin = Some(Origin { hash, author, attributes: attributes.digest() });
        Self { attributes, origin, ..Self::default() }
    }
}

/// What must hold for a write to happen. Servers that do not know such conditions ignore them, so a check with
/// [`Bucket::head`] comes before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Whatever is there is replaced.
    None,
    /// No object has the key.
    Absent,
    /// The object there has this version.
    Is(Etag),
}

/// An upload in parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// The object that it becomes.
    pub key: ObjectKey,
    /// The bucket's name for it.
    pub id: String,
}

/// A part that is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// 1 to 10000.
    pub number: u32,
    /// Its bytes.
    pub size: u64,
    /// What the server calls it.
    pub etag: Etag,
}

/// What was written, as the bucket confirms it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written<T> {
    /// What the bucket says of it.
    pub what: T,
    /// Whether that agrees with a checksum of what was sent. Otherwise only reading it can tell whether it is the same.
    pub checked: bool,
}

/// An upload as a listing tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedUpload {
    /// The upload.
    pub upload: Upload,
    /// When it was begun, in milliseconds since the Unix epoch.
    pub begun: u64,
}

/// Content on its way. An error ends it, and whoever writes it stores nothing.
pub type Body = Pin<Box<dyn Stream<Item = Result<Bytes, BodyError>> + Send>>;

/// Content could not be read or was not what it should be.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[error("{0}")]
pub struct BodyError(pub String);

/// Content with its length.
pub struct Content {
    /// Bytes that will come; fewer or more is an error.
    pub len: u64,
    /// They.
    pub body: Body,
}

impl Content {
    /// Content that is in memory.
    pub fn from_bytes(bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        Self { len, body: Box::pin(futures_util::stream::once(std::future::ready(Ok(bytes)))) }
    }

    /// Takes content into memory, whole.
    ///
    /// # Errors
    /// When it fails, ends early, or is more than was announced.
    pub async fn collect(self) -> Result<Bytes, BucketError> {
        let Self { len, mut body } = self;
        // No more is claimed at once than a part has.
        let mut whole = BytesMut::with_capacity(usize::try_from(len.min(16 << 20)).unwrap_or_default());
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| BucketError::Body(error.0))?;
            if (whole.len() + chunk.len()) as u64 > len {
                return Err(BucketError::Body(format!("body is longer than the declared {len} bytes")));
            }
            whole.extend_from_slice(&chunk);
        }
        match len - whole.len() as u64 {
            0 => Ok(whole.freeze()),
            missing => Err(BucketError::Body(format!("body is truncated: {missing} of {len} bytes are missing"))),
        }
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("len", &self.len).finish_non_exhaustive()
    }
}

/// What a bucket can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Smallest part but the last.
    pub min_part: u64,
    /// Most parts of one upload.
    pub max_parts: u32,
    /// Largest object that one request writes.
    pub max_put: u64,
    /// Largest object that one request copies.
    pub max_copy: u64,
    /// Content of at most so many bytes is held in memory while it is written; of longer content only what moves.
    pub held: u64,
}

/// How a bucket's server has behaved so far. `None` means that no request has shown it yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerBehavior {
    /// It stores some keys under another name, such as `a//b` as `a/b`.
    pub normalizes_keys: Option<bool>,
    /// It accepts both `d` and `d/e`, but lists only one.
    pub hides_nested_keys: Option<bool>,
    /// An object's metadata survives an overwrite.
    pub keeps_stale_metadata: Option<bool>,
    /// It verifies the CRC of a part.
    pub verifies_part_crc: Option<bool>,
    /// It has rejected a streamed PUT, which lowers [`Limits::max_put`].
    pub requires_multipart: bool,
    /// It has rejected metadata or tags.
    pub rejects_attributes: bool,
    /// Its listings lack ETags, so new and changed objects get a HEAD.
    pub lists_without_etags: bool,
    /// Its continuation tokens repeat or are unusable, so listings continue with `start-after`.
    pub broken_list_tokens: bool,
    /// It, or a proxy in front of it, compresses or decompresses objects.
    pub transcodes_gzip: bool,
    /// It rejects a GET whose `If-Match` holds.
    pub rejects_conditional_get: bool,
    /// It denies or does not implement GetObjectTagging.
    pub unreadable_tags: bool,
    /// It rejects a PUT with `If-None-Match` or `If-Match`. A HEAD before the request takes their place.
    pub rejects_conditions: bool,
    /// It rejects other headers that a write can do without.
    pub rejects_optional_headers: bool,
    /// It accepts `If-Match` only without quotes.
    pub requires_unquoted_etags: bool,
    /// It has rejected a part number above 1,000, which lowers [`Limits::max_parts`].
    pub limits_part_count: bool,
    /// The largest request body to send, once it has responded with 413. Also lowers [`Limits::max_put`].
    pub max_body: Option<u64>,
    /// The part size that is configured for it.
    pub part_size: Option<u64>,
}

/// How long a request may take in which no byte moves.
pub const STALL: Duration = Duration::from_secs(60);

/// A bucket. Every method may be called any number of times at once. A future that is dropped stops its request.
#[async_trait]
pub trait Bucket: Send + Sync + fmt::Debug {
    /// Its name.
    fn name(&self) -> &str;

    /// What it can take.
    fn limits(&self) -> Limits;

    /// What its server has shown so far. Sends no request.
    fn behavior(&self) -> ServerBehavior {
        ServerBehavior::default()
    }

    /// One page of all objects, at most 1000. `from` is the last page's `next`.
    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError>;

    /// Asks whether the bucket can be read, at the least cost.
    async fn check(&self) -> Result<(), BucketError>;

    /// Begins to tell of changes as they happen, where the bucket can. Some may go untold, so listings are needed all the
    /// same. It ends when it can't go on.
    ///
    /// # Errors
    /// With the reason, where it can't begin. `None` where the bucket never can.
    async fn watch(&self) -> Result<Option<Changes>, String> {
        Ok(None)
    }

    /// What is there under a key, without its tags. `None` only when the bucket answers for certain that nothing is.
    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError>;

    /// The same with its tags among the attributes, all of them for certain.
    async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.head(key).await
    }

    /// Asks for the tags of an object, where a bucket keeps them apart from its other attributes.
    async fn tags(&self, _: &ObjectKey) -> Result<Vec<(String, String)>, BucketError> {
        Ok(Vec::new())
    }

    /// What is there under a key, with its tags and its whole content.
    async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        let Some(object) = self.head(key).await? else { return Ok(None) };
        let content = self.read(key, &object.etag, 0..object.size).await?;
        Ok(Some((object, content)))
    }

    /// Reads a range of exactly this version. [`BucketError::Changed`] when it is another now. The content may fail in
    /// the middle when the object is replaced while it is read; it never mixes two versions silently where the bucket
    /// can tell.
    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError>;

    /// Writes an object in one request, of at most [`Limits::max_put`] bytes. It is visible only when it is whole.
    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Writes an object of the content that exactly this version of another one in this bucket has.
    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Gives this version of an application's object these labels, and marks it as adopted until it is written again.
    #[doc(hidden)]
    async fn adopt(&self, key: &ObjectKey, version: &Etag, labels: &Labels) -> Result<Written<Etag>, BucketError> {
        self.copy((key, version), key, labels, &Condition::Is(version.clone())).await
    }

    /// Whether an object has the mark of [`Bucket::adopt`].
    #[doc(hidden)]
    async fn is_adopted(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(false)
    }

    /// Whether copying an object onto itself changes only its labels: it adds no version and keeps the storage class.
    async fn can_relabel(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(true)
    }

    /// Why nobody can say that an object is gone, although the bucket does not give it: something is in the way that leads
    /// elsewhere.
    async fn obstructs(&self, _key: &ObjectKey) -> Option<String> {
        None
    }

    /// Drops what the bucket has noted beside an object that is not there any more, if it notes anything so.
    async fn forget(&self, _key: &ObjectKey) {}

    /// An opaque value that changes when the bucket is re-created or its volume is replaced. `None` if the storage has none.
    async fn generation(&self) -> Option<String> {
        None
    }

    /// Whether this is another bucket than it was when [`Bucket::is_taken`] was said last: one that was deleted and created
    /// again. Where a bucket does not tell, never.
    async fn is_anew(&self) -> bool {
        false
    }

    /// What follows from a bucket's being a new one was done.
    async fn is_taken(&self) {}

    /// Whether labels stay when an object is written over without any, so that they may be about other content than that
    /// which is there. Found out once, with an object where this key shows that one may be; as long as that can't be done,
    /// they may.
    async fn outlived_by_labels(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(false)
    }

    /// Fails with [`BucketError::Unsuitable`] for a key that can't have an object of this size here because the bucket takes it
    /// for another key. What is found under such a key is the other one's.
    async fn check_key(&self, _: &ObjectKey, _size: u64) -> Result<(), BucketError> {
        Ok(())
    }

    /// Fails with [`BucketError::Unsuitable`] when there is an object above or below a key, as `d` is above `d/e`, and the bucket
    /// would take both and list only one. That may cost several requests.
    async fn check_nested(&self, _: &ObjectKey) -> Result<(), BucketError> {
        Ok(())
    }

    /// Whether a listing names exactly this key. What is found under one that it does not name has another key, too.
    async fn is_listed(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(true)
    }

    /// Deletes an object. No error when it is not there.
    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError>;

    /// The same for a version that was just seen. Where the bucket keeps to that, one that has taken its place stays.
    async fn delete_version(&self, key: &ObjectKey, _: &Etag) -> Result<(), BucketError> {
        self.delete(key).await
    }

    /// Begins an upload in parts.
    async fn begin(&self, key: &ObjectKey, labels: &Labels) -> Result<Upload, BucketError>;

    /// Like [`Bucket::begin`], for parts of at most `part_size` bytes. That may allow a faster checksum.
    async fn begin_sized(&self, key: &ObjectKey, labels: &Labels, _part_size: u64) -> Result<Upload, BucketError> {
        self.begin(key, labels).await
    }

    /// Takes room for all bytes of an upload, where the bucket can: else it may be full before they are there.
    async fn reserve(&self, _: &Upload, _size: u64) -> Result<(), BucketError> {
        Ok(())
    }

    /// Writes a part, at this offset of the object. A part written twice counts once, the last one.
    /// [`BucketError::NotAtOnce`] when the upload needs another part size, according to the lowered [`Bucket::limits`].
    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError>;

    /// The parts that are stored, sorted by number. [`BucketError::NoUpload`] when the upload is gone. A part that was
    /// never confirmed may be one whose content broke off.
    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError>;

    /// Makes the object of its parts: visible only now. [`BucketError::NotKept`] when the bucket does not have them as it
    /// confirmed them.
    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Forgets an upload and its parts. No error when it is gone.
    async fn abort(&self, upload: &Upload) -> Result<(), BucketError>;

    /// Uploads of this key that are neither completed nor aborted.
    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError>;
}
