//! A subscription to a bucket: what it is about, and what its tasks share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rhio_blobs::bucket::Bucket;
use rhio_core::catalog::landing::Lag;
use rhio_core::catalog::progress::Progress;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::policy::Readers;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use super::failures::ObjectFailures;
use super::store::RESERVED_LANDINGS;
use crate::replication::control::Control;
use crate::replication::readership::Readership;
use crate::replication::replica::LogReplicas;
use crate::runtime::supervisor::Supervised;
use crate::settings::Deletes;
use crate::status::{Count, EntryStatus};
use capabilities::{Conditions, Names, Room, Speed, Versions};
use queries::QueryHandle;
use resync::Resync;
use sources::Sources;

pub mod capabilities;
pub mod queries;
pub mod resync;
pub mod sources;

/// One subscription.
#[derive(Debug)]
pub struct BucketSubscription {
    /// The author's bucket.
    pub remote: String,
    /// The local bucket.
    pub bucket: Arc<dyn Bucket>,
    /// Whose it is.
    pub author: PublicKey,
    /// What becomes of an object here that the author deletes.
    pub deletes: Deletes,
    /// Objects whose content was here already.
    pub copied: AtomicU64,
    /// The operator wants the deletes that are held to be followed.
    pub confirmed: Notify,
    pub holds: AtomicBool,
    /// Objects that are here, and their bytes.
    pub here: (AtomicU64, AtomicU64),
    /// What it holds of the author's catalogs.
    pub held: LogReplicas,
    /// Which entries of the newest catalog are settled here, as others are told.
    settled: Mutex<Option<(LogId, Progress)>>,
    /// Who reads them from here. Whether somebody may, the author's charters say.
    pub readership: Readership,
    /// Who can be asked for content.
    pub sources: Arc<Sources>,
    /// What is lacking here.
    pub lack: watch::Sender<Lag>,
    /// Answers which objects there are.
    pub queries: QueryHandle,
    /// Somebody wants back what the local bucket lacks.
    pub resync: Resync,
    /// When objects were last found to be gone that had arrived, in milliseconds since the Unix epoch; 0 for never.
    pub missed: AtomicU64,
    /// Objects that are not here, and why.
    pub failures: ObjectFailures,
    pub conditions: Conditions,
    pub names: Names,
    pub room: Room,
    /// Objects that have another content than the author's, or than is noted with them.
    pub strangers: Versions,
    /// Objects that have the content that is noted with them.
    pub proven: Versions,
    pub speed: Speed,
    /// What it may have under way when others have taken all memory for that.
    pub reserved: [Arc<Semaphore>; 2],
    /// Pauses it.
    pub control: Control,
    /// What an operator sees of it.
    pub status: EntryStatus,
    /// Ends its task.
    pub stop: CancellationToken,
}

impl BucketSubscription {
    /// A subscription that has not begun.
    pub fn new(
        remote: String,
        bucket: Arc<dyn Bucket>,
        author: PublicKey,
        deletes: Deletes,
        stop: CancellationToken,
    ) -> Self {
        let local = bucket.name();
        let id = format!("subscription:bucket:{remote}:{local}:{}", author.short());
        let span = error_span!(parent: None, "subscription", subscription = %id, bucket = %local, peer = %author);
        let name = format!("subscription to bucket '{remote}' from {} into bucket '{local}'", author.short());
        let status = EntryStatus::new(id, name, span);
        Self {
            remote,
            bucket,
            author,
            deletes,
            copied: AtomicU64::new(0),
            confirmed: Notify::new(),
            holds: AtomicBool::new(false),
            here: Default::default(),
            held: LogReplicas::default(),
            settled: Mutex::default(),
            readership: Readership::new(Readers::Listed(BTreeSet::new())),
            sources: Arc::default(),
            lack: watch::Sender::default(),
            queries: QueryHandle::default(),
            resync: Resync::default(),
            missed: AtomicU64::new(0),
            failures: ObjectFailures::default(),
            conditions: Conditions::default(),
            names: Names::default(),
            room: Room::default(),
            strangers: Versions::default(),
            proven: Versions::default(),
            speed: Speed::default(),
            reserved: RESERVED_LANDINGS.map(|few| Arc::new(Semaphore::new(few))),
            control: Control::new(status.clone()),
            status,
            stop,
        }
    }

    /// Whether deletes wait for an operator's word.
    pub fn holds_deletes(&self) -> bool {
        self.holds.load(Ordering::Relaxed)
    }

    /// Notes which entries of a catalog are settled.
    pub fn set_settled(&self, log: LogId, progress: &Progress) {
        *self.settled.lock().unwrap_or_else(PoisonError::into_inner) = Some((log, progress.told()));
    }

    /// The newest catalog that is known.
    pub fn catalog(&self) -> Option<LogId> {
        self.settled.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|(log, _)| *log)
    }

    /// Which entries of a catalog are settled here, as others are told: their objects can be had from here.
    pub fn settled(&self, log: LogId) -> Progress {
        let settled = self.settled.lock().unwrap_or_else(PoisonError::into_inner);
        settled.as_ref().filter(|(of, _)| *of == log).map(|(_, progress)| progress.clone()).unwrap_or_default()
    }

    /// Who feeds it: the author, or a holder of its catalog. `None` while nobody does.
    pub fn provider(&self) -> Option<PublicKey> {
        self.sources.provider()
    }

    /// The author's objects that are here.
    pub fn here(&self) -> Count {
        Count { messages: self.here.0.load(Ordering::Relaxed), bytes: self.here.1.load(Ordering::Relaxed) }
    }

    /// Names this subscription's copies and notes: 16 hex digits.
    pub fn id(&self) -> String {
        blake3::hash(format!("bucket {}", self.bucket.name()).as_bytes()).to_hex()[..16].to_owned()
    }
}

impl Supervised for BucketSubscription {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
