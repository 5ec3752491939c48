//! The signed log that a publication is currently writing, shared between its signer and its subscribers' sessions.
//!
//! Recent batches stay in a ring buffer, so that sessions can send them without reading the source stream again. A
//! queue's messages are acknowledged once a subscriber has committed them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rhio_core::budget::Allotment;
use rhio_core::id::{LogId, OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::log::tail::{SignedBatch, Tail};
use rhio_core::wire::batch::TARGET_BATCH_LEN;
use rhio_messages_proto::queue::{SubscriberAck, SubscriberAcks};
use rhio_nats::source::SourceStream;
use tokio::sync::{Notify, watch};
use tokio::time::{Duration, Instant};

/// The maximum size of a ring, in bytes. It also holds a single larger batch.
const MAX_RING_BYTES: usize = 6 * 1024 * 1024;
/// The bytes of records that the signer may be ahead of the fastest session. The rest of the ring then holds sent batches,
/// whose large records take no further memory while QUIC keeps them for retransmission.
const MAX_UNSENT_BYTES: u64 = 5 * TARGET_BATCH_LEN as u64;
/// The age at which a batch is evicted while memory for rings is short.
const EVICTION_AGE: Duration = Duration::from_secs(5);
/// How long after signing a batch may be sent from the ring without another read of the source stream.
const MAX_SEND_AGE: Duration = Duration::from_secs(5);
/// The memory overhead of a batch and of a record, in bytes.
const BATCH_OVERHEAD: usize = 512;
const RECORD_OVERHEAD: usize = 96;

#[derive(Debug)]
pub struct CachedBatch {
    pub operation: Arc<Operation>,
    pub records: Vec<SourceRecord>,
    bytes: usize,
    signed_at: Instant,
}

impl CachedBatch {
    fn new(batch: SignedBatch) -> Self {
        let records: usize = batch.records.iter().map(|r| RECORD_OVERHEAD + r.record.as_bytes().len()).sum();
        let bytes = BATCH_OVERHEAD + batch.operation.raw().len() + records;
        Self { operation: Arc::new(batch.operation), records: batch.records, bytes, signed_at: Instant::now() }
    }
}

/// The most recent batches, oldest first.
#[derive(Debug)]
struct Ring {
    batches: VecDeque<Arc<CachedBatch>>,
    /// The total size of the batches, cached because there may be thousands.
    bytes: usize,
    memory: Allotment,
}

impl Ring {
    /// The current size limit, in bytes. All rings share a memory budget, and each is guaranteed an equal `part`.
    fn limit(&self) -> usize {
        self.memory.limit().min(MAX_RING_BYTES)
    }

    /// The stall timeout. It grows with the number of rings, because their sessions share one connection.
    fn stall_timeout(&self) -> Duration {
        let turns = u32::try_from(MAX_RING_BYTES / self.memory.part()).unwrap_or(u32::MAX);
        STALL_TIMEOUT.saturating_mul(turns).clamp(STALL_TIMEOUT, MAX_STALL_TIMEOUT)
    }

    fn push(&mut self, recent: Arc<CachedBatch>) {
        self.bytes += recent.bytes;
        let limit = self.limit();
        self.evict_while(|bytes, _| bytes > limit);
        self.batches.push_back(recent);
    }

    /// Evicts the oldest batch while `should_evict`, which also gets the ring's size, returns `true`.
    fn evict_while(&mut self, should_evict: impl Fn(usize, &CachedBatch) -> bool) {
        while let Some(oldest) = self.batches.pop_front_if(|oldest| should_evict(self.bytes, oldest)) {
            self.bytes -= oldest.bytes;
        }
        self.memory.hold(self.bytes);
    }

    fn get(&self, seq: OpSeq) -> Option<&Arc<CachedBatch>> {
        let index = usize::try_from(seq.0.checked_sub(self.batches.front()?.operation.seq().0)?).ok()?;
        self.batches.get(index)
    }

    /// Whether a batch of this size has to wait for the session that sends the operation `next`.
    fn is_full(&self, next: OpSeq, added: usize) -> bool {
        let ends = self.get(next).zip(self.batches.back());
        let unsent = ends.map_or(0, |(first, last)| last.operation.after().since(first.operation.before()).bytes);
        unsent >= MAX_UNSENT_BYTES || self.would_evict(next, added)
    }

    /// Whether a batch of this size would evict the operation `next`, or a later one.
    fn would_evict(&self, next: OpSeq, added: usize) -> bool {
        // A single large record exceeds the batch target, so the last batch counts as an estimate too.
        let added = added.max(self.batches.back().map_or(0, |batch| batch.bytes));
        let excess = (self.bytes + added).saturating_sub(self.limit());
        let mut dropped = 0;
        for batch in &self.batches {
            if dropped >= excess || batch.operation.seq() >= next {
                return dropped < excess;
            }
            dropped += batch.bytes;
        }
        false
    }
}

/// How long a stalled session may delay the signer; see [`Ring::stall_timeout`].
const STALL_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after its start a session may delay the signer.
const MAX_PACING_TIME: Duration = Duration::from_secs(60);

/// The position of the fastest session.
///
/// While a subscriber catches up, a signer that runs ahead would evict batches that then have to be read from the
/// stream again. So for a limited time it waits for the fastest session, as long as that makes progress.
#[derive(Debug)]
struct Pace {
    next: OpSeq,
    advanced_at: Instant,
    started: Instant,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogProgress {
    /// The durable end of the log.
    pub tail: Tail,
    /// The unread messages in the source stream; `None` while unknown.
    pub pending: Option<u64>,
    /// Some messages have been read, but are not in the durable log yet.
    pub is_signing: bool,
}

impl LogProgress {
    /// A lower bound of the messages that the log lacks. Zero means that it has all.
    pub fn unsigned(&self) -> Option<u64> {
        self.pending.map(|pending| pending + u64::from(self.is_signing))
    }
}

#[derive(Debug)]
pub struct LiveLog {
    pub descriptor: LogDescriptor,
    pub log: LogId,
    pub source: SourceStream,
    progress: watch::Sender<LogProgress>,
    ring: Mutex<Ring>,
    pace: Mutex<Option<Pace>>,
    paced: Notify,
    committed: watch::Sender<SubscriberAcks>,
    /// For a queue: a subscriber has committed every record of the operations before this one.
    delivered: AtomicU64,
    /// The source sequence up to which every message is skipped, signed or being signed.
    read_through: AtomicU64,
    /// Notified if a subscriber has operations that this node has lost. Recovery replaces the `LiveLog`, so several
    /// such subscribers cause one recovery.
    pub behind: Notify,
    /// Notified if a subscriber has conflicting operations. The log must then be closed.
    pub diverged: Notify,
}

impl LiveLog {
    /// A log that ends at `tail`, with an empty ring that is limited by `memory`.
    pub fn new(descriptor: LogDescriptor, source: SourceStream, tail: Tail, memory: Allotment) -> Self {
        Self {
            log: descriptor.id(),
            descriptor,
            source,
            progress: watch::Sender::new(LogProgress { tail, ..LogProgress::default() }),
            ring: Mutex::new(Ring { batches: VecDeque::new(), bytes: 0, memory }),
            pace: Mutex::default(),
            paced: Notify::new(),
            committed: watch::Sender::default(),
            delivered: AtomicU64::new(0),
            read_through: AtomicU64::new(0),
            behind: Notify::new(),
            diverged: Notify::new(),
        }
    }

    pub fn progress(&self) -> watch::Receiver<LogProgress> {
        self.progress.subscribe()
    }

    /// Adds a batch whose operation is durably stored, and wakes the sessions.
    pub fn release(&self, batch: SignedBatch, is_signing: bool) {
        let recent = Arc::new(CachedBatch::new(batch));
        let tail = Tail::after(&recent.operation);
        let mut pace = self.pace.lock();
        // A session that had nothing to send was not stalled.
        if let Some(pace) = pace.as_mut().filter(|pace| pace.next == recent.operation.seq()) {
            pace.advanced_at = recent.signed_at;
        }
        drop(pace);
        self.ring.lock().push(recent);
        self.progress.send_modify(|progress| (progress.tail, progress.is_signing) = (tail, is_signing));
    }

    /// Evicts old batches while memory for rings is short. Otherwise idle publications would never release theirs.
    pub fn evict_stale(&self) {
        let mut ring = self.ring.lock();
        if ring.memory.is_tight() {
            ring.evict_while(|_, oldest| oldest.signed_at.elapsed() > EVICTION_AGE);
        }
    }

    /// Records that a session has sent everything before `next`, or starts there.
    pub fn record_sent(&self, next: OpSeq) {
        let now = Instant::now();
        let stall_timeout = self.ring.lock().stall_timeout();
        {
            let mut pace = self.pace.lock();
            match pace.as_mut().filter(|pace| pace.advanced_at.elapsed() < stall_timeout) {
                Some(pace) if next > pace.next => (pace.next, pace.advanced_at) = (next, now),
                Some(_) => return,
                None => {
                    let started = pace.as_ref().map_or(now, |pace| pace.started);
                    *pace = Some(Pace { next, advanced_at: now, started });
                }
            }
        }
        self.paced.notify_one();
    }

    /// Whether the fastest session has enough to send, or signing `queued` bytes of records would evict some of that.
    pub fn is_ahead(&self, queued: usize) -> bool {
        let stall_timeout = self.ring.lock().stall_timeout();
        let moving =
            |pace: &&Pace| pace.advanced_at.elapsed() < stall_timeout && pace.started.elapsed() < MAX_PACING_TIME;
        let next = self.pace.lock().as_ref().filter(moving).map(|pace| pace.next);
        // A batch needs more memory in the ring than its records did in the signer.
        let added = BATCH_OVERHEAD + 2 * queued.min(TARGET_BATCH_LEN);
        queued > 0 && next.is_some_and(|next| self.ring.lock().is_full(next, added))
    }

    /// Waits until the fastest session makes progress, or may have stalled.
    pub async fn wait_for_pace(&self) {
        let _ = tokio::time::timeout(STALL_TIMEOUT, self.paced.notified()).await;
    }

    /// Sets the number of unread messages in the source stream, and whether others are being signed.
    pub fn set_pending(&self, pending: u64, is_signing: bool) {
        self.progress.send_if_modified(|progress| {
            (progress.pending, progress.is_signing) = (Some(pending), is_signing);
            // No wake-up: watchers read the value with the next change.
            false
        });
    }

    /// Records how far the stream is read. Call it after [`Self::set_pending`] has reported what is being signed.
    pub fn set_read_through(&self, seq: SourceSeq) {
        self.read_through.fetch_max(seq.0, Ordering::Release);
    }

    /// Whether no message up to `seq` remains to be signed.
    pub fn covers(&self, seq: SourceSeq) -> bool {
        let is_read = self.read_through.load(Ordering::Acquire) >= seq.0;
        let progress = *self.progress.borrow();
        progress.tail.through.seq >= seq || is_read && !progress.is_signing
    }

    pub fn recent(&self, seq: OpSeq) -> Option<Arc<CachedBatch>> {
        self.ring.lock().get(seq).cloned()
    }

    /// A batch that may be sent from the ring in a session that began at `started`.
    ///
    /// The ring is not notified when a message is erased at the source. So it serves only batches that count as in
    /// flight: those that were just signed, while the subscriber was connected. Any other is read from the stream
    /// again, unless it has left a queue because another subscriber committed it.
    pub fn sendable(&self, seq: OpSeq, started: Instant) -> Option<Arc<CachedBatch>> {
        let is_delivered = seq.0 < self.delivered.load(Ordering::Relaxed);
        self.recent(seq)
            .filter(|recent| is_delivered || recent.signed_at >= started && recent.signed_at.elapsed() < MAX_SEND_AGE)
    }

    /// Records that a subscriber has committed an operation of this log, or of an earlier one, which has another epoch.
    pub fn record_commit(&self, commit: SubscriberAck) {
        let filter = &commit.subjects.filter;
        let offset = commit.offset;
        if offset.epoch == self.descriptor.epoch && self.descriptor.filter().is_some_and(|all| filter.covers(all)) {
            self.delivered.fetch_max(offset.operation.next().0, Ordering::Relaxed);
        }
        self.committed.send_modify(|committed| committed.record(commit));
    }

    pub fn committed(&self) -> watch::Receiver<SubscriberAcks> {
        self.committed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::budget::Budget;
    use rhio_core::log::descriptor::Source;
    use rhio_core::log::record::{CanonicalRecord, Position};
    use rhio_core::subject::Filter;
    use rhio_messages_proto::publisher::signer::Signer;

    use super::*;

    #[test]
    fn the_signer_stays_three_large_messages_ahead_of_the_fastest_session() {
        const LEN: usize = 1_000_000;
        let key = SigningKey::from_bytes(&[7; 32]);
        let source = Source { stream: "S".into(), created: 1, filter: Filter::parse("s.>").unwrap() };
        let descriptor = LogDescriptor::messages(key.verifying_key().into(), 1, source);
        let mut signer = Signer::new(key, descriptor, Tail::default(), Position::default());
        let mut ring = Ring { batches: VecDeque::new(), bytes: 0, memory: Budget::new(MAX_RING_BYTES).join() };
        let record = CanonicalRecord::encode("s.x", b"", &vec![0; LEN]).unwrap();
        for seq in 1..=3 {
            assert!(!ring.is_full(OpSeq(0), LEN));
            let position = Position { seq: SourceSeq(seq), time: seq };
            signer.deliver(SourceRecord { position, record: record.clone() });
            signer.sign_batch(0).unwrap();
            ring.push(Arc::new(CachedBatch::new(signer.appended().unwrap())));
        }
        assert_eq!([0, 1, 3].map(|next| ring.is_full(OpSeq(next), LEN)), [true, false, false]);
    }
}
