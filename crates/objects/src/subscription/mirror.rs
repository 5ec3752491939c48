//! The state of a subscription with `mirror`, and the services with which it reaches its counterpart at the other site.
//! [`rhio_objects_proto::succession`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::bucket::Object;
use rhio_core::id::{BlobHash, LogId};
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_net::protocol::service::{BUCKET_STAMP, COPIES_DELETED, DELETE_STATUS, PREDECESSOR, STORED_COPIES};
use rhio_objects_proto::succession::{OriginalsGuard, VersionId};
use rhio_replication::services::{Json, Service};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::catalog_reader::EntryCursor;
use crate::publication::{BucketPublication, CatalogEnd};

/// The most deletes in one request.
pub const MAX_DELETES: usize = 64;
/// The most keys in a request for copies, and in its response.
pub const MAX_COPIES: usize = 128;
/// How long the other site may report held deletes that it has just confirmed, or found to be echoes.
const HOLD_GRACE: Duration = Duration::from_secs(3);
const UNAPPLIED: &str = "the other site has not applied this site's changes; run 'rhio status' there";
const NOT_SUBSCRIBED: &str =
    "the other site may keep objects that were deleted here, because it does not subscribe to this bucket";

pub type QueuedDeletes = (DeletesRequest, oneshot::Sender<DeletesResponse>);

#[derive(Debug)]
pub struct MirrorState {
    pub guard: Mutex<OriginalsGuard>,
    /// The author's held deletes would remove copies. They are not just its account of changes that were made here.
    pub holds_real_deletes: AtomicBool,
    /// Keys whose originals the author may have given up, and whose echo is still due.
    pub released: Mutex<BTreeSet<ObjectKey>>,
    /// The publication's count of found replicas when all of them were last compared with the plan.
    pub examined: Mutex<u64>,
    /// The part of the author's catalog that the recorded serial of its stamp follows. Locked while the author is asked.
    pub stamped: tokio::sync::Mutex<Option<CatalogCut>>,
    pub deletes: mpsc::Sender<QueuedDeletes>,
    /// Locked by the worker.
    pub queued_deletes: tokio::sync::Mutex<mpsc::Receiver<QueuedDeletes>>,
}

impl Default for MirrorState {
    fn default() -> Self {
        let (deletes, queued) = mpsc::channel(1);
        Self {
            guard: Mutex::default(),
            holds_real_deletes: AtomicBool::new(false),
            released: Mutex::default(),
            examined: Mutex::default(),
            stamped: Default::default(),
            deletes,
            queued_deletes: queued.into(),
        }
    }
}

impl MirrorState {
    /// The publication's count of found replicas, if that has changed since they were examined.
    pub fn unexamined(&self, publication: &BucketPublication) -> Option<u64> {
        publication
            .read_inventory(|inventory| inventory.replicas_found())
            .filter(|found| *found != *self.examined.lock())
    }
}

pub fn version_id(object: &Object) -> VersionId {
    VersionId { size: object.size, modified: object.modified, etag: object.etag.0.clone() }
}

/// The names of one bucket at both sites.
#[derive(Debug, Serialize, Deserialize)]
pub struct BucketPair {
    pub sender_bucket: String,
    pub receiver_bucket: String,
}

/// A version that the other site has copied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Original {
    pub key: String,
    pub hash: BlobHash,
    #[serde(flatten)]
    pub version: VersionId,
}

/// Which of the sender's objects one of the receiver's has replaced.
pub struct Predecessor;

