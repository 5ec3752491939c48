//! Fixtures and helpers for the bucket tests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::StreamExt as _;
use rhio_blobs::bucket::folder::FolderRoot;
use rhio_blobs::bucket::s3::{S3Config, S3Credentials, S3Login, S3Server};
use rhio_blobs::bucket::{
    Body, BodyError, Bucket, BucketError, Condition, Content, Etag, ObjectMetadata, Origin, Unfit,
};
use rhio_core::object::{Attributes, ObjectKey};
use tempfile::TempDir;
use testkit::{ObjectServer, WeedServer};
use tokio::sync::Mutex;

/// A new bucket, and the server or folder that holds it.
pub struct Fixture {
    pub bucket: Arc<dyn Bucket>,
    pub weed: Option<Arc<WeedServer>>,
    pub folder: Option<TempDir>,
    pub other: Option<Arc<ObjectServer>>,
}

impl Fixture {
    pub fn endpoint(&self) -> String {
        let weed = self.weed.as_ref().map(|weed| weed.endpoint());
        weed.or_else(|| self.other.as_ref().map(|other| other.endpoint())).expect("a server")
    }
}

/// A server that concurrent tests share. It stops when the last of them ends.
struct SharedServer<S>(Mutex<Weak<S>>);

impl<S> SharedServer<S> {
    const fn new() -> Self {
        Self(Mutex::const_new(Weak::new()))
    }

    async fn get(&self, start: impl Future<Output = S>) -> Arc<S> {
        let mut server = self.0.lock().await;
        match server.upgrade() {
            Some(running) => running,
            None => {
                let started = Arc::new(start.await);
                *server = Arc::downgrade(&started);
                started
            }
        }
    }
}

pub fn config(server: &WeedServer) -> S3Config {
    config_at(server.endpoint())
}

/// All test servers accept the same credentials.
pub fn config_at(endpoint: String) -> S3Config {
    let (access_key, secret_key) = (testkit::S3_ACCESS_KEY.into(), testkit::S3_SECRET_KEY.into());
    let login = S3Login::Keys(S3Credentials { access_key, secret_key, session_token: None });
    S3Config { login, ..S3Config::new(endpoint, "eu-central-1") }
}

/// A name that no other bucket of this process has.
pub fn new_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("bucket-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

pub fn s3_bucket(server: &WeedServer, name: &str) -> Arc<dyn Bucket> {
    Arc::new(S3Server::connect(config(server)).expect("a valid configuration").bucket(name).expect("a valid name"))
}

pub async fn on_s3() -> Fixture {
    static SERVER: SharedServer<WeedServer> = SharedServer::new();
    let weed = SERVER.get(WeedServer::start()).await;
    let name = new_name();
    weed.create_bucket(&name).await;
    Fixture { bucket: s3_bucket(&weed, &name), weed: Some(weed), folder: None, other: None }
}

async fn on_other(server: Arc<ObjectServer>) -> Fixture {
    let name = new_name();
    testkit::Bucket::new(&server.endpoint(), &name).create().await;
    let bucket = S3Server::connect(config_at(server.endpoint())).expect("a valid configuration").bucket(&name);
    Fixture { bucket: Arc::new(bucket.expect("a valid name")), weed: None, folder: None, other: Some(server) }
}

pub async fn on_versity() -> Fixture {
    static SERVER: SharedServer<ObjectServer> = SharedServer::new();
    on_other(SERVER.get(ObjectServer::versity(&[])).await).await
}

pub async fn on_minio() -> Fixture {
    static SERVER: SharedServer<ObjectServer> = SharedServer::new();
    on_other(SERVER.get(ObjectServer::minio()).await).await
}

pub async fn on_folder() -> Fixture {
    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::create_dir(folder.path().join("bucket")).expect("the bucket's folder");
    let root = FolderRoot::open(folder.path());
    let bucket = Arc::new(root.bucket("bucket").expect("a valid name"));
    Fixture { bucket, weed: None, folder: Some(folder), other: None }
}

/// Generates a test for each kind of bucket from functions that take a [`Fixture`].
#[macro_export]
macro_rules! on_all {
    ($($name:ident),+ $(,)?) => {
        $crate::on_servers!($($name),+);
        mod on_folder {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() { super::$name(&$crate::bucket::setup::on_folder().await).await; })+
        }
    };
}

