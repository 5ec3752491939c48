use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rhio_core::id::SourceSeq;
use rhio_core::jetstream::burst::MAX_BYTES;
use rhio_core::log::record::RecordParts;

use super::*;

fn outgoing(seq: u64, len: usize) -> Outgoing {
    let parts = RecordParts { subject: "s".into(), headers: Bytes::new(), payload: vec![b'x'; len].into() };
    Outgoing { index: 0, position: Position { seq: SourceSeq(seq), time: seq }, parts }
}

/// The fault injected into a burst.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// No fault.
    None,
    /// The leader fails after storing `taken` records and acknowledging `answered`. The rest are dropped, silently
    /// unless `reports_drops`.
    Gone { taken: usize, answered: usize, reports_drops: bool },
    /// The leader fails after `taken` records, and a new one stores those from index `back` on.
    Late { taken: usize, back: usize },
}

/// A stream that others write to as well.
struct Stream {
    rng: u64,
    has_faults: bool,
    late: bool,
    /// It drops silently, and its records are consumed at once.
    is_queue: bool,
    /// The source sequence of each stored record; 0 for another writer's message.
    present: Vec<u64>,
    /// The number of trailing messages that are not stored yet.
    in_flight: usize,
    answers: Vec<(usize, WriteOutcome)>,
    leaderless: usize,
    bursts: Vec<usize>,
}

impl Stream {
    fn new(seed: u64, has_faults: bool) -> Self {
        let rng = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let present = vec![0; 3];
        let answers = Vec::new();
        let bursts = Vec::new();
        Self { rng, has_faults, late: false, is_queue: false, present, in_flight: 0, answers, leaderless: 0, bursts }
    }

    fn draw(&mut self, below: usize) -> usize {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        (self.rng >> 16) as usize % below.max(1)
    }

    fn fault(&mut self, len: usize) -> Fault {
        if self.late && len > 2 {
            return Fault::Late { taken: 1, back: 2 };
        }
        if !self.has_faults || self.draw(3) > 0 {
            return Fault::None;
        }
        let taken = self.draw(len + 1);
        Fault::Gone { taken, answered: self.draw(taken + 1), reports_drops: self.draw(2) == 0 }
    }

    fn store(&mut self, record: u64) -> LocalSeq {
        if self.has_faults && self.draw(4) == 0 {
            self.present.push(0);
        }
        self.present.push(record);
        LocalSeq(self.present.len() as u64)
    }

    fn ours(&self) -> Vec<u64> {
        self.present.iter().copied().filter(|record| *record > 0).collect()
    }
}

#[derive(Debug, PartialEq)]
struct Displaced;

impl From<OutOfOrder> for Displaced {
    fn from(_: OutOfOrder) -> Self {
        Self
    }
}

impl Target for Stream {
    type Error = Displaced;

    async fn room(&mut self) -> Result<BurstLimit, Displaced> {
        Ok(BurstLimit::default())
    }

    async fn send(&mut self, burst: &[Outgoing]) -> Result<(), Displaced> {
        self.answers.clear();
        self.bursts.push(burst.len());
        if self.leaderless > 0 {
            self.answers = (0..burst.len()).map(|index| (index, WriteOutcome::Dropped)).collect();
            return Ok(());
        }
        let fault = self.fault(burst.len());
        for (index, record) in burst.iter().enumerate() {
            let (stored, answered, reports_drops) = match fault {
                Fault::None => (true, true, true),
                Fault::Gone { taken, answered, reports_drops } => (index < taken, index < answered, reports_drops),
                Fault::Late { taken, back } => (index < taken || index >= back, true, !self.is_queue),
            };
            if stored {
                let seq = self.store(record.position.seq.0);
                if answered {
                    self.answers.push((index, WriteOutcome::Stored(seq)));
                }
            } else if reports_drops {
                self.answers.push((index, WriteOutcome::Dropped));
            }
        }
        if let Fault::Gone { .. } = fault {
            (self.leaderless, self.in_flight) = (self.draw(4), self.draw(3));
        }
        Ok(())
    }

    /// Replies in reverse order, so that rejections overtake acknowledgements.
    async fn answer(&mut self) -> Result<Option<(usize, WriteOutcome)>, Displaced> {
        Ok(self.answers.pop())
    }

    async fn end(&mut self) -> Result<Option<StreamEnd>, Displaced> {
        if self.leaderless > 0 {
            return Ok(None);
        }
        let given = self.present.len() as u64;
        Ok(Some(StreamEnd { given: LocalSeq(given), stored: LocalSeq(given - self.in_flight as u64) }))
    }

    async fn present(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, Displaced> {
        assert_eq!(self.in_flight, 0, "scanned while writes were in flight");
        let numbers = after.0..end.0;
        if self.is_queue {
            return Ok(records.iter().zip(numbers).map(|(record, at)| (record.position, LocalSeq(at + 1))).collect());
        }
        let place = |at: u64| (self.present[at as usize], LocalSeq(at + 1));
        let wanted = |(record, seq): (u64, LocalSeq)| {
            let found = records.iter().find(|wanted| wanted.position.seq.0 == record)?;
            Some((found.position, seq))
        };
        Ok(numbers.map(place).filter_map(wanted).collect())
    }

    async fn rest(&mut self) -> Result<(), Displaced> {
        (self.leaderless, self.in_flight) = (self.leaderless.saturating_sub(1), self.in_flight.saturating_sub(1));
        Ok(())
    }
}

fn write_all(stream: &mut Stream, records: &[Outgoing]) -> Result<LocalSeq, Displaced> {
    match pin!(write(stream, records, LocalSeq(3))).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the fakes never return Pending"),
    }
}

#[test]
fn each_record_is_stored_once_and_in_order_whenever_the_leader_changes() {
    for seed in 0..3_000 {
        let records: Vec<_> = (1..=1 + seed % 400).map(|seq| outgoing(seq, 1)).collect();
        let mut stream = Stream::new(seed, true);
        let last = write_all(&mut stream, &records).unwrap();
        assert_eq!(stream.ours(), (1..=records.len() as u64).collect::<Vec<_>>(), "seed {seed}");
        assert_eq!(stream.present[last.0 as usize - 1], records.len() as u64, "seed {seed}");
    }
}

#[test]
fn drop_before_a_stored_record_is_detected() {
    let mut stream = Stream::new(1, false);
    stream.late = true;
    let records: Vec<_> = (1..=5).map(|seq| outgoing(seq, 1)).collect();
    assert_eq!(write_all(&mut stream, &records), Err(Displaced));
}

#[test]
fn a_silent_drop_in_a_queue_is_not_taken_for_a_shorter_prefix() {
    let mut stream = Stream { late: true, is_queue: true, ..Stream::new(1, false) };
    let records: Vec<_> = (1..=5).map(|seq| outgoing(seq, 1)).collect();
    assert_eq!(write_all(&mut stream, &records), Err(Displaced));
}

#[test]
fn a_burst_is_bounded_and_never_empty() {
    let mut stream = Stream::new(1, false);
    let small = (1..=300).map(|seq| outgoing(seq, 1));
    let large = (301..=303).map(|seq| outgoing(seq, MAX_BYTES));
    let records: Vec<_> = small.chain(large).collect();
    write_all(&mut stream, &records).unwrap();
    assert_eq!(stream.bursts, [128, 128, 44, 1, 1, 1]);
    assert_eq!(burst_len(&records, BurstLimit { records: 0, bytes: 0 }), 1);
}
