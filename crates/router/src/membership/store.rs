//! Stores the [roster](crate::roster) in the state stream.
//!
//! A change is passed to the [`Reconciler`], which puts it into effect, only once it is durable. A background task
//! loads the roster at startup, and writes it again from memory if the stream has lost it. What a change takes away is
//! first added to the [revocations](super::revocations). A record that the node has not signed counts as damaged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::peers::stored_roster::{RosterError, StoredRoster};
use rhio_core::settings::router::Node;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{SharedRecord, StateError, StateStore};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::supervisor::backoff;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::{Notify, OnceCell};
use tracing::{debug, warn};

use super::revocations::Revocations;
use crate::reconcile::Reconciler;
use crate::roster::Roster;

/// How often a roster that is in use is compared with the stored one.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// Consecutive failed syncs before health is degraded.
const MAX_SILENT_FAILURES: u32 = 5;

pub struct RosterStore {
    state: Arc<StateStore>,
    key: SigningKey,
    reconciler: Arc<Reconciler>,
    record: SharedRecord<StoredRoster>,
    /// Notified when a write starts, because one that fails may still have been stored.
    written: Notify,
    failure: Mutex<Option<Diagnostic>>,
    revocations: OnceCell<Mutex<Revocations>>,
    /// Has the file of revocations.
    folder: PathBuf,
    /// Why that file lacks the latest revocations. Each sync tries again.
    unsaved: Mutex<Option<Diagnostic>>,
}

impl RosterStore {
    pub fn new(state: Arc<StateStore>, key: SigningKey, reconciler: Arc<Reconciler>, folder: &Path) -> Self {
        let record = SharedRecord::new(StateSubject::Peers);
        Self {
            state,
            key,
            reconciler,
            record,
            written: Notify::new(),
            failure: Mutex::default(),
            revocations: OnceCell::new(),
            folder: folder.to_owned(),
            unsaved: Mutex::default(),
        }
    }

    /// Why the roster is not in sync with the state stream, or its revocations are not on disk.
    pub fn failure(&self) -> Option<Diagnostic> {
        let failure = self.failure.lock().clone();
        failure.or_else(|| self.unsaved_revocations())
    }

    pub fn unsaved_revocations(&self) -> Option<Diagnostic> {
        self.unsaved.lock().clone()
    }

    fn revocations_file(&self, node: PublicKey) -> PathBuf {
        self.folder.join(format!("revoked-{node}.json"))
    }

    /// Like any file in `blobs_dir`, a damaged one is replaced.
    async fn read_revocations(&self, node: PublicKey) -> Revocations {
        let file = self.revocations_file(node);
        Revocations::read(file.clone()).await.unwrap_or_else(|error| {
            warn!(
                code = "peer_revocations_unreadable",
                file = %file.display(),
                %error,
                "failed to read the removed peers; check in `rhio peers` that a power cut has brought none back"
            );
            Revocations::default()
        })
    }

    async fn write_revocations(&self, revocations: &Mutex<Revocations>) {
        let latest = revocations.lock().clone();
        let file = self.revocations_file(self.state.node());
        let written = latest.write(file.clone()).await;
        *self.unsaved.lock() = written
            .err()
            .map(|error| Diagnostic::new(ErrorCode::BlobsDir, format!("cannot write {}: {error}", file.display())));
    }

    /// The roster that the node has stored under a previous key, without the peers that it has removed since.
    pub async fn of_previous_key(
        &self,
        previous: PublicKey,
    ) -> Result<Result<Option<Roster>, RosterError>, StateError> {
        let stored = self.state.record_of::<StoredRoster>(previous, &StateSubject::Peers).await?;
        let mut roster = stored.map(|stored| stored.verify(previous)).transpose();
        if let Ok(Some(roster)) = &mut roster {
            self.read_revocations(previous).await.apply(roster);
        }
        Ok(roster)
    }

