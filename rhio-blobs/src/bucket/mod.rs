//! The [`Bucket`] trait and its types, with implementations for S3-compatible servers and for folders.
//!
//! The node that publishes an object is its author. When rhio writes a replicated object, it stores [`ObjectMetadata`] with it:
//! the author's metadata and tags, and an [`Origin`] that distinguishes the object from one that an application wrote.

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

use crate::hashing::crc::CrcVerifier;

/// The most buckets that a server or a folder may list.
const MAX_BUCKETS: usize = 100_000;

/// The failure of a bucket operation.
#[derive(Debug, Error)]
pub enum BucketError {
    /// The bucket does not exist.
    #[error("bucket '{0}' does not exist")]
    Missing(String),
    /// The credentials are invalid, or lack a permission.
    #[error("access to bucket '{bucket}' denied{}: {reason}", .why.words())]
    Forbidden {
        /// The bucket's name.
        bucket: String,
        /// The kind of denial.
        why: Denied,
        /// The server's error message.
        reason: String,
    },
    /// The object was deleted, or no longer has the requested version. For a write: a concurrent request interfered,
    /// and the write has to restart, with a new multipart upload if it had one.
    #[error("the object was modified or deleted during the operation")]
    Changed,
    /// A precondition failed: another object has the key, or the object has another version than expected.
    #[error("precondition failed: a different object exists under this key")]
    Conflict,
    /// The multipart upload was completed or aborted, or has expired.
    #[error("the multipart upload no longer exists")]
    NoUpload,
    /// The object is archived, and must be restored before it can be read.
    #[error("the object is archived and must be restored before it can be read: {0}")]
    Archived(String),
    /// The bucket can never store this object, for example because of its key. A retry does not help.
    #[error("the bucket cannot store this object: {0}")]
    Unsuitable(String),
    /// Object Lock currently prevents a change of the existing object.
    #[error("the existing object is locked against changes: {0}")]
    Retained(String),
    /// Nothing would enforce the request's condition, so it was not sent.
    #[error(
        "{reason}, so rhio could destroy an application's concurrent write; if no application writes a key while rhio \
         does, set 'exclusive: true' on the entry of bucket '{bucket}'"
    )]
    Unconditional {
        /// The bucket's name.
        bucket: String,
        /// What the server lacks.
        reason: String,
    },
    /// A single PUT or copy cannot write the object. A multipart upload may succeed.
    #[error("cannot write the object in a single request, a multipart upload is needed: {0}")]
    NeedsMultipart(String),
    /// The disk is full, or a quota is exhausted.
    #[error("bucket '{bucket}' is full: {reason}")]
    Full {
        /// The bucket's name.
        bucket: String,
        /// The server's error message.
        reason: String,
    },
    /// The bucket has lost data that it acknowledged.
    #[error("the bucket did not store the data it acknowledged: {0}")]
    NotKept(String),
    /// The content to upload failed or ended early. Nothing was stored.
    #[error("failed to read the data to upload: {0}")]
    Body(String),
    /// The server is unreachable or has failed. A retry may succeed.
    #[error("bucket '{bucket}': {reason}")]
    Unavailable {
        /// The bucket's name.
        bucket: String,
        /// The cause.
        reason: String,
    },
}

/// Why a bucket denies access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The credentials are unknown, wrong or expired.
    Credentials,
    /// The credentials lack a permission, or anonymous access is not allowed.
    Permission,
    /// The clocks of the server and this host differ too much.
    Clock,
    /// The server expects signatures for another region or service.
    Region,
    /// A credential source is configured, but provides no credentials.
    Unsigned,
    /// The server gives no reason.
    Unknown,
}

impl Denied {
    /// A parenthesized hint with a leading space, to append to "access denied". Empty for [`Self::Unknown`].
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
    /// Whether the error may affect the whole bucket, and not only the requested object.
    pub fn is_general(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Forbidden { .. } | Self::Full { .. } | Self::Unavailable { .. })
    }
}

