//! What messages of other clusters have named, and is not here yet.
//!
//! The invariant: a blob is noted in the state stream before the message that names it is written to the local stream. So
//! whoever has seen the message can count on the blob, or on being told why it does not come, whatever crashes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::messages::headers;
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_nats::state::{StateError, StateStore};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::{Recent, summarize};

/// Blobs that are waited for. From there on a new one takes the place of one that was tried in vain, which apps are told of
/// as failed. Of more than the second number nothing is noted, which is logged.
const MAX_WISHES: (usize, usize) = (1_000, 4_000);
/// Nodes that are remembered for having failed.
const MAX_DOUBTED: usize = 64;
/// The backoff between attempts, in milliseconds.
const BACKOFF_MS: Backoff<u64> = Backoff::new(1_000, 300_000);
/// Failed attempts, about 15 s of them, after which a blob that nobody has degrades health. A message often arrives before
/// its author has hashed the object.
const OVERDUE_TRIES: u32 = 5;

const VERSION: u8 = 1;

/// A blob that a message has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobRequest {
    /// Format of the note.
    version: u8,
    /// The blob.
    pub hash: BlobHash,
    /// The message's subject.
    pub subject: String,
    /// The node that has signed the message.
    pub author: PublicKey,
    /// When it came, in milliseconds since the Unix epoch.
    pub since: u64,
}

#[derive(Debug)]
struct Open {
    request: BlobRequest,
    /// When it is tried next.
    due: u64,
    tries: u32,
    running: bool,
    /// Why the last attempt failed.
    failure: Option<Diagnostic>,
}

/// All of them.
#[derive(Debug)]
pub struct BlobRequests {
    state: Arc<StateStore>,
    open: Mutex<BTreeMap<BlobHash, Open>>,
    changed: Notify,
    /// Blobs that there was no room for.
    refused: AtomicU64,
    /// Blobs that were given up lately.
    abandoned: Mutex<Recent>,
    /// Nodes that sent something else than they were asked for, or nothing at all, the last one last.
    doubted: Mutex<Vec<PublicKey>>,
}

impl BlobRequests {
    /// Nothing is waited for yet.
    pub fn new(state: Arc<StateStore>) -> Self {
        let (open, doubted, abandoned) = Default::default();
        Self { state, open, abandoned, changed: Notify::new(), refused: AtomicU64::new(0), doubted }
    }

    /// Goes on with what an earlier process has noted.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn load(&self) -> Result<(), StateError> {
        for note in self.state.named_blobs().await? {
            let request = serde_json::from_slice(&note).ok().filter(|request: &BlobRequest| request.version == VERSION);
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
        let open = Open { request, due: now_ms, tries: 0, running: false, failure: None };
        self.open.lock().entry(open.request.hash).or_insert(open);
        self.changed.notify_one();
    }

    /// Notes what the author's messages name. They are not in the local stream yet.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn enqueue(&self, author: PublicKey, records: &[Outgoing], now_ms: u64) -> Result<(), StateError> {
        for record in records {
            let named = headers::get(&record.parts.headers, headers::BLOB);
            let hash = named.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
            let Some(hash) = hash else { continue };
            let known = {
                let mut open = self.open.lock();
                if open.len() >= MAX_WISHES.0 && !open.contains_key(&hash) {
                    let tried = open.values_mut().filter(|one| !one.running && one.tries > 0 && one.request.since > 0);
                    if let Some(oldest) = tried.min_by_key(|one| one.request.since) {
                        (oldest.request.since, oldest.due) = (0, now_ms);
                    }
                }
                if open.len() >= MAX_WISHES.1 && !open.contains_key(&hash) {
                    self.abandon();
                    let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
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
                // Whoever names it again may have put it there just now.
                open.get_mut(&hash).map(|open| open.due = now_ms).is_some()
            };
            if known {
                self.changed.notify_one();
                continue;
            }
            let subject = String::from_utf8_lossy(&record.parts.subject).into_owned();
            let request = BlobRequest { version: VERSION, hash, subject, author, since: now_ms };
            let note = serde_json::to_vec(&request).unwrap_or_default();
            self.state.put_named_blob(hash, Bytes::from(note)).await?;
            failpoint::hit("blob-noted");
            self.insert(request, now_ms);
        }
        Ok(())
    }

    /// Takes one that is due, until [`again`](Self::again) or [`end`](Self::end) is said of it.
    pub fn take(&self, now_ms: u64) -> Option<BlobRequest> {
        let mut open = self.open.lock();
        let next = open.values_mut().filter(|open| !open.running && open.due <= now_ms).min_by_key(|open| open.due)?;
        next.running = true;
        Some(next.request.clone())
    }

    /// When the next one is due, in milliseconds since the Unix epoch.
    pub fn next_due(&self) -> Option<u64> {
        self.open.lock().values().filter(|open| !open.running).map(|open| open.due).min()
    }

    /// Waits until something was named.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// How often it was tried in vain.
    pub fn tries(&self, hash: &BlobHash) -> u32 {
        self.open.lock().get(hash).map_or(0, |open| open.tries)
    }

    /// A node has sent something else than it was asked for, or nothing at all: from now on others are asked before it.
    pub fn doubt(&self, peer: PublicKey) {
        let mut doubted = self.doubted.lock();
        doubted.retain(|one| *one != peer);
        if doubted.len() == MAX_DOUBTED {
            doubted.remove(0);
        }
        doubted.push(peer);
    }

    /// Those with the highest number are to be asked first: who has not failed, then those for whom that is longest ago.
    pub fn trust(&self, peer: &PublicKey) -> usize {
        self.doubted.lock().iter().rev().position(|one| one == peer).unwrap_or(usize::MAX)
    }

    /// Records why an attempt failed.
    pub fn failed(&self, hash: &BlobHash, diagnostic: Diagnostic) {
        if let Some(open) = self.open.lock().get_mut(hash) {
            let words = format!("failed to store blob {hash}: {diagnostic}");
            open.failure = Some(diagnostic.with_message(words));
        }
    }

    /// Counts a blob that is not fetched any more.
    pub fn abandon(&self) {
        self.abandoned.lock().add(1, Instant::now());
    }

    /// What an operator must know of blobs that are not stored, one entry for each cause.
    pub fn conditions(&self) -> Vec<Diagnostic> {
        let mut conditions = summarize(self.open.lock().values().filter_map(|open| {
            open.failure.as_ref().filter(|why| why.cause() != ErrorCode::BlobUnavailable || open.tries >= OVERDUE_TRIES)
        }));
        let abandoned = self.abandoned.lock().count(Instant::now());
        conditions.extend(abandoned.map(|count| {
            Diagnostic::new(
                ErrorCode::BlobAbandoned,
                format!("referenced blobs that were not fetched and are no longer retried: {count}"),
            )
        }));
        conditions
    }

    /// It is not here yet: schedules a retry.
    pub fn again(&self, hash: &BlobHash, now_ms: u64) {
        let mut open = self.open.lock();
        let Some(open) = open.get_mut(hash) else { return };
        let wait = BACKOFF_MS.delay(open.tries);
        (open.running, open.due, open.tries) = (false, now_ms.saturating_add(wait), open.tries.saturating_add(1));
    }

    /// Apps know what became of it.
    ///
    /// # Errors
    /// When NATS does not answer; then it is looked at once more.
    pub async fn end(&self, hash: &BlobHash) -> Result<(), StateError> {
        self.state.drop_named_blob(*hash).await?;
        self.open.lock().remove(hash);
        Ok(())
    }
}
