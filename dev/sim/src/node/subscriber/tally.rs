//! Collects the replies to one burst. An ack overrides a rejection, which may be a deposed leader's.

use rhio_core::id::LocalSeq;
use rhio_core::messages::subscriber::writer::{Replies, Verdict};

use crate::model::publish::{Rejection, Reply, ReplyTo};

/// The replies to one burst.
#[derive(Default)]
pub struct Tally {
    /// The mark of its first record, which is also the id of its batch.
    first_mark: u64,
    pub verdicts: Vec<Verdict>,
    last: Option<LocalSeq>,
    has_duplicates: bool,
    /// The server has rejected a record for a reason that a retry would not overcome.
    pub is_overrun: bool,
}

impl Tally {
    pub fn new(first_mark: u64, len: usize) -> Self {
        Self { first_mark, verdicts: vec![Verdict::Unknown; len], ..Self::default() }
    }

    pub fn replies(&self) -> Replies {
        let acked = self.verdicts.iter().take_while(|verdict| **verdict == Verdict::Acked).count();
        Replies { acked, last: self.last, has_duplicates: self.has_duplicates, has_id_conflict: false }
    }

    /// Adds a reply, unless it belongs to another burst.
    pub fn add(&mut self, reply_to: ReplyTo, reply: Reply) {
        let len = self.verdicts.len();
        let (index, rejects_through) = match reply_to {
            ReplyTo::Mark(mark) if (self.first_mark..self.first_mark + len as u64).contains(&mark) => {
                let index = (mark - self.first_mark) as usize;
                (index, index + 1)
            }
            // A batch stores nothing after a rejected record.
            ReplyTo::Batch(part) if part.id == self.first_mark => (part.index, len),
            _ => return,
        };
        match reply {
            Reply::Stored { seq, is_duplicate } => {
                self.verdicts[index] = Verdict::Acked;
                self.last = self.last.max(Some(LocalSeq(seq)));
                self.has_duplicates |= is_duplicate && index == 0;
            }
            Reply::Rejected(rejection) => {
                self.is_overrun |= rejection == Rejection::Overrun && self.verdicts[index] == Verdict::Unknown;
                reject(&mut self.verdicts[index..rejects_through]);
            }
            Reply::Flow(count) => self.verdicts[..count].fill(Verdict::Acked),
            Reply::Ended { count, last } => {
                self.verdicts[..count].fill(Verdict::Acked);
                reject(&mut self.verdicts[count..]);
                self.last = self.last.max((last > 0).then_some(LocalSeq(last)));
            }
        }
    }
}

fn reject(verdicts: &mut [Verdict]) {
    verdicts
        .iter_mut()
        .filter(|verdict| **verdict == Verdict::Unknown)
        .for_each(|verdict| *verdict = Verdict::Rejected);
}
