use std::ops::RangeInclusive;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use p2panda_core::SigningKey;
use rhio_core::id::{Digest, LogId, SourceSeq};
use rhio_core::log::body::Body;
use rhio_core::log::commit::TARGET_LEN;
use rhio_core::log::manifest::{Manifest, ManifestEntry};
use rhio_core::log::record::RecordParts;
use rhio_core::log::total::Total;
use rhio_core::wire::Batch;
use stream::{Failure, Fault, Stream};

use super::*;

mod stream;

const LOSSLESS: StreamCapabilities = StreamCapabilities {
    acks: true,
    deletes: true,
    is_queue: false,
    is_short_lived: false,
    may_drop: false,
    may_reject: false,
};
const CLUSTERED: StreamCapabilities = StreamCapabilities { may_drop: true, ..LOSSLESS };
const QUEUE: StreamCapabilities = StreamCapabilities { is_queue: true, ..CLUSTERED };

const PLAIN: WriteOptions = WriteOptions { exclusive: false, deduplicate: false, strict_order: false };
const DEDUPLICATE: WriteOptions = WriteOptions { deduplicate: true, ..PLAIN };
const EXCLUSIVE: WriteOptions = WriteOptions { exclusive: true, ..PLAIN };

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq }
}

/// An operation with these source sequences.
fn operation(seqs: RangeInclusive<u64>) -> Write {
    let entries = seqs.clone().map(|seq| ManifestEntry { position: at(seq), digest: Digest::from_bytes([0; 32]) });
    let content = Manifest::new(10_000, entries.collect()).unwrap().into();
    let body = Body { before: Total::default(), content };
    let operation = Operation::sign(&SigningKey::from_bytes(&[1; 32]), LogId::from_bytes([5; 32]), None, 0, body);
    let parts = RecordParts { subject: "s".into(), headers: "".into(), payload: "x".into() };
    let records = seqs.enumerate().map(|(index, seq)| Outgoing { index, position: at(seq), parts: parts.clone() });
    Write { delete: Vec::new(), operation, records: records.collect(), late: 0 }
}

fn run<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the fake stream never returns Pending"),
    }
}

struct Driver {
    writer: Writer,
    history: WriteHistory,
    stream: Stream,
}

impl Driver {
    fn new(capabilities: StreamCapabilities, options: WriteOptions, faults: &[(u64, Fault)]) -> Self {
        let config = WriterConfig { options, capabilities, replaces_by_subject: false, writers: 1, is_rewrite: false };
        let mut stream = Stream::with_faults(faults);
        stream.is_queue = capabilities.is_queue;
        Self { writer: Writer::new(config, LocalSeq(0)), history: WriteHistory::default(), stream }
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), Failure> {
        run(self.writer.write(&mut self.stream, &mut self.history, writes))
    }

    fn drain(&mut self) -> Result<(), Failure> {
        run(self.writer.drain(&mut self.stream))
    }

    /// The last sequence of each stored operation; 0 for none.
    fn pop_stored(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.writer.pop_stored()).map(|stored| stored.last.unwrap_or_default().0).collect()
    }

    fn acknowledged(&self) -> Option<u64> {
        self.writer.acknowledged().map(|(position, _)| position.seq.0)
    }
}

#[test]
fn pipelined_operations_are_stored_only_after_their_acks() {
    let mut driver = Driver::new(LOSSLESS, PLAIN, &[]);
    driver.write(&[operation(1..=3), operation(4..=9)]).unwrap();
    assert_eq!(driver.stream.acks.len(), 8, "only the first ack was awaited");
    assert!(driver.pop_stored().is_empty());
    assert_eq!(driver.acknowledged(), None);
    driver.drain().unwrap();
    assert_eq!(driver.pop_stored(), [3, 9]);
    assert_eq!(driver.acknowledged(), Some(9));
    assert_eq!(driver.writer.unacknowledged(), 0);
}