/// The version of an object's content: S3's ETag without quotes, or a file's size, timestamps and inode.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Etag(pub String);

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The full key.
    pub key: ObjectKey,
    /// The size in bytes.
    pub size: u64,
    /// The current version.
    pub etag: Etag,
    /// When it was last written, in milliseconds since the Unix epoch.
    pub modified: u64,
}

/// A listing entry that cannot be replicated as an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// Its name, converted lossily to text; at most 200 characters.
    pub name: String,
    /// Why it is skipped.
    pub why: Unfit,
}

impl Skipped {
    /// Truncates the name to 200 characters.
    pub fn new(name: &str, why: Unfit) -> Self {
        Self { name: name.chars().take(200).collect(), why }
    }
}

/// Why a listing entry is skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The name is not a usable key: it is not UTF-8, is too long, or has a `.` or `..` segment.
    Name,
    /// The server reports no version for it, so changes cannot be detected.
    Version,
    /// It is not a regular file. The text describes what it is.
    Kind(&'static str),
    /// It cannot be read, nor can anything below it. The text is the error.
    Unreadable(String),
}

impl Unfit {
    /// Whether objects may exist below the entry. They cannot below a special file or a link to a file.
    pub fn may_be_folder(&self) -> bool {
        !matches!(self, Self::Kind(what) if *what != SYMLINK)
    }
}

/// The [`Unfit::Kind`] of a link that may lead to a folder: any but one to a file in the same bucket.
const SYMLINK: &str = "a symbolic link";

/// A change notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// An object may have been written, or removed by [`Bucket::delete_version`].
    Object(ObjectKey),
    /// Anything may have changed; only a listing shows what.
    Any,
}

/// A stream of change notifications.
pub type Changes = Pin<Box<dyn Stream<Item = Change> + Send>>;

/// One page of a listing.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The objects, in the server's order.
    pub objects: Vec<Listed>,
    /// The entries that are not objects, for the status.
    pub skipped: Vec<Skipped>,
    /// Keys at and below which objects may exist that the listing cannot see: links and unreadable folders.
    pub hidden: Vec<String>,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
}

/// An object's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The size in bytes.
    pub size: u64,
    /// The current version.
    pub etag: Etag,
    /// It is encrypted with a KMS or customer key, so its ETag is not an MD5 of the content, even if it looks like one.
    pub is_encrypted: bool,
    /// When it was last written, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// The content headers, user metadata and tags that are replicated with it.
    pub attributes: Attributes,
    /// What rhio recorded when it wrote the object; `None` for an application's object.
    pub origin: Option<Origin>,
    /// The origin was recorded for another key: an application copied the object, or the server maps two keys to one.
    pub is_elsewhere: bool,
    /// Whether the ETag or CRC equals the one that rhio recorded; `None` if it recorded none, as for multipart objects.
    /// An application's overwrite may keep rhio's metadata, and then only the content shows who wrote the object.
    pub is_as_written: Option<bool>,
}

impl Object {
    /// The origin, if rhio wrote the object under this very key. Only such an object may be replaced or deleted.
    pub fn own_origin(&self) -> Option<&Origin> {
        self.origin.as_ref().filter(|_| !self.is_elsewhere)
    }
}

/// What rhio records with every object that it writes to a destination. S3 stores it as metadata (see
/// [`rhio_core::object`] for the names), and a folder in a sidecar file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// BLAKE3 hash of the content, 64 hex digits.
    pub hash: String,
    /// The author's public key, 64 hex digits.
    pub author: String,
    /// The [`Attributes::digest`] of the intended attributes. The stored ones may differ, because servers reject some
    /// and normalize others.
    pub attributes: [u8; 8],
}

/// The metadata and tags to write with an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// The replicated content headers, user metadata and tags.
    pub attributes: Attributes,
    /// `None` if the object is not a replica, as when a user adds it to this node's own bucket with `rhio put`.
    pub origin: Option<Origin>,
    /// The modification time at the source, in milliseconds since the Unix epoch. Used if the attributes have none.
    pub modified: Option<u64>,
    /// The expected ETag on a server whose ETags are MD5s, if it is known. A streamed PUT sends it as `Content-MD5`.
    pub etag: Option<Etag>,
    /// A guess at that ETag. It is not sent, but the write counts as verified if the server returns it.
    pub likely_etag: Option<Etag>,
}

