//! Stores a subscription's suspects: the keys on which a PUT or DELETE of an earlier leader or connection may still
//! take effect. They come from the write-ahead [`Journal`], and are kept in the state stream (rhio's own JetStream
//! stream). [`Rechecks`] schedules a comparison of each with the catalog, the author's log of the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_nats::lease::Lease;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use rhio_objects_proto::writer::bucket::{KeyId, Mutation, Rechecks, Search, Suspects};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::supervisor::{MAX_BACKOFF, retry};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use super::journal::{Journal, Record, key_id};

/// How often the leader reports its unanswered requests, and polls for a predecessor's report.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A flush only saves rechecks, so it must not delay a shutdown or a reconnect.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a former leader tries to store its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The journal and the suspects of one subscription.
pub struct Fence {
    pub journal: Arc<Journal>,
    store: Arc<StateStore>,
    lease: Lease,
    local_prefix: String,
    pub rechecks: Mutex<Rechecks>,
    /// Follows [`Rechecks::has_unscheduled`].
    has_unscheduled: watch::Sender<bool>,
}

/// The journal's version from before the catalog was loaded. The next write to it is a compare-and-set against that.
pub struct JournalVersion {
    subscription: String,
    settings: u64,
    journal: RecordHandle,
    /// The suspects at that time.
    suspects: Suspects,
}

