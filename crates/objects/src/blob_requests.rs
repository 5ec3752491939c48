//! The retry queue for blobs: objects that a replicated message references by content hash, and that are not stored
//! yet.
//!
//! A request is recorded in the state stream (rhio's own JetStream stream) before its message is written to the
//! destination stream. So even after a crash, a consumer of that message gets the blob or a failure event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::headers;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::{RecentLosses, summarize};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

/// With this many pending requests, each new one expires the oldest that has had a failed attempt.
const EXPIRY_THRESHOLD: usize = 1_000;
/// Further requests are dropped and logged.
const MAX_PENDING: usize = 4_000;
/// The most peers that are remembered as demoted.
const MAX_DEMOTED: usize = 64;
/// The backoff between attempts, in milliseconds.
const BACKOFF_MS: Backoff<u64> = Backoff::new(1_000, 300_000);
/// Failed attempts, about 15 s of them, after which an unavailable blob degrades health. A message often arrives before
/// its author has hashed the object.
const OVERDUE_ATTEMPTS: u32 = 5;

const VERSION: u8 = 1;

/// The stored record of a referenced blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobRequest {
    version: u8,
    pub hash: BlobHash,
    pub subject: String,
    /// The node that signed the message.
    pub author: PublicKey,
    /// When the message arrived, in milliseconds since the Unix epoch. With 0, the next failed attempt is the last.
    pub since: u64,
}

#[derive(Debug)]
struct Pending {
    request: BlobRequest,
    /// The time of the next attempt, in milliseconds since the Unix epoch.
    due: u64,
    attempts: u32,
    running: bool,
    failure: Option<Diagnostic>,
}

#[derive(Debug)]
pub struct BlobRequests {
    state: Arc<StateStore>,
    pending: Mutex<BTreeMap<BlobHash, Pending>>,
    changed: Notify,
    /// Requests that were dropped because the queue was full.
    dropped: AtomicU64,
    abandoned: Mutex<RecentLosses>,
    /// Peers that sent invalid data or stalled, most recent last.
    demoted: Mutex<Vec<PublicKey>>,
}

impl BlobRequests {
    pub fn new(state: Arc<StateStore>) -> Self {
        Self {
            state,
            pending: Default::default(),
            abandoned: Default::default(),
            changed: Notify::new(),
            dropped: AtomicU64::new(0),
            demoted: Default::default(),
        }
    }

    /// Loads the requests that an earlier process recorded.
    pub async fn load(&self) -> Result<(), StateError> {
        for stored in self.state.named_blobs().await? {
            let request =
                serde_json::from_slice(&stored).ok().filter(|request: &BlobRequest| request.version == VERSION);
            match request {
                Some(request) => self.insert(request, 0),
                None => warn!(
                    code = "blob_request_invalid",
                    "cannot parse a pending blob request in the state stream; that blob is not fetched until a \
                     message references it again"
                ),
            }
        }
        Ok(())
    }

    fn insert(&self, request: BlobRequest, now_ms: u64) {
        let pending = Pending { request, due: now_ms, attempts: 0, running: false, failure: None };
        self.pending.lock().entry(pending.request.hash).or_insert(pending);
        self.changed.notify_one();
    }

