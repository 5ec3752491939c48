//! Stores a subscription's suspects: the keys on which a PUT or DELETE of an earlier leader or connection may still
//! take effect. They come from the write-ahead [`Journal`], and are kept in the state stream (rhio's own JetStream
//! stream). [`RecheckSchedule`] schedules a comparison of each with the catalog, the author's log of the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::log::operation::Operation;
use rhio_core::objects::writer::bucket::{Mutation, RecheckSchedule, Suspects};
use rhio_nats::lease::Lease;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{RecordHandle, StateError, StateStore};

use super::journal::{Journal, Record, key_id};
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// How often the leader polls for a predecessor's report.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a former leader tries to store its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The journal and the suspects of one subscription. It exists only with high availability, where several processes of
/// one node compete for a lease, and only its holder, the leader, writes.
pub struct Fence {
    pub journal: Arc<Journal>,
    store: Arc<StateStore>,
    lease: Lease,
    local_prefix: String,
    pub rechecks: Mutex<RecheckSchedule>,
}

/// The journal's version from before the catalog was loaded. The next write to it is a compare-and-set against that.
pub struct JournalVersion {
    subscription: String,
    journal: RecordHandle,
    /// The suspects at that time.
    suspects: Suspects,
}

impl Fence {
    pub fn new(store: Arc<StateStore>, lease: Lease, local_prefix: String) -> Self {
        Self { journal: Arc::default(), store, lease, local_prefix, rechecks: Mutex::default() }
    }

    /// Turns what was in flight into suspects. It must run before the stored catalog is read.
    pub async fn open(&self, subscription: String) -> Result<JournalVersion, StateError> {
        let (journal, record) = self.store.record::<Record>(&StateSubject::InFlight(subscription.clone())).await?;
        let mut in_flight = self.journal.recorded();
        in_flight.extend(record.unwrap_or_default().in_flight);
        let suspects = report(&self.store, &subscription, &in_flight).await?;
        self.journal.clear();
        Ok(JournalVersion { subscription, journal, suspects })
    }

    /// Starts a new schedule, which has to `observe` the whole catalog.
    pub fn reset(&self, opened: &JournalVersion, follows_deletes: bool) {
        *self.rechecks.lock() = RecheckSchedule::new(&opened.suspects, follows_deletes);
    }

    /// Updates the schedule from the stored suspects, and removes the finished ones from them. Returns `false` if one is
    /// new: only loading the catalog shows what its key should hold.
    pub async fn merge(&self, subscription: &str) -> Result<bool, StateError> {
        let (handle, stored) = self.store.record::<Suspects>(&StateSubject::Suspects(subscription.to_owned())).await?;
        let stored = stored.unwrap_or_default();
        let Some(merged) = self.rechecks.lock().merge(&stored, now_millis()) else { return Ok(false) };
        if merged != stored {
            self.store.write_record(handle, &merged).await?;
        }
        Ok(true)
    }

    /// Passes the catalog's operations, in order, to the rechecks, which learn what each suspect should contain.
    pub fn observe(&self, operations: &[Operation]) {
        let mut rechecks = self.rechecks.lock();
        for operation in operations {
            let log = operation.log();
            let first = operation.before().items;
            rechecks.observe(log, first, operation.entries(), |key| key_id(&[&self.local_prefix, key.as_str()]));
        }
    }

    /// Runs beside a session. Returns when another process has written the journal or reported new suspects; the
    /// session then has to start again.
    pub async fn run(&self, opened: JournalVersion) -> Result<(), StateError> {
        let outcome = tokio::select! {
            failed = self.journal.run(&self.store, &self.lease, opened.journal) => failed.map(|never| match never {}),
            outcome = self.poll(&opened.subscription) => outcome,
        };
        match outcome {
            Err(StateError::Conflict { .. }) => Ok(()),
            outcome => outcome,
        }
    }

    async fn poll(&self, subscription: &str) -> Result<(), StateError> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.merge(subscription).await? {
                return Ok(());
            }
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
        tokio::spawn(tokio::time::timeout(REPORT_TIMEOUT, async move {
            let attempt = || report(&store, &subscription, &in_flight);
            retry("failed to report the object writes that were in flight", MAX_BACKOFF, attempt).await;
        }));
    }
}

/// Adds mutations to the stored suspects, and returns them all.
async fn report(
    store: &StateStore,
    subscription: &str,
    in_flight: &BTreeSet<Mutation>,
) -> Result<Suspects, StateError> {
    let (handle, stored) = store.record::<Suspects>(&StateSubject::Suspects(subscription.to_owned())).await?;
    let mut suspects = stored.unwrap_or_default();
    if !in_flight.is_empty() {
        suspects.report(in_flight.iter().copied(), now_millis());
        store.write_record(handle, &suspects).await?;
    }
    Ok(suspects)
}