/// Like `on_all`, for S3 servers only.
#[macro_export]
macro_rules! on_servers {
    ($($name:ident),+ $(,)?) => {
        mod on_s3 {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() { super::$name(&$crate::bucket::setup::on_s3().await).await; })+
        }
        mod on_versity {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs versitygw: make test-all"]
            async fn $name() { super::$name(&$crate::bucket::setup::on_versity().await).await; })+
        }
        mod on_minio {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs MinIO: make test-all"]
            async fn $name() { super::$name(&$crate::bucket::setup::on_minio().await).await; })+
        }
    };
}

pub fn key(text: &str) -> ObjectKey {
    ObjectKey::new(text).expect("a valid key")
}

pub fn content(bytes: impl Into<Bytes>) -> Content {
    Content::from_bytes(bytes.into())
}

/// The items of a scripted body.
pub type Chunks<'a> = Vec<Result<&'a [u8], &'a str>>;

/// Content that declares `len` bytes and yields `chunks`.
pub fn scripted_content(len: u64, chunks: Chunks<'_>) -> Content {
    let chunks: Vec<_> = chunks
        .into_iter()
        .map(|chunk| chunk.map(Bytes::copy_from_slice).map_err(|e| BodyError(e.to_owned())))
        .collect();
    Content { len, body: Box::pin(futures_util::stream::iter(chunks)) as Body }
}

pub async fn put(bucket: &dyn Bucket, name: &str, bytes: impl Into<Bytes>) -> Etag {
    let written = bucket.put(&key(name), content(bytes), &ObjectMetadata::default(), &Condition::None).await;
    let written = written.unwrap_or_else(|e| panic!("cannot put {name:?}: {e}"));
    assert!(written.checked, "{name:?} is verified by its checksum");
    written.what
}

pub async fn all(content: Content) -> Result<Vec<u8>, BodyError> {
    let mut body = content.body;
    let mut bytes = Vec::new();
    while let Some(chunk) = body.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    assert_eq!(bytes.len() as u64, content.len);
    Ok(bytes)
}

/// The whole object; `None` when there is none.
pub async fn get(bucket: &dyn Bucket, name: &str) -> Option<Vec<u8>> {
    let object = bucket.head(&key(name)).await.unwrap_or_else(|e| panic!("cannot head {name:?}: {e}"))?;
    let content = bucket.read(&key(name), &object.etag, 0..object.size).await;
    Some(all(content.unwrap_or_else(|e| panic!("cannot read {name:?}: {e}"))).await.expect("the whole content"))
}

/// Every object of a listing.
pub async fn listed(bucket: &dyn Bucket) -> Result<Vec<rhio_blobs::bucket::Listed>, BucketError> {
    let mut objects = Vec::new();
    let mut from = None;
    loop {
        let page = bucket.list(from.as_deref()).await?;
        assert!(page.objects.len() <= 1000);
        assert!(page.skipped.iter().all(|one| matches!(one.why, Unfit::Kind(_))), "{:?}", page.skipped);
        objects.extend(page.objects);
        from = page.next;
        if from.is_none() {
            objects.sort_by(|a, b| a.key.cmp(&b.key));
            return Ok(objects);
        }
    }
}

pub async fn keys(bucket: &dyn Bucket) -> Vec<String> {
    let objects = listed(bucket).await.expect("the bucket can be listed");
    objects.into_iter().map(|object| object.key.as_str().to_owned()).collect()
}

pub fn metadata(origin: bool) -> ObjectMetadata {
    let pairs = [
        ("content-type", "text/csv; charset=utf-8"),
        ("cache-control", "no-cache"),
        ("content-encoding", "x-none"),
        ("x-amz-meta-colour", "deep  red"),
        ("x-amz-meta-n.1_a-b", "1"),
    ];
    let pairs: BTreeMap<_, _> = pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let attributes = Attributes::all(pairs).expect("valid attributes");
    let digest = attributes.digest();
    let origin = origin.then(|| Origin { hash: "ab".repeat(32), author: "01".repeat(32), attributes: digest });
    ObjectMetadata { attributes, origin, ..ObjectMetadata::default() }
}

/// Pseudorandom bytes.
pub fn pattern(len: usize, seed: u64) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(len);
    bytes.into()
}