impl Service for Predecessor {
    const NAME: &'static str = PREDECESSOR;
    type Request = PredecessorRequest;
    type Response = PredecessorResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PredecessorRequest {
    #[serde(flatten)]
    pub buckets: BucketPair,
    pub key: String,
    /// The receiver's object.
    pub successor: VersionId,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PredecessorResponse {
    pub predecessor: Option<Original>,
    /// The receiver has stored none of the sender's objects under this key, so its own has replaced none.
    #[serde(default)]
    pub is_original: bool,
}

/// The sender's applications have deleted copies of the receiver's objects.
pub struct CopiesDeleted;

impl Service for CopiesDeleted {
    const NAME: &'static str = COPIES_DELETED;
    type Request = DeletesRequest;
    type Response = DeletesResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeletesRequest {
    #[serde(flatten)]
    pub buckets: BucketPair,
    /// At most [`MAX_DELETES`].
    pub originals: Vec<Original>,
    /// How many of these, and of those that follow, were not renamed.
    pub remaining: usize,
    /// It has all that was written before the deletes.
    pub after: CatalogCut,
}

/// The first entries of the sender's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogCut {
    pub log: LogId,
    pub entries: u64,
}

impl From<&CatalogEnd> for CatalogCut {
    fn from(end: &CatalogEnd) -> Self {
        Self { log: end.log, entries: end.total.items }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum DeletesResponse {
    /// Each original is deleted, or is another version by now.
    Applied,
    /// The receiver has `deletes: keep`.
    Kept,
    /// The receiver has no subscription to the sender's bucket with `mirror`.
    NoMirror,
    /// Nothing is deleted, and the sender has to repeat the request.
    Later,
    /// The same, but some originals may be deleted.
    #[serde(other)]
    Failed,
}

/// Which deletes in the sender's catalog the receiver has not applied to its copies.
pub struct DeleteStatus;

impl Service for DeleteStatus {
    const NAME: &'static str = DELETE_STATUS;
    type Request = DeleteStatusRequest;
    type Response = DeleteStatusResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteStatusRequest {
    #[serde(flatten)]
    pub buckets: BucketPair,
    /// `None` if the sender does not publish the bucket.
    pub cut: Option<CatalogCut>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteStatusResponse {
    /// `None` if the receiver may have copies that no delete reaches, for lack of a subscription or of a `cut`.
    pub unapplied: Option<UnappliedDeletes>,
}

impl DeleteStatusResponse {
    /// Why this does not prove that the deletes are applied.
    pub fn problem(&self) -> Option<&'static str> {
        match self.unapplied {
            Some(deletes) => (deletes.held > 0 || deletes.are_pending).then_some(UNAPPLIED),
            None => Some(NOT_SUBSCRIBED),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct UnappliedDeletes {
    /// How many await confirmation as a mass delete.
    pub held: u64,
    /// Whether any before the request's `cut` is not applied or not received yet.
    pub are_pending: bool,
}

/// Whether the receiver's bucket still has the last [stamp](crate::publication::stamp) that the sender was told.
pub struct BucketStamp;

impl Service for BucketStamp {
    const NAME: &'static str = BUCKET_STAMP;
    type Request = StampRequest;
    type Response = StampResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct StampRequest {
    pub bucket: String,
    /// 0 if the sender knows no serial.
    pub known: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum StampResponse {
    /// Unless `is_final`, another serial follows for the changes so far.
    Intact { serial: u64, is_final: bool },
    /// The sender must not follow the catalog yet.
    #[serde(other)]
    Refilling,
}

/// What the receiver stores of the sender's bucket.
pub struct StoredCopies;

impl Service for StoredCopies {
    const NAME: &'static str = STORED_COPIES;
    type Request = CopiesRequest;
    type Response = CopiesResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CopiesRequest {
    pub bucket: String,
    pub query: CopiesQuery,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopiesQuery {
    /// The copies among the next [`MAX_COPIES`] keys.
    After(Option<String>),
    /// Which of these keys the receiver's copy of the catalog lacks.
    Absent(Vec<String>),
    /// Which of the next [`MAX_COPIES`] versions in that copy were replaced or deleted.
    Superseded(EntryCursor),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CopiesResponse {
    pub stored: Vec<StoredCopy>,
    /// The key to continue after.
    pub next: Option<String>,
    pub absent: Vec<String>,
    pub superseded: Vec<SupersededVersion>,
    /// Where the next query for those begins.
    pub cursor: Option<EntryCursor>,
}

/// Content that the sender's catalog once had under this key.
#[derive(Debug, Serialize, Deserialize)]
pub struct SupersededVersion {
    #[serde(flatten)]
    pub original: Original,
    /// `None` if the key's last version was deleted, or replaced at the receiver.
    pub current: Option<StoredCopy>,
    /// The catalog still lists it, but an application has deleted its copy. The sender may hold that as a mass delete.
    pub is_listed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct StoredCopy {
    #[serde(flatten)]
    pub original: Original,
    pub attributes: BTreeMap<String, String>,
}

impl From<Put> for StoredCopy {
    fn from(put: Put) -> Self {
        let attributes = put.attributes.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let version = VersionId { size: put.size, modified: put.modified, etag: put.etag };
        Self { original: Original { key: put.key.to_string(), hash: put.hash, version }, attributes }
    }
}

impl StoredCopy {
    pub fn into_put(self) -> anyhow::Result<Put> {
        let Original { key, hash, version: VersionId { size, modified, etag } } = self.original;
        Ok(Put { key: ObjectKey::new(key)?, hash, size, modified, etag, attributes: Attributes::all(self.attributes)? })
    }
}

/// Tells a hold that needs an operator from one that is about to end.
#[derive(Debug, Default)]
pub struct HoldTimer {
    since: Option<Instant>,
}

impl HoldTimer {
    /// Describes the hold once it has lasted.
    pub fn observe(&mut self, response: &DeleteStatusResponse, now: Instant) -> Option<String> {
        let held = response.unapplied.map_or(0, |deletes| deletes.held);
        self.since = (held > 0).then(|| self.since.unwrap_or(now));
        self.since.filter(|since| now - *since >= HOLD_GRACE)?;
        Some(format!(
            "objects that were deleted here, and that the other site keeps as a mass delete: {held}; to delete them, run \
             'rhio confirm-deletes' there"
        ))
    }
}
