//! Tracks the progress of object transfers, for the status and the metrics. Nothing here is persisted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use parking_lot::Mutex;
use prometheus::IntCounter;
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_replication::status::metrics::Metrics;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// A local object, file or upload is read and hashed for publishing.
    Import,
    Send,
    Receive,
}

impl Direction {
    /// The metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Import => "import",
            Self::Send => "send",
            Self::Receive => "receive",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Transfer {
    pub direction: Direction,
    /// The local bucket.
    pub bucket: String,
    pub key: ObjectKey,
    pub size: u64,
    /// Bytes transferred, including those of an earlier attempt that it resumes.
    pub done: u64,
    /// Bytes per second of this attempt.
    pub rate: f64,
    pub peer: Option<PublicKey>,
    /// When this attempt started.
    pub begun: SystemTime,
}

#[derive(Debug)]
struct Running {
    /// The snapshot at its start.
    initial: Transfer,
    since: Instant,
    transferred: AtomicU64,
    /// The part of `transferred` that came from an older local version of the object, in a delta transfer.
    reused: AtomicU64,
    resumed: AtomicU64,
}

#[derive(Debug)]
pub struct Transfers {
    running: Arc<Mutex<BTreeMap<u64, Arc<Running>>>>,
    next: AtomicU64,
    metrics: Arc<Metrics>,
}

impl Transfers {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { running: Arc::default(), next: AtomicU64::new(0), metrics }
    }

    /// Registers a transfer until the meter is dropped.
    pub fn begin(
        &self,
        direction: Direction,
        bucket: &str,
        key: &ObjectKey,
        size: u64,
        peer: Option<PublicKey>,
    ) -> TransferMeter {
        let bucket = bucket.to_owned();
        let begun = SystemTime::now();
        let running = Arc::new(Running {
            initial: Transfer { direction, bucket, key: key.clone(), size, done: 0, rate: 0.0, peer, begun },
            since: Instant::now(),
            transferred: AtomicU64::new(0),
            reused: AtomicU64::new(0),
            resumed: AtomicU64::new(0),
        });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.running.lock().insert(number, Arc::clone(&running));
        let bytes = self.metrics.transfer_bytes.with_label_values(&[direction.name()]);
        let all = Arc::clone(&self.running);
        let metrics = Arc::clone(&self.metrics);
        TransferMeter { number, counter: Counter { running, bytes }, all, metrics, done: AtomicBool::new(false) }
    }

    /// Counts an object that was repaired after a failover.
    pub fn count_repair(&self) {
        self.metrics.object_repairs.inc();
    }

    /// The transfers in progress, oldest first.
    pub fn list(&self) -> Vec<Transfer> {
        let running: Vec<_> = self.running.lock().values().cloned().collect();
        running.iter().map(|running| running.report()).collect()
    }
}

impl Running {
    fn report(&self) -> Transfer {
        let transferred = self.transferred.load(Ordering::Relaxed);
        let seconds = self.since.elapsed().as_secs_f64().max(0.001);
        let done = (transferred + self.resumed.load(Ordering::Relaxed)).min(self.initial.size);
        Transfer { done, rate: transferred as f64 / seconds, ..self.initial.clone() }
    }
}

#[derive(Debug)]
pub struct TransferMeter {
    number: u64,
    /// Clone it to count from another task or a stream.
    pub counter: Counter,
    all: Arc<Mutex<BTreeMap<u64, Arc<Running>>>>,
    metrics: Arc<Metrics>,
    done: AtomicBool,
}

impl TransferMeter {
    pub fn add(&self, bytes: u64) {
        self.counter.add(bytes);
    }

    /// Sets the bytes that an earlier attempt has transferred.
    pub fn resume(&self, bytes: u64) {
        self.counter.running.resumed.store(bytes, Ordering::Relaxed);
    }

    /// Bytes that came from a local copy.
    pub fn reused(&self) -> u64 {
        self.counter.running.reused.load(Ordering::Relaxed)
    }

    /// Marks the transfer as successful. Otherwise it counts as failed when the meter is dropped.
    pub fn done(&self) {
        self.done.store(true, Ordering::Relaxed);
    }

    pub fn report(&self) -> Transfer {
        self.counter.running.report()
    }
}

#[derive(Clone, Debug)]
pub struct Counter {
    running: Arc<Running>,
    bytes: IntCounter,
}

impl Counter {
    pub fn add(&self, bytes: u64) {
        self.running.transferred.fetch_add(bytes, Ordering::Relaxed);
        self.bytes.inc_by(bytes);
    }

    /// Counts bytes from a local copy: they are progress, but not traffic.
    pub fn reuse(&self, bytes: u64) {
        self.running.transferred.fetch_add(bytes, Ordering::Relaxed);
        self.running.reused.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for TransferMeter {
    fn drop(&mut self) {
        self.all.lock().remove(&self.number);
        let direction = self.counter.running.initial.direction.name();
        let done = self.done.load(Ordering::Relaxed);
        self.metrics.transfers.with_label_values(&[direction, if done { "done" } else { "failed" }]).inc();
        if done {
            let seconds = self.counter.running.since.elapsed().as_secs_f64();
            self.metrics.transfer_seconds.with_label_values(&[direction]).observe(seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_listed_while_it_is_in_progress() {
        let metrics = Arc::new(Metrics::new().unwrap());
        let ended = |outcome| metrics.transfers.with_label_values(&["receive", outcome]).get();
        let transfers = Transfers::new(Arc::clone(&metrics));
        let key = ObjectKey::new("k").unwrap();
        let progress = transfers.begin(Direction::Receive, "b", &key, 100, None);
        progress.resume(30);
        progress.add(20);
        let [transfer] = &transfers.list()[..] else { panic!("one transfer") };
        let transferred = metrics.transfer_bytes.with_label_values(&["receive"]).get();
        assert_eq!((transfer.done, transfer.size, transferred), (50, 100, 20));
        drop(progress);
        assert!(transfers.list().is_empty());
        transfers.begin(Direction::Receive, "b", &key, 100, None).done();
        assert_eq!((ended("failed"), ended("done")), (1, 1));
    }
}
