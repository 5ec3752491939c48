//! Wraps a bucket so that only the leader can change it. Reads pass through. Writes and deletes are first recorded in a
//! write-ahead journal, so that the next process knows which were in flight. With high availability, they also fail
//! once the lease is lost.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use rhio_blobs::bucket::{
    BodyError, Bucket, BucketError, Changes, Condition, Content, Etag, Limits, ListedUpload, Object, ObjectMetadata,
    Page, Part, ServerBehavior, Upload, WriteKind, Written,
};
use rhio_blobs::hashing::crc::CrcVerifier;
use rhio_core::object::ObjectKey;
use rhio_nats::lease::Lease;
use rhio_objects_proto::writer::bucket::{KeyId, Mutation};

use super::journal::{Journal, key_id};

const NOT_LEADER: &str = "this instance is not the leader";

type Request<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

#[derive(Debug)]
struct FencedBucket {
    inner: Arc<dyn Bucket>,
    lease: Lease,
    /// Only a subscription's destination has one. Without it, the next leader does not recheck the writes in flight.
    journal: Option<Arc<Journal>>,
}

pub fn fenced(inner: Arc<dyn Bucket>, lease: &Lease, journal: Option<Arc<Journal>>) -> Arc<dyn Bucket> {
    Arc::new(FencedBucket { inner, lease: lease.clone(), journal })
}

impl FencedBucket {
    /// Checks the lease before every poll, so that no retry or further step of a request starts without it.
    async fn as_leader<T>(&self, mut request: Request<'_, T>) -> Result<T, BucketError> {
        let refusal = || BucketError::Unavailable { bucket: self.name().to_owned(), reason: NOT_LEADER.to_owned() };
        poll_fn(|cx| if self.lease.is_held() { request.poll_unpin(cx) } else { Poll::Ready(Err(refusal())) }).await
    }

    async fn mutate<T>(
        &self,
        kind: fn(KeyId) -> Mutation,
        key: &ObjectKey,
        request: Request<'_, T>,
    ) -> Result<T, BucketError> {
        let Some(journal) = &self.journal else { return self.as_leader(request).await };
        let entry = journal.begin(kind(key_id(&[key.as_str()]))).await;
        let unanswered = self.behavior().unanswered_writes;
        let result = self.as_leader(request).await;
        // These errors may hide a lost response, so the request may still take effect. `NeedsMultipart` asks for a multipart
        // upload, and is also what a streamed PUT returns when its connection fails.
        let is_unknown = matches!(result, Err(BucketError::Unavailable { .. } | BucketError::NeedsMultipart(_)));
        // A retry may have hidden a lost response too.
        if !is_unknown && self.behavior().unanswered_writes == unanswered {
            entry.resolve();
        }
        result
    }

    /// The HTTP client streams a body from a task of its own, which `as_leader` does not poll.
    fn content(&self, Content { len, body }: Content) -> Content {
        let lease = self.lease.clone();
        let body = body.map(move |chunk| if lease.is_held() { chunk } else { Err(BodyError(NOT_LEADER.to_owned())) });
        Content { len, body: Box::pin(body) }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "a default method would hide the inner bucket's")]
impl Bucket for FencedBucket {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn limits(&self) -> Limits {
        self.inner.limits()
    }

    fn behavior(&self) -> ServerBehavior {
        self.inner.behavior()
    }

    fn lists_in_key_order(&self) -> bool {
        self.inner.lists_in_key_order()
    }

    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        self.inner.list(from).await
    }

    async fn check(&self) -> Result<(), BucketError> {
        self.inner.check().await
    }

    async fn watch(&self) -> Result<Option<Changes>, String> {
        self.inner.watch().await
    }

    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.inner.head(key).await
    }

    async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        self.inner.describe(key).await
    }

    async fn stored_crc(&self, key: &ObjectKey, version: &Etag) -> Result<Option<CrcVerifier>, BucketError> {
        self.inner.stored_crc(key, version).await
    }

    async fn tags(&self, key: &ObjectKey) -> Result<Vec<(String, String)>, BucketError> {
        self.inner.tags(key).await
    }

    async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        self.inner.open(key).await
    }

    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        self.inner.read(key, version, range).await
    }

    async fn can_update_metadata(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        self.inner.can_update_metadata(key).await
    }

    async fn obstructs(&self, key: &ObjectKey) -> Option<String> {
        self.inner.obstructs(key).await
    }

    async fn remove_leftover_probe(&self) -> Result<(), BucketError> {
        self.inner.remove_leftover_probe().await
    }

    async fn generation(&self) -> Option<String> {
        self.inner.generation().await
    }

    async fn is_recreated(&self) -> bool {
        self.inner.is_recreated().await
    }

    async fn is_listed(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        self.inner.is_listed(key).await
    }

    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        self.inner.parts(upload).await
    }

    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        self.inner.uploads(key).await
    }

    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.mutate(Mutation::Write, key, self.inner.put(key, self.content(content), metadata, condition)).await
    }

    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.mutate(Mutation::Write, key, self.inner.copy(source, key, metadata, condition)).await
    }

    /// Marks an application's object as a replica, by writing rhio's metadata to it.
    async fn adopt(
        &self,
        key: &ObjectKey,
        version: &Etag,
        metadata: &ObjectMetadata,
    ) -> Result<Written<Etag>, BucketError> {
        self.mutate(Mutation::Write, key, self.inner.adopt(key, version, metadata)).await
    }

    async fn is_adopted(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        self.inner.is_adopted(key).await
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.mutate(Mutation::Write, &upload.key, self.inner.complete(upload, parts, condition)).await
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.mutate(Mutation::Delete, key, self.inner.delete(key)).await
    }

    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        self.mutate(Mutation::Delete, key, self.inner.delete_version(key, version)).await
    }

    /// Creates a multipart upload. Only `complete` changes the object, so the other steps need no journal entry.
    async fn begin(&self, key: &ObjectKey, metadata: &ObjectMetadata) -> Result<Upload, BucketError> {
        self.as_leader(self.inner.begin(key, metadata)).await
    }

    async fn begin_sized(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        part_size: u64,
    ) -> Result<Upload, BucketError> {
        self.as_leader(self.inner.begin_sized(key, metadata, part_size)).await
    }

    async fn reserve(&self, upload: &Upload, size: u64) -> Result<(), BucketError> {
        self.as_leader(self.inner.reserve(upload, size)).await
    }

    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        self.as_leader(self.inner.put_part(upload, number, offset, self.content(content))).await
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        self.as_leader(self.inner.abort(upload)).await
    }

    /// Removes the separately stored metadata of an object that no longer exists.
    async fn forget(&self, key: &ObjectKey) {
        if self.lease.is_held() {
            self.inner.forget(key).await;
        }
    }

    async fn record_generation(&self) {
        if self.lease.is_held() {
            self.inner.record_generation().await;
        }
    }

    // These checks of the server's behavior may write probe objects, so they need the lease too.
    async fn keeps_stale_metadata(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        self.as_leader(self.inner.keeps_stale_metadata(key)).await
    }

    async fn check_key(&self, key: &ObjectKey, size: u64) -> Result<(), BucketError> {
        self.as_leader(self.inner.check_key(key, size)).await
    }

    async fn check_condition(
        &self,
        key: &ObjectKey,
        kind: WriteKind,
        condition: &Condition,
    ) -> Result<bool, BucketError> {
        self.as_leader(self.inner.check_condition(key, kind, condition)).await
    }

    async fn check_nested(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.as_leader(self.inner.check_nested(key)).await
    }
}
