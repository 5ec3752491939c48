//! Implements [`Bucket`], rhio's interface to object storage, for an S3-compatible server. A version is an ETag.
//! [`ObjectMetadata`] holds the metadata and tags to store with an object, including a record that rhio wrote it. A [`Condition`]
//! is a write's precondition, and [`Written`] says whether a checksum has verified the write.
//!
//! Requests are signed with Signature Version 4 in headers, and credentials are refreshed while in use. Object content
//! is not hashed for the signature. It carries a signed checksum if that is known before the upload, and the returned
//! ETag is compared with the checksum in any case.
//!
//! Each module imports only those above it:
//!
//! - `protocol`: requests, signatures, response headers, XML and errors, without IO;
//! - `gateway`: the server side of the same protocol;
//! - `client`: connections, credentials, timeouts and retries;
//! - `read`: HEAD, GET and tags;
//! - `list`: paginated listings;
//! - `buckets`: ListBuckets and CreateBucket;
//! - `write`: PUT, copy, multipart upload and delete;
//! - `probe`: test writes that detect how a server deviates from S3;
//! - `guard`: refuses a write whose condition nothing would enforce.

mod buckets;
mod client;
mod config;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod gateway;
mod guard;
mod list;
mod probe;
mod protocol;
mod read;
mod server;
mod write;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use rhio_core::object::ObjectKey;

use super::{
    Bucket, BucketError, Condition, Content, Etag, Limits, ListedUpload, Object, ObjectMetadata, Page, Part,
    ServerBehavior, Upload, WriteKind, Written,
};
use crate::hashing::crc::CrcVerifier;
pub use client::retry::S3Stats;
use client::{BucketClient, DetectedBehavior};
pub use config::{S3Config, S3Credentials, S3Login, WriteOptions};
pub use guard::{ConditionGuard, ExclusiveKeys, Exclusivity, Product};
use list::{ListCaches, Lister};
use probe::{ProbeState, Prober};
use protocol::headers::ADOPTED_ATTRIBUTE;
use read::{Reader, lookup};
pub use server::{S3Error, S3Server};
use write::limits::{self, MAX_PUT};
use write::{Enforcement, PartCrcs, Uploader, WriteState, Writer, delete, versions};

/// A bucket on an S3 server, created by [`S3Server::bucket`]. Clones share their caches.
#[derive(Clone)]
pub struct S3Bucket {
    client: BucketClient,
    list_caches: Arc<ListCaches>,
    write_state: Arc<WriteState>,
    part_crcs: Arc<PartCrcs>,
    probe_state: Arc<ProbeState>,
    guard: Option<Arc<ConditionGuard>>,
}

impl S3Bucket {
    fn new(client: BucketClient) -> Self {
        Self {
            client,
            list_caches: Arc::default(),
            write_state: Arc::default(),
            part_crcs: Arc::default(),
            probe_state: Arc::default(),
            guard: None,
        }
    }

    /// Applies these options to every write. Resets the detected server behavior, which depends on them.
    #[must_use]
    pub fn with_options(mut self, options: WriteOptions) -> Self {
        self.client.detected = Arc::new(DetectedBehavior::new(options.part_size));
        let write_state = Arc::new(WriteState::new(options));
        Self { list_caches: self.list_caches, write_state, guard: self.guard, ..Self::new(self.client) }
    }