    /// Records the blobs that these messages reference. Call it before the messages are written.
    pub async fn enqueue(&self, author: PublicKey, records: &[Outgoing], now_ms: u64) -> Result<(), StateError> {
        for record in records {
            let header = headers::get(&record.parts.headers, headers::BLOB);
            let hash = header.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
            let Some(hash) = hash else { continue };
            let known = {
                let mut pending = self.pending.lock();
                if pending.len() >= EXPIRY_THRESHOLD && !pending.contains_key(&hash) {
                    let tried =
                        pending.values_mut().filter(|one| !one.running && one.attempts > 0 && one.request.since > 0);
                    if let Some(oldest) = tried.min_by_key(|one| one.request.since) {
                        oldest.request.since = 0;
                        oldest.due = now_ms;
                    }
                }
                if pending.len() >= MAX_PENDING && !pending.contains_key(&hash) {
                    self.abandon();
                    let refused = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
                    if refused.is_power_of_two() {
                        warn!(
                            code = "blob_queue_full",
                            %hash,
                            refused,
                            "too many blob requests are pending; skipping this blob; republish its message once the \
                             backlog has cleared"
                        );
                    }
                    continue;
                }
                // A new reference may mean that the blob has just become available.
                pending.get_mut(&hash).map(|pending| pending.due = now_ms).is_some()
            };
            if known {
                self.changed.notify_one();
                continue;
            }
            let subject = String::from_utf8_lossy(&record.parts.subject).into_owned();
            let request = BlobRequest { version: VERSION, hash, subject, author, since: now_ms };
            let stored = serde_json::to_vec(&request).unwrap_or_default();
            self.state.put_named_blob(hash, Bytes::from(stored)).await?;
            failpoint::hit("blob-noted");
            self.insert(request, now_ms);
        }
        Ok(())
    }

    /// Takes a request that is due. It counts as running until [`retry`](Self::retry) or [`remove`](Self::remove).
    pub fn take(&self, now_ms: u64) -> Option<BlobRequest> {
        let mut pending = self.pending.lock();
        let next = pending.values_mut().filter(|one| !one.running && one.due <= now_ms).min_by_key(|one| one.due)?;
        next.running = true;
        Some(next.request.clone())
    }

    /// When the next request is due, in milliseconds since the Unix epoch.
    pub fn next_due(&self) -> Option<u64> {
        self.pending.lock().values().filter(|pending| !pending.running).map(|pending| pending.due).min()
    }

    /// Waits until a request is added or becomes due early.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub fn attempts(&self, hash: &BlobHash) -> u32 {
        self.pending.lock().get(hash).map_or(0, |pending| pending.attempts)
    }

    /// Ranks a peer that sent invalid data or stalled below all others.
    pub fn demote(&self, peer: PublicKey) {
        let mut demoted = self.demoted.lock();
        demoted.retain(|one| *one != peer);
        if demoted.len() == MAX_DEMOTED {
            demoted.remove(0);
        }
        demoted.push(peer);
    }

    /// A peer's rank, highest first: peers that were never demoted, then those demoted longest ago.
    pub fn rank(&self, peer: &PublicKey) -> usize {
        self.demoted.lock().iter().rev().position(|one| one == peer).unwrap_or(usize::MAX)
    }

    pub fn record_failure(&self, hash: &BlobHash, diagnostic: Diagnostic) {
        if let Some(pending) = self.pending.lock().get_mut(hash) {
            let message = format!("failed to store blob {hash}: {diagnostic}");
            pending.failure = Some(diagnostic.with_message(message));
        }
    }

    /// Counts a request that is no longer retried.
    pub fn abandon(&self) {
        self.abandoned.lock().add(1, Instant::now());
    }

    /// The failures that degrade health, one for each cause.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        let mut conditions = summarize(self.pending.lock().values().filter_map(|one| {
            one.failure
                .as_ref()
                .filter(|why| why.error_code() != ErrorCode::BlobUnavailable || one.attempts >= OVERDUE_ATTEMPTS)
        }));
        let abandoned = self.abandoned.lock().count(Instant::now());
        let message = |count| format!("named blobs that were not fetched and are no longer retried: {count}");
        conditions.extend(abandoned.map(|count| Diagnostic::new(ErrorCode::BlobAbandoned, message(count))));
        conditions
    }

    pub fn retry(&self, hash: &BlobHash, now_ms: u64) {
        let mut pending = self.pending.lock();
        let Some(pending) = pending.get_mut(hash) else { return };
        let wait = BACKOFF_MS.delay(pending.attempts);
        pending.running = false;
        pending.due = now_ms.saturating_add(wait);
        pending.attempts = pending.attempts.saturating_add(1);
    }

    /// Deletes a request whose outcome has been published. After an error it stays pending.
    pub async fn remove(&self, hash: &BlobHash) -> Result<(), StateError> {
        self.state.drop_named_blob(*hash).await?;
        self.pending.lock().remove(hash);
        Ok(())
    }
}
