//! Holds receipts: a subscriber's signed statements of which items of an author's log it stores.
//!
//! Only the latest one per signer, log and subscription is kept. This node has those for its own logs, those for logs
//! that it forwards, and those that it has signed. A background task persists other signers' receipts in JetStream.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use board::Board;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::receipts::format::Receipt;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::runtime::quotas::Quotas;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

pub mod board;

/// Limits on the count and the bytes of receipts: in total, and per signer.
const MAX_TOTAL: (usize, usize) = (65_536, 32 << 20);
const MAX_PER_SIGNER: (usize, usize) = (4096, 4 << 20);
/// Limits on open receipt streams, and separately on audits (an author's requests to check a destination): in total,
/// and per peer.
const MAX_STREAMS: (usize, usize) = (4096, 256);
/// The pause after a round of writes to the state stream is this multiple of its duration, within the two bounds below.
const WRITE_PAUSE_FACTOR: u32 = 20;
const MIN_WRITE_PAUSE: Duration = Duration::from_millis(500);
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
/// How long a receipt is kept once its log is gone or its signer is not admitted.
const RETENTION: Duration = Duration::from_secs(3600);

/// The signer, the log, and the number of the signer's subscription.
pub type ReceiptKey = (PublicKey, LogId, u64);
/// A receipt's version and hash, which order the receipts of one key. The hash breaks a tie, which a signer that has
/// lost its state can cause.
pub type Rank = (u64, [u8; 32]);

#[derive(Clone, Debug)]
pub struct RankedReceipt {
    pub receipt: Receipt,
    pub rank: Rank,
}

impl From<Receipt> for RankedReceipt {
    fn from(receipt: Receipt) -> Self {
        Self { rank: (receipt.claim().version, *blake3::hash(&receipt.encode()).as_bytes()), receipt }
    }
}

#[derive(Default)]
struct Inner {
    receipts: BTreeMap<ReceiptKey, RankedReceipt>,
    /// The count and bytes of each other signer's receipts.
    usage: BTreeMap<PublicKey, (usize, usize)>,
    /// The keys whose version in the state stream is outdated.
    dirty: BTreeSet<ReceiptKey>,
    evictions: u64,
    /// The peer that has delivered each signer's latest receipt. Not persisted: peers send them again after a restart.
    senders: BTreeMap<PublicKey, PublicKey>,
}

impl Inner {
    fn remove(&mut self, key: &ReceiptKey) {
        let Some(old) = self.receipts.remove(key) else { return };
        if let Some((count, bytes)) = self.usage.get_mut(&key.0) {
            (*count, *bytes) = (*count - 1, *bytes - old.receipt.encode().len());
            self.usage.retain(|_, (count, _)| *count > 0);
            self.dirty.insert(*key);
        }
    }

    fn has_capacity(&self, signer: &PublicKey, len: usize) -> bool {
        let fits = |(count, bytes): (usize, usize), max: (usize, usize)| count < max.0 && bytes + len <= max.1;
        let total = self.usage.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        fits(total, MAX_TOTAL) && fits(self.usage.get(signer).copied().unwrap_or_default(), MAX_PER_SIGNER)
    }
}

pub struct Receipts {
    me: PublicKey,
    inner: Mutex<Inner>,
    changes: watch::Sender<()>,
    loaded: watch::Sender<bool>,
    /// What this node's subscriptions store. Its own receipts are signed from that.
    pub board: Board,
    pub(super) streams: Quotas,
    /// The audits that peers are waiting for.
    pub audits: Quotas,
    /// Held from reading the board to storing its receipts, so that versions follow the order of its updates.
    pub(super) signing: Mutex<()>,
    /// When this node last completed an audit, which means that an author waits for receipts.
    pub(super) audited: Mutex<Option<Instant>>,
}

impl Receipts {
    pub fn new(me: PublicKey) -> Self {
        Self {
            me,
            inner: Mutex::default(),
            changes: watch::Sender::default(),
            loaded: watch::Sender::default(),
            board: Board::default(),
            streams: Quotas::new(MAX_STREAMS.0, MAX_STREAMS.1),
            audits: Quotas::new(MAX_STREAMS.0, MAX_STREAMS.1),
            signing: Mutex::default(),
            audited: Mutex::default(),
        }
    }

    /// The receipts for a log. At a subscriber, that includes its own.
    pub fn of(&self, log: LogId) -> Vec<Receipt> {
        self.select(|of| of.receipt.claim().log == log).into_iter().map(|of| of.receipt).collect()
    }

    pub fn of_author(&self, author: PublicKey) -> Vec<Receipt> {
        self.select(|of| of.receipt.claim().author == author).into_iter().map(|of| of.receipt).collect()
    }

    /// The peer through which a signer's receipts for this node's logs arrive, unless it sends them itself.
    pub fn forwarder_of(&self, signer: &PublicKey) -> Option<PublicKey> {
        self.inner.lock().senders.get(signer).copied().filter(|sender| sender != signer)
    }

    /// Records who has delivered a receipt, if it is for one of this node's logs and is the stored version.
    pub(super) fn record_sender(&self, receipt: &Receipt, sender: PublicKey) {
        let inner = &mut *self.inner.lock();
        let is_stored = inner.receipts.get(&receipt.key()).is_some_and(|of| of.rank.0 == receipt.claim().version);
        if is_stored && receipt.claim().author == self.me {
            inner.senders.insert(receipt.signer(), sender);
        }
    }