    /// Restricts listings, checks and probes to the keys with this prefix, so that a policy for the prefix is enough.
    /// Keys keep their full names.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.client.prefix);
        Self { list_caches: Arc::default(), ..self }
    }

    /// Sends a request with a condition only if the server or the bucket's versioning enforces it, or if the guard
    /// says that no application writes the key. Without a guard, a server may ignore conditions.
    #[must_use]
    pub fn with_guard(self, guard: Arc<ConditionGuard>) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// The server, if it is one that is known to lack conditional requests. Writes nothing; the bucket need not exist.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub async fn identify(&self) -> Result<Option<Product>, BucketError> {
        guard::identify(&self.client).await
    }

    /// Whether the server reports that the bucket's versioning is enabled.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub async fn is_versioned(&self) -> Result<bool, BucketError> {
        versions::is_enabled(&self.client).await
    }

    /// Creates the bucket in the configured region. Also succeeds if it exists and can be listed.
    ///
    /// # Errors
    /// If the server rejects the request, or is unreachable.
    pub async fn create(&self) -> Result<(), BucketError> {
        buckets::create(&self.client).await
    }

    fn reader(&self) -> Reader<'_> {
        Reader::new(&self.client)
    }

    fn writer(&self) -> Writer<'_> {
        Writer { client: &self.client, state: &self.write_state, enforcement: Enforcement::BestEffort }
    }

    /// The writer for a request with a condition.
    async fn guarded(
        &self,
        key: &ObjectKey,
        kind: WriteKind,
        condition: &Condition,
    ) -> Result<Writer<'_>, BucketError> {
        let Some(guard) = &self.guard else { return Ok(self.writer()) };
        let uploader = self.uploader();
        let enforcement = guard.enforcement(&uploader, key, kind, condition).boxed().await?;
        Ok(Writer { enforcement, ..self.writer() })
    }

    fn uploader(&self) -> Uploader<'_> {
        Uploader { client: &self.client, writer: self.writer(), crcs: &self.part_crcs }
    }

    fn prober(&self) -> Prober<'_> {
        Prober { writer: self.writer(), state: &self.probe_state }
    }

    /// `flag` names a metadata entry to set on the copy.
    async fn copy_object(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
        flag: Option<&'static str>,
    ) -> Result<Written<Etag>, BucketError> {
        let size = self.writer().copy_source_size(source.0, source.1).await?;
        self.prober().reject_normalized(key, size).await?;
        self.guarded(key, WriteKind::Copy, condition).await?.copy(source, key, metadata, condition, flag).await
    }

    async fn create_upload(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        part_size: u64,
    ) -> Result<Upload, BucketError> {
        // Fails if the server would rewrite the key. Size 1 means not empty: an empty `d/` is a valid folder marker.
        self.prober().reject_normalized(key, 1).await?;
        self.uploader().create(key, metadata, part_size).await
    }
}