impl Fence {
    pub fn new(
        store: Arc<StateStore>,
        lease: Lease,
        local_prefix: String,
        has_unscheduled: watch::Sender<bool>,
    ) -> Self {
        Self { journal: Arc::default(), store, lease, local_prefix, rechecks: Mutex::default(), has_unscheduled }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Rechecks) -> T) -> T {
        let mut rechecks = self.rechecks.lock();
        let result = change(&mut rechecks);
        let now = rechecks.has_unscheduled();
        self.has_unscheduled.send_if_modified(|before| std::mem::replace(before, now) != now);
        result
    }

    fn key_id(&self, key: &ObjectKey) -> KeyId {
        key_id(&[&self.local_prefix, key.as_str()])
    }

    /// Whether an earlier request may still change this key of the local bucket.
    pub fn is_suspect(&self, local_key: &ObjectKey) -> bool {
        let id = key_id(&[local_key.as_str()]);
        self.journal.is_abandoned(id) || self.rechecks.lock().is_suspect(id)
    }

    /// Turns what was in flight into suspects. It must run before the stored catalog is read. `settings` is a digest of
    /// those that decide which deletes apply.
    pub async fn open(&self, subscription: String, settings: u64) -> Result<JournalVersion, StateError> {
        let (journal, record) = self.store.record::<Record>(&StateSubject::InFlight(subscription.clone())).await?;
        let mut in_flight = self.journal.recorded();
        in_flight.extend(record.unwrap_or_default().in_flight);
        let suspects = report(&self.store, &subscription, &in_flight, Some(settings)).await?;
        self.journal.clear();
        Ok(JournalVersion { subscription, settings, journal, suspects })
    }

    /// Starts again for a catalog that was just loaded. Its last operation is `applied`, in an epoch with this `scope`.
    pub fn reset(
        &self,
        opened: &JournalVersion,
        follows_deletes: bool,
        applied: Option<(LogId, OpSeq)>,
        scope: Option<&str>,
    ) {
        self.update(|rechecks| *rechecks = Rechecks::new(opened.suspects.clone(), follows_deletes, applied, scope));
    }

    /// Takes the stored suspects, and removes the finished ones from them.
    pub async fn merge(&self, subscription: &str) -> Result<(), StateError> {
        let (handle, stored) = self.store.record::<Suspects>(&StateSubject::Suspects(subscription.to_owned())).await?;
        let stored = stored.unwrap_or_default();
        let merged = self.update(|rechecks| rechecks.merge(&stored, now_millis()));
        if merged != stored {
            self.store.write_record(handle, &merged).await?;
        }
        Ok(())
    }

    /// Takes the operations that the subscription applies, from which the rechecks learn what each key should hold.
    pub fn apply(&self, operations: &[Operation]) {
        self.update(|rechecks| rechecks.apply(operations, |key| self.key_id(key)));
    }

    /// Whether some suspects wait for their entries to be looked up in the stored catalog.
    pub fn has_unscheduled(&self) -> bool {
        *self.has_unscheduled.borrow()
    }

    /// Waits for such suspects, and starts their lookup.
    pub async fn begin_lookup(&self) {
        // It cannot fail while `self` holds the sender.
        let _ = self.has_unscheduled.subscribe().wait_for(|has_unscheduled| *has_unscheduled).await;
        self.update(Rechecks::begin_lookup);
    }

    pub fn is_looking_up(&self) -> bool {
        self.rechecks.lock().is_looking_up()
    }

    /// The last commit that the lookup has read: its catalog, and its sequence in the state stream.
    pub fn cursor(&self) -> Option<(LogId, u64)> {
        self.rechecks.lock().cursor()
    }

    /// Passes a stored commit to a search for the lookup's start.
    pub fn search(&self, search: &mut Search, seq: u64, operations: &[Operation]) {
        search.read(seq, operations, |key| self.key_id(key));
    }

    /// Passes a stored commit to the lookup.
    pub fn read(&self, seq: u64, operations: &[Operation]) {
        self.update(|rechecks| rechecks.read(seq, operations, |key| self.key_id(key)));
    }

    /// Runs beside a session. Returns when another process has written the journal; the session then has to start again.
    pub async fn run(&self, opened: JournalVersion) -> Result<(), StateError> {
        let Err(error) = tokio::select! {
            failed = self.journal.run(&self.store, &self.lease, opened.journal) => failed,
            failed = self.poll(&opened.subscription, opened.settings) => failed,
        };
        match error {
            StateError::Conflict { .. } => Ok(()),
            error => Err(error),
        }
    }

    async fn poll(&self, subscription: &str, settings: u64) -> Result<!, StateError> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let abandoned = self.journal.abandoned();
            if !abandoned.is_empty() {
                let mutations = abandoned.iter().map(|(_, mutation)| *mutation).collect();
                report(&self.store, subscription, &mutations, Some(settings)).await?;
            }
            self.merge(subscription).await?;
            self.journal.forget(&abandoned);
        }
    }

    /// Runs after a session. If it fails, the finished mutations are rechecked too.
    pub async fn flush(&self) {
        if let Ok(Err(error)) = timeout(FLUSH_TIMEOUT, self.journal.flush(&self.store)).await {
            debug!(%error, "failed to flush the journal of object writes");
        }
    }

    /// Reports the last mutations in the background. A process that was frozen may have sent them just now, long after
    /// its successor stopped checking.
    pub fn hand_over(&self, subscription: String) {
        let store = Arc::clone(&self.store);
        let in_flight = self.journal.recorded();
        if in_flight.is_empty() {
            return;
        }
        // It outlives the router, and must not delay its shutdown.
        tokio::spawn(timeout(REPORT_TIMEOUT, async move {
            let attempt = || report(&store, &subscription, &in_flight, None);
            retry("failed to report the object writes that were in flight", MAX_BACKOFF, attempt).await;
        }));
    }
}

/// Adds mutations to the stored suspects, and returns them all. Only the leader passes its `settings`.
async fn report(
    store: &StateStore,
    subscription: &str,
    in_flight: &BTreeSet<Mutation>,
    settings: Option<u64>,
) -> Result<Suspects, StateError> {
    let (handle, stored) = store.record::<Suspects>(&StateSubject::Suspects(subscription.to_owned())).await?;
    let stored = stored.unwrap_or_default();
    let mut suspects = stored.clone();
    suspects.report(in_flight.iter().copied(), now_millis());
    if let Some(settings) = settings {
        suspects.set_settings(settings);
    }
    if suspects != stored {
        store.write_record(handle, &suspects).await?;
    }
    Ok(suspects)
}