impl ObjectMetadata {
    /// The metadata of a replicated object. `hash` and `author` are 64 hex digits each.
    pub fn of_author(attributes: Attributes, hash: String, author: String) -> Self {
        let origin = Some(Origin { hash, author, attributes: attributes.digest() });
        Self { attributes, origin, ..Self::default() }
    }
}

/// The precondition of a write. Unless [`Bucket::check_condition`] says that it is enforced, check with [`Bucket::head`] first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any existing object is replaced.
    None,
    /// No object has the key.
    Absent,
    /// The same without `If-None-Match`, for a server that rejects that header although no object has the key.
    AbsentWithoutHeader,
    /// The existing object has this version.
    Is(Etag),
}

/// A request that changes an object, and that can have a [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// [`Bucket::put`].
    Put,
    /// [`Bucket::copy`].
    Copy,
    /// [`Bucket::complete`].
    CompleteUpload,
    /// [`Bucket::delete_version`].
    Delete,
}

/// A multipart upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// The key of the resulting object.
    pub key: ObjectKey,
    /// The upload ID.
    pub id: String,
}

/// A stored part of a multipart upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// 1 to 10000.
    pub number: u32,
    /// The size in bytes.
    pub size: u64,
    /// The part's ETag.
    pub etag: Etag,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written<T> {
    /// The ETag or part that the bucket returned.
    pub what: T,
    /// Whether it matches a checksum of the sent content. If not, only reading the object back can verify it.
    pub checked: bool,
}

/// An incomplete multipart upload in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedUpload {
    /// The upload.
    pub upload: Upload,
    /// When it was created, in milliseconds since the Unix epoch.
    pub begun: u64,
}

/// A stream of content. An error ends it, and a write of it then stores nothing.
pub type Body = Pin<Box<dyn Stream<Item = Result<Bytes, BodyError>> + Send>>;

/// The content could not be read, or failed verification.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[error("{0}")]
pub struct BodyError(pub String);

/// Content with its length.
pub struct Content {
    /// The length in bytes. A body of any other length is an error.
    pub len: u64,
    /// The bytes.
    pub body: Body,
}

impl Content {
    /// Wraps bytes that are in memory.
    pub fn from_bytes(bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        Self { len, body: Box::pin(futures_util::stream::once(std::future::ready(Ok(bytes)))) }
    }

    /// Reads all content into memory. Fails if the body does not have the declared length.
    pub async fn collect(self) -> Result<Bytes, BucketError> {
        // The length is not trusted, so preallocate no more than one part.
        let mut whole = BytesMut::with_capacity(usize::try_from(self.len.min(16 << 20)).unwrap_or_default());
        let mut body = CheckedBody::new(self);
        while let Some(chunk) = body.next().await? {
            whole.extend_from_slice(&chunk);
        }
        Ok(whole.freeze())
    }
}

/// Reads [`Content`], and fails unless it has the declared length.
struct CheckedBody {
    content: Content,
    missing: u64,
}

impl CheckedBody {
    fn new(content: Content) -> Self {
        Self { missing: content.len, content }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        let chunk = self.content.body.next().await;
        self.check(chunk).map_err(|error| BucketError::Body(error.0))
    }

    /// Counts the body's next item. `None` is its end.
    fn check(&mut self, item: Option<Result<Bytes, BodyError>>) -> Result<Option<Bytes>, BodyError> {
        let len = self.content.len;
        match item.transpose()? {
            Some(chunk) if chunk.len() as u64 > self.missing => {
                Err(BodyError(format!("body is longer than the declared {len} bytes")))
            }
            Some(chunk) => {
                self.missing -= chunk.len() as u64;
                Ok(Some(chunk))
            }
            None if self.missing == 0 => Ok(None),
            None => Err(BodyError(format!("body is truncated: {} of {len} bytes are missing", self.missing))),
        }
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("len", &self.len).finish_non_exhaustive()
    }
}