impl fmt::Debug for S3Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Bucket").field("name", &self.client.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl Bucket for S3Bucket {
    fn name(&self) -> &str {
        &self.client.name
    }

    fn limits(&self) -> Limits {
        limits::current(&self.behavior(), &self.write_state.options)
    }

    /// How the server has deviated from S3 so far. Sends no request.
    fn behavior(&self) -> ServerBehavior {
        *self.client.detected.behavior()
    }

    fn lists_in_key_order(&self) -> bool {
        true
    }

    /// Lists one page. `from` is the cursor that the previous page returned.
    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let lister = Lister { client: &self.client, caches: &self.list_caches };
        lister.list(from).await
    }

    async fn check(&self) -> Result<(), BucketError> {
        // Tests that the bucket is readable. HeadBucket would not do: it takes no prefix and has no error document.
        lookup::first_entries(&self.client, &self.client.prefix, 1).await.map(drop)
    }

    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.reader().head(key).await
    }

    /// Like `head`, and also fetches the object's tags.
    async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.reader().describe(key).await
    }

    async fn stored_crc(&self, key: &ObjectKey, version: &Etag) -> Result<Option<CrcVerifier>, BucketError> {
        self.reader().stored_crc(key, version).await
    }

    async fn tags(&self, key: &ObjectKey) -> Result<Vec<(String, String)>, BucketError> {
        self.reader().get_tags(key).await.map(Option::unwrap_or_default)
    }

    /// Returns the current version's metadata, tags and whole content.
    async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        self.reader().open(key).await
    }

    /// Reads a byte range of exactly this version, or fails with [`BucketError::Changed`].
    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        self.reader().read_range(key, version, range).await
    }

    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        limits::check_size(content.len, "PutObject")?;
        self.prober().reject_normalized(key, content.len).await?;
        self.guarded(key, WriteKind::Put, condition).await?.put(key, content, metadata, condition).await
    }

    /// Copies the `source` key and version to `key` in the same bucket, with new labels.
    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.copy_object(source, key, metadata, condition, None).await
    }

    /// Takes over an application's object that equals the replicated one, by copying it onto itself with a flag.
    async fn adopt(
        &self,
        key: &ObjectKey,
        version: &Etag,
        metadata: &ObjectMetadata,
    ) -> Result<Written<Etag>, BucketError> {
        self.copy_object((key, version), key, metadata, &Condition::Is(version.clone()), Some(ADOPTED_ATTRIBUTE)).await
    }

    async fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let response = self.reader().head_response(key).await?;
        Ok(response.is_some_and(|response| response.headers().contains_key(ADOPTED_ATTRIBUTE)))
    }

    /// Whether copying the object onto itself changes only its labels: it adds no version and keeps the storage class.
    async fn can_update_metadata(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        self.writer().is_self_copy_harmless(key).await
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        delete::delete(&self.client, key).await
    }

    /// Deletes the object only if it still has this version, and succeeds either way.
    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        let enforcement = self.guarded(key, WriteKind::Delete, &Condition::Is(version.clone())).await?.enforcement;
        delete::delete_if_match(&self.client, key, version, enforcement).await
    }

    async fn check_condition(
        &self,
        key: &ObjectKey,
        kind: WriteKind,
        condition: &Condition,
    ) -> Result<bool, BucketError> {
        let enforcement = self.guarded(key, kind, condition).await?.enforcement;
        Ok(matches!(enforcement, Enforcement::Header | Enforcement::Versions))
    }

    async fn remove_leftover_probe(&self) -> Result<(), BucketError> {
        let Some(guard) = &self.guard else { return Ok(()) };
        guard.remove_leftover(&self.uploader()).boxed().await
    }

    /// Fails if the server would store the object under another key, such as `a//b` under `a/b`.
    async fn check_key(&self, key: &ObjectKey, size: u64) -> Result<(), BucketError> {
        self.prober().reject_normalized(key, size).await
    }

    /// Fails if the key and an existing one nest, like `d` and `d/e`, and the server would list only one of them.
    async fn check_nested(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.prober().reject_hidden(key).await
    }

    /// Whether a listing has exactly this key. If only a HEAD finds it, the server has mapped it to another key.
    async fn is_listed(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        Ok(lookup::find_entry(&self.client, key).await?.is_some())
    }

    /// Whether the server keeps an object's old metadata after an overwrite that has none.
    async fn keeps_stale_metadata(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        Ok(self.prober().keeps_stale_metadata(key).await)
    }

    async fn begin(&self, key: &ObjectKey, metadata: &ObjectMetadata) -> Result<Upload, BucketError> {
        // Creates a multipart upload for the largest part size. Such parts are streamed, and get no CRC.
        self.create_upload(key, metadata, MAX_PUT).await
    }

    /// Creates a multipart upload whose parts have at most `part_size` bytes.
    async fn begin_sized(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        part_size: u64,
    ) -> Result<Upload, BucketError> {
        self.create_upload(key, metadata, part_size).await
    }

    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        _offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        self.uploader().upload_part(upload, number, content).await
    }

    /// Lists the stored parts of a multipart upload, so that it can be resumed.
    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        self.uploader().list_parts(upload).await
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let writer = self.guarded(&upload.key, WriteKind::CompleteUpload, condition).await?;
        Uploader { writer, ..self.uploader() }.complete(upload, parts, condition).await
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        self.uploader().abort(upload).await
    }

    /// Lists the incomplete multipart uploads of this key.
    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        self.uploader().list_uploads(key).await
    }
}