    pub(super) fn signed_by(&self, signer: PublicKey, author: PublicKey) -> Vec<Receipt> {
        let found = self.select(|of| of.receipt.signer() == signer && of.receipt.claim().author == author);
        found.into_iter().map(|ranked| ranked.receipt).collect()
    }

    /// Whether it holds a receipt of this other node.
    pub fn has_signer(&self, signer: &PublicKey) -> bool {
        self.inner.lock().usage.contains_key(signer)
    }

    pub(super) fn select(&self, is_wanted: impl Fn(&RankedReceipt) -> bool) -> Vec<RankedReceipt> {
        self.inner.lock().receipts.values().filter(|of| is_wanted(of)).cloned().collect()
    }

    pub(super) fn get(&self, key: &ReceiptKey) -> Option<Receipt> {
        self.inner.lock().receipts.get(key).map(|of| of.receipt.clone())
    }

    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Changes when receipts were dropped that their signers may have to send again.
    pub(super) fn evictions(&self) -> u64 {
        self.inner.lock().evictions
    }

    /// Waits until the stored receipts are read.
    pub async fn loaded(&self) {
        let _ = self.loaded.subscribe().wait_for(|loaded| *loaded).await;
    }

    /// Keeps a receipt unless a later one is known. One that exceeds a limit still removes the one that it replaces.
    pub(super) fn insert(&self, new: RankedReceipt) {
        let key = new.receipt.key();
        let len = new.receipt.encode().len();
        let inner = &mut *self.inner.lock();
        if inner.receipts.get(&key).is_some_and(|old| old.rank >= new.rank) {
            return;
        }
        inner.remove(&key);
        self.changes.send_replace(());
        if key.0 != self.me {
            if !inner.has_capacity(&key.0, len) {
                return debug!(signer = %key.0, "dropped a receipt: the limit for stored receipts is reached");
            }
            let (count, bytes) = inner.usage.entry(key.0).or_default();
            (*count, *bytes) = (*count + 1, *bytes + len);
            inner.dirty.insert(key);
        }
        inner.receipts.insert(key, new);
    }

    /// Loads the stored receipts, and then stores every change. A receipt for which `is_admitted` stays false expires.
    pub async fn persist(&self, state: &StateStore, is_admitted: impl Fn(&Receipt) -> bool) {
        let stored = retry("failed to load receipts", MAX_BACKOFF, || state.receipts()).await;
        stored.into_iter().filter_map(|raw| Receipt::decode(raw).ok()).for_each(|receipt| self.insert(receipt.into()));
        self.inner.lock().dirty.clear();
        self.loaded.send_replace(true);
        let mut changes = self.changes();
        let mut obsolete = BTreeMap::new();
        let mut swept = Instant::now();
        loop {
            if swept.elapsed() >= SWEEP_INTERVAL {
                swept = Instant::now();
                self.sweep(&mut obsolete, &is_admitted);
            }
            let started = Instant::now();
            let is_stored = self.flush(state).await;
            sleep((started.elapsed() * WRITE_PAUSE_FACTOR).clamp(MIN_WRITE_PAUSE, MAX_WRITE_PAUSE)).await;
            let _ = timeout(if is_stored { SWEEP_INTERVAL } else { RETRY_INTERVAL }, changes.changed()).await;
        }
    }

    /// Evicts the receipts that have been unused for [`RETENTION`]. `obsolete` holds the time at which each became
    /// unused.
    fn sweep(&self, obsolete: &mut BTreeMap<ReceiptKey, Instant>, is_admitted: &impl Fn(&Receipt) -> bool) {
        let is_used = |receipt: &Receipt| match receipt.signer() == self.me {
            true => self.board.has(receipt.claim().log),
            false => is_admitted(receipt),
        };
        let unused = self.select(|_| true).into_iter().filter(|of| !is_used(&of.receipt)).map(|of| of.receipt.key());
        *obsolete = unused.map(|key| (key, obsolete.get(&key).copied().unwrap_or_else(Instant::now))).collect();
        let inner = &mut *self.inner.lock();
        for (key, _) in obsolete.iter().filter(|(_, since)| since.elapsed() >= RETENTION) {
            inner.remove(key);
            inner.evictions += 1;
        }
        inner.senders.retain(|signer, _| inner.usage.contains_key(signer));
    }

    /// Returns whether everything is stored.
    async fn flush(&self, state: &StateStore) -> bool {
        let dirty = std::mem::take(&mut self.inner.lock().dirty);
        let mut is_stored = true;
        for key in dirty {
            if let Err(error) = self.write(state, &key).await {
                debug!(%error, "failed to store a receipt; retrying");
                self.inner.lock().dirty.insert(key);
                is_stored = false;
            }
        }
        is_stored
    }

    async fn write(&self, state: &StateStore, key: &ReceiptKey) -> Result<(), StateError> {
        let name = blake3::hash(format!("{} {} {}", key.0, key.1, key.2).as_bytes()).to_hex()[..32].to_owned();
        let written = match self.get(key) {
            Some(receipt) => Some(state.put_receipt(&name, &receipt.encode()).await),
            None => None,
        };
        // The stored version may claim more than is true, and must not return after a restart.
        if !matches!(written, Some(Ok(()))) {
            state.drop_subject(&StateSubject::Receipt(name)).await?;
        }
        written.unwrap_or(Ok(()))
    }
}
