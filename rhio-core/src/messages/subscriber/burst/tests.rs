use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::*;
use crate::id::SourceSeq;
use crate::log::record::RecordParts;

fn outgoing(seq: u64, len: usize) -> Outgoing {
    let parts = RecordParts { subject: "s".into(), headers: Bytes::new(), payload: vec![b'x'; len].into() };
    Outgoing { index: 0, position: Position { seq: SourceSeq(seq), time: seq }, parts }
}

/// What goes wrong with a burst.
#[derive(Clone, Copy, PartialEq)]
enum Change {
    /// Nothing.
    None,
    /// The leader goes when it has taken so many. What it has taken is stored, answered for or not; the rest is dropped,
    /// and said to be, or not.
    Gone { taken: usize, answered: usize, told: bool },
    /// The same, and the next leader is there before the burst ends.
    Late { taken: usize, back: usize },
}

/// A stream that others write to as well.
struct Stream {
    dice: u64,
    changes: bool,
    late: bool,
    /// It drops silently, and its records are consumed at once.
    is_queue: bool,
    /// What it holds: records of ours by their numbers, and 0 for others'.
    held: Vec<u64>,
    /// So many of the last are not stored yet.
    under_way: usize,
    answers: Vec<(usize, WriteOutcome)>,
    leaderless: usize,
    bursts: Vec<usize>,
}

impl Stream {
    fn new(seed: u64, changes: bool) -> Self {
        let dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let (held, answers, bursts) = (vec![0; 3], Vec::new(), Vec::new());
        Self { dice, changes, late: false, is_queue: false, held, under_way: 0, answers, leaderless: 0, bursts }
    }

    fn draw(&mut self, below: usize) -> usize {
        self.dice ^= self.dice << 13;
        self.dice ^= self.dice >> 7;
        self.dice ^= self.dice << 17;
        (self.dice >> 16) as usize % below.max(1)
    }

    fn change(&mut self, len: usize) -> Change {
        if self.late && len > 2 {
            return Change::Late { taken: 1, back: 2 };
        }
        if !self.changes || self.draw(3) > 0 {
            return Change::None;
        }
        let taken = self.draw(len + 1);
        Change::Gone { taken, answered: self.draw(taken + 1), told: self.draw(2) == 0 }
    }

    fn store(&mut self, record: u64) -> LocalSeq {
        if self.changes && self.draw(4) == 0 {
            self.held.push(0);
        }
        self.held.push(record);
        LocalSeq(self.held.len() as u64)
    }

    fn ours(&self) -> Vec<u64> {
        self.held.iter().copied().filter(|record| *record > 0).collect()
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
        let change = self.change(burst.len());
        for (index, record) in burst.iter().enumerate() {
            let (stored, answered, told) = match change {
                Change::None => (true, true, true),
                Change::Gone { taken, answered, told } => (index < taken, index < answered, told),
                Change::Late { taken, back } => (index < taken || index >= back, true, !self.is_queue),
            };
            if stored {
                let seq = self.store(record.position.seq.0);
                if answered {
                    self.answers.push((index, WriteOutcome::Stored(seq)));
                }
            } else if told {
                self.answers.push((index, WriteOutcome::Dropped));
            }
        }
        if let Change::Gone { .. } = change {
            (self.leaderless, self.under_way) = (self.draw(4), self.draw(3));
        }
        Ok(())
    }

    /// The last one first: refusals overtake acknowledgements.
    async fn answer(&mut self) -> Result<Option<(usize, WriteOutcome)>, Displaced> {
        Ok(self.answers.pop())
    }

    async fn end(&mut self) -> Result<Option<StreamEnd>, Displaced> {
        if self.leaderless > 0 {
            return Ok(None);
        }
        let given = self.held.len() as u64;
        Ok(Some(StreamEnd { given: LocalSeq(given), stored: LocalSeq(given - self.under_way as u64) }))
    }

    async fn held(
        &mut self,
        records: &[Outgoing],
        after: LocalSeq,
        end: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, Displaced> {
        assert_eq!(self.under_way, 0, "it was looked at too early");
        let numbers = after.0..end.0;
        if self.is_queue {
            return Ok(records.iter().zip(numbers).map(|(record, at)| (record.position, LocalSeq(at + 1))).collect());
        }
        let place = |at: u64| (self.held[at as usize], LocalSeq(at + 1));
        let wanted = |(record, seq): (u64, LocalSeq)| {
            let found = records.iter().find(|wanted| wanted.position.seq.0 == record)?;
            Some((found.position, seq))
        };
        Ok(numbers.map(place).filter_map(wanted).collect())
    }

    async fn rest(&mut self) -> Result<(), Displaced> {
        (self.leaderless, self.under_way) = (self.leaderless.saturating_sub(1), self.under_way.saturating_sub(1));
        Ok(())
    }
}

fn write_all(stream: &mut Stream, records: &[Outgoing]) -> Result<LocalSeq, Displaced> {
    match pin!(write(stream, records, LocalSeq(3))).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("nothing is waited for"),
    }
}

#[test]
fn each_record_is_stored_once_and_in_order_whenever_the_leader_changes() {
    for seed in 0..3_000 {
        let records: Vec<_> = (1..=1 + seed % 400).map(|seq| outgoing(seq, 1)).collect();
        let mut stream = Stream::new(seed, true);
        let last = write_all(&mut stream, &records).unwrap();
        assert_eq!(stream.ours(), (1..=records.len() as u64).collect::<Vec<_>>(), "seed {seed}");
        assert_eq!(stream.held[last.0 as usize - 1], records.len() as u64, "seed {seed}");
    }
}

#[test]
fn a_record_that_was_dropped_before_one_that_is_stored_is_noticed() {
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
    assert_eq!(count(&records, BurstLimit { records: 0, bytes: 0 }), 1);
}