    /// Applies `change`, which also gets the configured peers, to the latest roster. Nothing is stored if it fails.
    pub async fn update<T, E>(
        &self,
        change: impl FnOnce(&mut Roster, &[Node]) -> Result<T, E>,
    ) -> Result<Result<T, E>, StateError> {
        let me = self.state.node();
        let revocations = self.revocations.get_or_init(|| async { Mutex::new(self.read_revocations(me).await) }).await;
        let (mut record, stored) = self.record.lock(&self.state).await?;
        let stored = stored.map(|stored| stored.verify::<Roster>(me)).transpose();
        let stored = stored.map_err(|error| record.corrupt(error))?.unwrap_or_default();
        let known = self.reconciler.with_roster(Roster::clone);
        let is_lost = stored.version < known.version;
        let mut roster = if is_lost { known } else { stored.clone() };
        let is_rolled_back = revocations.lock().apply(&mut roster);
        revocations.lock().apply_needs_allow(&mut roster);
        // The peers are in effect even if the write below fails, for example on a full stream.
        self.reconciler.set_roster(roster.clone());

        roster.needs_allow = *self.reconciler.needs_allow.borrow();
        let configured = self.reconciler.with_configured(|configured| configured.nodes.clone());
        roster.drop_expired_invites(now_millis());
        let credentials = roster.credentials();
        roster.prune(&configured, now_millis());
        let outcome = change(&mut roster, &configured);
        roster.prune(&configured, now_millis());
        let is_change = outcome.is_ok() && roster != stored;
        roster.version = roster.version.max(revocations.lock().version()).saturating_add(1).max(now_millis());
        let is_revocation = is_change && revocations.lock().record(&credentials, &roster);
        let version = if is_change { roster.version } else { stored.version };
        let is_mark_changed = outcome.is_ok() && revocations.lock().record_needs_allow(roster.needs_allow, version);
        if is_revocation || is_mark_changed || self.unsaved_revocations().is_some() {
            self.write_revocations(revocations).await;
        }
        if is_change {
            self.written.notify_one();
            let signed = StoredRoster::new(&self.key, &roster).map_err(|error| record.corrupt(error))?;
            record.write(&signed).await?;
            self.reconciler.set_roster(roster);
            if is_lost {
                warn!(
                    code = "peers_restored",
                    "the state stream lost the joined peers; stored them again from memory, no action needed"
                );
            }
            if is_rolled_back {
                warn!(
                    code = "peer_revocations_repeated",
                    "the state stream lost the removal of a peer or an invite; removed it again, no action needed"
                );
            }
        }
        Ok(outcome)
    }

    /// Loads the roster and keeps it in sync. While none has ever been written (version 0), it sends no more requests.
    pub async fn run(&self) {
        let mut backoff = backoff();
        let mut failures = 0;
        let mut needs_allow = self.reconciler.needs_allow.subscribe();
        loop {
            let outcome = self.update(|_, _| Ok::<(), ()>(())).await;
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            self.report(outcome.err().as_ref(), failures);
            if failures > 0 {
                // The stream may have been deleted. The next sync reports what still fails.
                let _ = self.state.ensure().await;
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            tokio::select! {
                () = self.next_sync() => {}
                Ok(()) = needs_allow.changed() => {}
            }
        }
    }

    async fn next_sync(&self) {
        if self.reconciler.with_roster(|roster| roster.version == 0) {
            self.written.notified().await;
        }
        tokio::time::sleep(SYNC_INTERVAL).await;
    }

    fn report(&self, error: Option<&StateError>, failures: u32) {
        let failure = error.map(|error| Diagnostic::new(ErrorCode::from(error), error.to_string()));
        if let Some(failure) = &failure {
            debug!(error = %failure, "failed to sync the joined peers with the state stream; retrying");
            if failure.error_code() == ErrorCode::StateDamaged {
                // No retry repairs it. Publishers wait for a roster, so put the one in memory into effect, and the
                // configured peers are still served.
                let mut roster = self.reconciler.with_roster(Roster::clone);
                if let Some(revocations) = self.revocations.get() {
                    revocations.lock().apply_needs_allow(&mut roster);
                }
                self.reconciler.set_roster(roster);
            } else {
                // Until the first roster is loaded, the tasks that wait for it show this error in their status.
                self.reconciler.set_load_failure(failure.clone());
            }
        }
        // The health checks report an unreachable NATS.
        let is_reportable = matches!(error, Some(StateError::Corrupt { .. }))
            || failure.as_ref().is_some_and(|failure| failure.error_code() == ErrorCode::StateFull);
        let failure = failure.filter(|_| is_reportable && failures >= MAX_SILENT_FAILURES);
        let mut shown = self.failure.lock();
        if let (None, Some(failure)) = (&*shown, &failure) {
            warn!(code = failure.code(), remedy = failure.remedy(), "cannot sync the joined peers: {failure}");
        }
        *shown = failure;
    }
}