/// A bucket's size limits. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The minimum size of every part but the last.
    pub min_part: u64,
    /// The maximum number of parts in one upload.
    pub max_parts: u32,
    /// The maximum size of a single PUT.
    pub max_put: u64,
    /// The maximum size of a single copy.
    pub max_copy: u64,
    /// Content up to this size is buffered in memory during a write. Larger content is streamed.
    pub max_buffered: u64,
}

/// How a bucket's server has behaved so far. `None` means that no request has shown it yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerBehavior {
    /// How many writes and deletes it has not answered. They may take effect later, even after their retry.
    pub unanswered_writes: u64,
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
    /// It has rejected a DELETE whose `If-Match` held. A HEAD before the request takes its place.
    pub rejects_conditional_delete: bool,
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

/// The default idle timeout of a request: how long it may go without transferring a byte.
pub const STALL: Duration = Duration::from_secs(60);

/// A bucket of objects. All methods may be called concurrently. Dropping a future cancels its request.
#[async_trait]
pub trait Bucket: Send + Sync + fmt::Debug {
    /// The bucket's name.
    fn name(&self) -> &str;

    /// The current size limits. They may fall after the server rejects a request.
    fn limits(&self) -> Limits;

    /// The server behavior detected so far. Sends no request.
    fn behavior(&self) -> ServerBehavior {
        ServerBehavior::default()
    }

    /// Whether each page of a listing has higher keys than the pages before it.
    fn lists_in_key_order(&self) -> bool {
        false
    }

    /// Lists one page of at most 1,000 objects. `from` is the previous page's `next`.
    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError>;

    /// Checks that the bucket is readable, with the cheapest request.
    async fn check(&self) -> Result<(), BucketError>;

    /// Subscribes to change notifications; `None` if the bucket has none. Notifications may be lost, so listings are
    /// still needed. The stream ends if the watch fails.
    async fn watch(&self) -> Result<Option<Changes>, String> {
        Ok(None)
    }

    /// An object's metadata, without its tags. `None` only if the object certainly does not exist.
    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError>;