#[test]
fn no_record_overtakes_a_dropped_one_across_a_step_of_the_sources_clock() {
    for capabilities in [LOSSLESS, CLUSTERED] {
        for split in [4, 6] {
            let mut writes = [operation(1..=split), operation(split + 1..=9)];
            let records = writes.iter_mut().flat_map(|write| &mut write.records);
            records.take(6).for_each(|record| record.position.time += 100);
            let mut driver = Driver::new(capabilities, PLAIN, &[(6, Fault::Dropped)]);
            let result = writes.iter().try_for_each(|write| driver.write(std::slice::from_ref(write)));
            let count = if result.and_then(|()| driver.drain()).is_ok() { 9 } else { 5 };
            assert_eq!(driver.stream.stored(), (1..=count).collect::<Vec<_>>(), "{capabilities:?}, {split}");
        }
    }
}

#[test]
fn another_clients_write_does_not_hide_a_dropped_pipelined_record() {
    for faults in [&[(5, Fault::Dropped)][..], &[(5, Fault::Dropped), (6, Fault::ForeignWrite)]] {
        let mut driver = Driver::new(LOSSLESS, PLAIN, faults);
        driver.write(&[operation(1..=3), operation(4..=9)]).unwrap();
        assert_eq!(driver.drain(), Err(WriteError::Dropped.into()));
        assert_eq!(driver.pop_stored(), [3]);
    }
}

#[test]
fn another_clients_write_does_not_interrupt_a_pipeline() {
    let mut driver = Driver::new(LOSSLESS, PLAIN, &[(5, Fault::ForeignWrite)]);
    driver.write(&[operation(1..=3), operation(4..=9)]).unwrap();
    driver.drain().unwrap();
    assert_eq!(driver.pop_stored(), [3, 10]);
}

#[test]
fn a_repeated_sequence_means_that_the_stream_was_recreated() {
    for (capabilities, options) in [(LOSSLESS, PLAIN), (CLUSTERED, PLAIN), (CLUSTERED, DEDUPLICATE)] {
        let mut driver = Driver::new(capabilities, options, &[]);
        driver.writer = Writer::new(driver.writer.config, LocalSeq(7));
        assert_eq!(driver.write(&[operation(1..=3)]), Err(WriteError::Recreated.into()));
    }
}

#[test]
fn a_slow_stream_is_not_overdue_while_it_acknowledges_older_records() {
    let is_overdue = |started_at, last_ack_at| {
        let mut driver = Driver::new(LOSSLESS, PLAIN, &[]);
        driver.stream.now = started_at;
        driver.write(&[operation(1..=1)]).unwrap();
        driver.writer.last_ack_at = last_ack_at;
        driver.writer.is_overdue(Duration::from_secs(10), 20_000)
    };
    assert!(!is_overdue(0, 15_000), "it acknowledges older records");
    assert!(is_overdue(0, 5_000));
    assert!(!is_overdue(15_000, 0), "nothing was in flight before");
}

#[test]
fn every_mode_stores_each_record_once_and_in_order_after_a_leader_change() {
    for options in [PLAIN, DEDUPLICATE, EXCLUSIVE] {
        for capabilities in [CLUSTERED, QUEUE] {
            for allows_batches in [false, true] {
                for fault in [Fault::LeaderFails, Fault::AcksLost] {
                    for seq in 1..=10 {
                        let case = format!("{options:?}, {capabilities}, batches {allows_batches}, {fault:?} at {seq}");
                        let mut driver = Driver::new(capabilities, options, &[(seq, fault)]);
                        driver.stream.allows_batches = allows_batches;
                        assert_eq!(driver.write(&[operation(1..=5)]), Ok(()), "{case}");
                        assert_eq!(driver.write(&[operation(6..=10)]), Ok(()), "{case}");
                        assert_eq!(driver.stream.stored(), Vec::from_iter(1..=10), "{case}");
                        assert_eq!(driver.pop_stored(), [5, 10], "{case}");
                    }
                }
            }
        }
    }
}