    /// Like [`Bucket::head`], with the tags among the attributes. Fails if the tags cannot be read.
    async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.head(key).await
    }

    /// An object's tags, if the bucket stores them apart from its other attributes.
    async fn tags(&self, _: &ObjectKey) -> Result<Vec<(String, String)>, BucketError> {
        Ok(Vec::new())
    }

    /// A verifier for the CRC that the server has stored for the whole content of this version, if it has one.
    async fn stored_crc(&self, _: &ObjectKey, _version: &Etag) -> Result<Option<CrcVerifier>, BucketError> {
        Ok(None)
    }

    /// An object's metadata with its tags, and its whole content.
    async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        let Some(object) = self.head(key).await? else { return Ok(None) };
        let content = self.read(key, &object.etag, 0..object.size).await?;
        Ok(Some((object, content)))
    }

    /// Reads a range of exactly this version, or fails with [`BucketError::Changed`]. The content may fail midway if
    /// the object is replaced. It never mixes two versions, provided that the bucket can detect the change.
    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError>;

    /// Writes an object of at most [`Limits::max_put`] bytes in one request. It becomes visible atomically.
    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Copies exactly this version of an object within the bucket, with new labels.
    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Adopts an object that an application wrote and that equals the replicated one: stores this metadata on this
    /// version, and flags it as adopted until it is written again.
    async fn adopt(
        &self,
        key: &ObjectKey,
        version: &Etag,
        metadata: &ObjectMetadata,
    ) -> Result<Written<Etag>, BucketError> {
        self.copy((key, version), key, metadata, &Condition::Is(version.clone())).await
    }

    /// Whether an object has the flag of [`Bucket::adopt`].
    async fn is_adopted(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(false)
    }

    /// Whether copying an object onto itself changes only its labels: it adds no version and keeps the storage class.
    async fn can_update_metadata(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(true)
    }

    /// Describes what hides a key, such as a symbolic link. An object that is hidden must not be treated as deleted.
    async fn obstructs(&self, _key: &ObjectKey) -> Option<String> {
        None
    }

    /// Removes the metadata that the bucket stores separately for an object that no longer exists.
    async fn forget(&self, _key: &ObjectKey) {}

    /// Deletes the object that an interrupted test of conditional requests has left directly below the prefix.
    async fn remove_leftover_probe(&self) -> Result<(), BucketError> {
        Ok(())
    }

    /// An opaque value that changes when the bucket is re-created or its volume is replaced. `None` if the storage has none.
    async fn generation(&self) -> Option<String> {
        None
    }

    /// Whether the bucket was deleted and re-created since the last [`Bucket::record_generation`]. Always `false` if
    /// the storage cannot detect that.
    async fn is_recreated(&self) -> bool {
        false
    }

    /// Records the current generation, once the caller has handled a re-created bucket.
    async fn record_generation(&self) {}

    /// Whether an object's metadata survives an overwrite without metadata, so that it may describe other content. The
    /// bucket is probed once, in a folder of this key if necessary. The result is `true` while the probe fails.
    async fn keeps_stale_metadata(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(false)
    }

    /// Fails with [`BucketError::Unsuitable`] if the bucket would store an object of this key and size under another
    /// key. A read of such a key returns the other key's object.
    async fn check_key(&self, _: &ObjectKey, _size: u64) -> Result<(), BucketError> {
        Ok(())
    }

    /// Fails with [`BucketError::Unsuitable`] if an object exists above or below a key, as `d` is above `d/e`, and the
    /// bucket would accept both but list only one. This may take several requests.
    async fn check_nested(&self, _: &ObjectKey) -> Result<(), BucketError> {
        Ok(())
    }

    /// Whether the bucket enforces the condition of this request, which may take a probe. Fails with
    /// [`BucketError::Unconditional`] if it would refuse the request. A bucket that may ignore conditions overrides this.
    async fn check_condition(&self, _: &ObjectKey, _: WriteKind, condition: &Condition) -> Result<bool, BucketError> {
        Ok(*condition != Condition::None)
    }

    /// Whether a listing contains exactly this key. An object found under an unlisted key belongs to another key.
    async fn is_listed(&self, _: &ObjectKey) -> Result<bool, BucketError> {
        Ok(true)
    }

    /// Deletes an object. Succeeds if it does not exist.
    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError>;

    /// Deletes this version of an object. If the bucket supports conditional deletes, a newer version stays.
    async fn delete_version(&self, key: &ObjectKey, _: &Etag) -> Result<(), BucketError> {
        self.delete(key).await
    }

    /// Creates a multipart upload.
    async fn begin(&self, key: &ObjectKey, metadata: &ObjectMetadata) -> Result<Upload, BucketError>;

    /// Like [`Bucket::begin`], for parts of at most `part_size` bytes. That may allow a faster checksum.
    async fn begin_sized(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        _part_size: u64,
    ) -> Result<Upload, BucketError> {
        self.begin(key, metadata).await
    }

    /// Preallocates space for a whole upload, if the bucket can, so that a full disk is detected early.
    async fn reserve(&self, _: &Upload, _size: u64) -> Result<(), BucketError> {
        Ok(())
    }

    /// Uploads a part at this offset of the object. A repeated part number replaces the earlier part. Fails with
    /// [`BucketError::NeedsMultipart`] if the upload needs another part size, according to the lowered [`Bucket::limits`].
    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError>;

    /// Lists the stored parts, sorted by number. Fails with [`BucketError::NoUpload`] if the upload is gone. A part
    /// whose upload was never acknowledged may be truncated.
    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError>;

    /// Completes an upload, which makes the object visible. Fails with [`BucketError::NotKept`] if a part was lost.
    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError>;

    /// Aborts an upload and discards its parts. Succeeds if the upload is gone.
    async fn abort(&self, upload: &Upload) -> Result<(), BucketError>;

    /// Lists the incomplete uploads of this key.
    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError>;
}