#[test]
fn lost_acks_do_not_make_a_queue_look_shared() {
    let mut driver = Driver::new(QUEUE, PLAIN, &[(1, Fault::AcksLost), (4, Fault::AcksLost)]);
    driver.write(&[operation(1..=6)]).unwrap();
    assert!(!driver.history.has_other_writers);
    assert_eq!(driver.stream.stored(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn records_that_a_queue_has_counted_are_acknowledged() {
    let mut driver = Driver::new(QUEUE, PLAIN, &[(3, Fault::AcksLost)]);
    driver.write(&[operation(1..=4)]).unwrap();
    assert_eq!(driver.acknowledged(), Some(4));
}

/// No consumer takes the queue's messages.
fn idle_queue(faults: &[(u64, Fault)]) -> Driver {
    let mut driver = Driver::new(QUEUE, PLAIN, faults);
    driver.stream.is_queue = false;
    driver
}

#[test]
fn another_clients_job_is_not_counted_for_a_dropped_one() {
    for allows_batches in [false, true] {
        let mut driver = idle_queue(&[(3, Fault::LeaderFails)]);
        driver.stream.allows_batches = allows_batches;
        driver.stream.failing_reads = 2;
        driver.stream.stale_reads = 2;
        driver.write(&[operation(1..=2)]).unwrap();
        driver.stream.messages.push(None);
        driver.write(&[operation(3..=5)]).unwrap();
        assert_eq!(driver.stream.stored(), [1, 2, 3, 4, 5], "batches {allows_batches}");
        assert!(driver.history.has_other_writers);
    }
}

#[test]
fn an_unacknowledged_job_is_not_counted_for_the_one_that_it_has_overtaken() {
    let mut driver = idle_queue(&[(3, Fault::Dropped), (4, Fault::AcksLost)]);
    assert_eq!(driver.write(&[operation(1..=5)]), Err(Failure::OutOfOrder));
    assert_eq!(driver.acknowledged(), Some(2));
    assert!(!driver.history.has_other_writers);
}

#[test]
fn a_dropped_record_is_overtaken_only_in_a_plain_burst() {
    let faults = [(4, Fault::Dropped)];
    for capabilities in [CLUSTERED, QUEUE] {
        let mut plain = Driver::new(capabilities, PLAIN, &faults);
        assert_eq!(plain.write(&[operation(1..=6)]), Err(Failure::OutOfOrder));
        assert_eq!(plain.acknowledged(), Some(3));

        let mut batched = Driver::new(capabilities, PLAIN, &faults);
        batched.stream.allows_batches = true;
        for mut driver in [batched, Driver::new(capabilities, EXCLUSIVE, &faults)] {
            driver.write(&[operation(1..=6)]).unwrap();
            assert_eq!(driver.stream.stored(), [1, 2, 3, 4, 5, 6]);
        }
    }
}

#[test]
fn an_exclusive_write_continues_after_a_foreign_write() {
    let mut driver = Driver::new(QUEUE, EXCLUSIVE, &[(1, Fault::ForeignWrite)]);
    driver.write(&[operation(1..=4)]).unwrap();
    assert_eq!(driver.stream.stored(), [1, 2, 3, 4]);
    assert_eq!(driver.pop_stored(), [5]);
    assert!(driver.stream.intents.open().is_none());
}

#[test]
fn an_exclusive_write_ignores_the_rejections_of_a_deposed_leader() {
    for seq in 1..=4 {
        let mut driver = Driver::new(QUEUE, EXCLUSIVE, &[(seq, Fault::DeposedLeaderRejects)]);
        driver.write(&[operation(1..=4)]).unwrap();
        assert_eq!(driver.stream.stored(), [1, 2, 3, 4]);
    }
}

#[test]
fn a_queue_keeps_the_acks_that_a_rejection_overtakes() {
    let mut driver = Driver::new(QUEUE, PLAIN, &[(4, Fault::Full)]);
    assert_eq!(driver.write(&[operation(1..=6)]), Err(Failure::Full));
    assert!(driver.writer.has_rejected_job());
    assert_eq!(driver.acknowledged(), Some(3));
}

#[test]
fn a_batch_spans_operations_and_allows_a_checkpoint_only_at_its_end() {
    let mut driver = Driver::new(CLUSTERED, PLAIN, &[]);
    driver.stream.allows_batches = true;
    driver.write(&[operation(1..=3), operation(4..=9)]).unwrap();
    assert_eq!(driver.stream.bursts, [1, 8], "a session's first record is sent alone");
    assert_eq!(driver.writer.pop_stored(), Some(StoredOperation { last: None, may_checkpoint: false }));
    assert_eq!(driver.writer.pop_stored(), Some(StoredOperation { last: Some(LocalSeq(9)), may_checkpoint: true }));
}

#[test]
fn a_short_ingest_queue_and_strict_order_limit_bursts() {
    let mut driver = Driver::new(LOSSLESS, PLAIN, &[]);
    assert!(!driver.writer.needs_ingest_probe(32) && driver.writer.needs_ingest_probe(33));
    driver.writer.set_ingest_queue(Some(IngestQueue::Short(8)));
    driver.write(&[operation(1..=10)]).unwrap();
    assert_eq!(driver.stream.bursts, [1, 4, 4, 1]);

    let mut driver = Driver::new(LOSSLESS, WriteOptions { strict_order: true, ..PLAIN }, &[]);
    driver.write(&[operation(1..=3)]).unwrap();
    assert_eq!(driver.stream.bursts, [1, 1, 1]);
}

#[test]
fn a_rewrite_takes_the_turn_without_an_intent() {
    let mut driver = Driver::new(LOSSLESS, EXCLUSIVE, &[]);
    driver.writer.config.is_rewrite = true;
    driver.write(&[operation(1..=3)]).unwrap();
    assert_eq!(driver.stream.turns, 1);
    assert_eq!(driver.stream.intents, Default::default());
}

#[test]
fn a_write_fails_after_the_election_timeout() {
    let mut driver = Driver::new(CLUSTERED, PLAIN, &[]);
    driver.stream.is_leaderless = true;
    assert_eq!(driver.write(&[operation(1..=3)]), Err(WriteError::Leaderless.into()));
    assert!(Duration::from_millis(driver.stream.now) > ELECTION_TIMEOUT);
    assert!(driver.stream.bursts.is_empty());
}

#[test]
fn a_group_fits_one_checkpoint() {
    let len = |bytes| CheckpointLen::of(&Batch::bare(vec![0; bytes].into()));
    let mut group = Group::default();
    assert!(!group.wants_more());
    group.push(operation(1..=1), len(200));
    assert!(group.wants_more());
    group.push(operation(2..=2), len(TARGET_LEN / 2));
    assert!(!group.wants_more());
    assert!(group.admits(&operation(3..=3), len(TARGET_LEN / 2 - 200)));
    assert!(!group.admits(&operation(3..=3), len(TARGET_LEN / 2 - 199)));
}

#[test]
fn a_group_neither_starts_with_a_stored_operation_nor_reorders() {
    let len = CheckpointLen::of(&Batch::bare("operation".into()));
    let stored = Write { records: Vec::new(), ..operation(2..=2) };
    let mut group = Group::default();
    assert!(!group.admits(&stored, len));
    group.push(operation(1..=1), len);
    assert!(group.admits(&stored, len));
    assert!(!group.admits(&Write { delete: vec![LocalSeq(5)], ..operation(2..=2) }, len));
    assert!(!group.admits(&Write { late: 1, ..operation(2..=2) }, len));
}

#[test]
fn operations_are_grouped_only_for_bursts_that_recovery_can_find() {
    let cases = [(CLUSTERED, PLAIN, true), (LOSSLESS, PLAIN, false), (QUEUE, PLAIN, false), (QUEUE, EXCLUSIVE, true)];
    for (capabilities, options, is_grouped) in cases {
        let driver = Driver::new(capabilities, options, &[]);
        assert_eq!(driver.writer.groups_operations(&driver.history, false, 0), is_grouped, "{capabilities}");
    }
}
