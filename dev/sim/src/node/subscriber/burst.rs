//! Passes the replies to one burst to rhio-core's [`Tally`].

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::tally::{self, Tally};

use crate::model::publish::{Rejection, Reply, ReplyTo};

#[derive(Default)]
pub struct Burst {
    /// The mark of its first record, which is also the id of its batch.
    first_mark: u64,
    pub tally: Tally,
    /// The server has rejected a record for a reason that a retry would not overcome.
    pub is_overrun: bool,
}

impl Burst {
    pub fn new(first_mark: u64, len: usize) -> Self {
        Self { first_mark, tally: Tally::new(len), is_overrun: false }
    }

    /// Adds a reply, unless it belongs to another burst.
    pub fn add(&mut self, reply_to: ReplyTo, reply: Reply) {
        let index = match reply_to {
            ReplyTo::Mark(mark) if mark >= self.first_mark => (mark - self.first_mark) as usize,
            ReplyTo::Batch(part) if part.id == self.first_mark => part.index,
            _ => return,
        };
        match reply {
            Reply::Stored { seq, is_duplicate } => self.tally.ack(index, LocalSeq(seq), is_duplicate),
            Reply::Rejected(rejection) => {
                let reject = if matches!(reply_to, ReplyTo::Batch(_)) { Tally::fail_batch } else { Tally::reject };
                let is_first = reject(&mut self.tally, index, tally::Rejection::Other);
                self.is_overrun |= is_first && rejection == Rejection::Overrun;
            }
            Reply::Flow(count) => self.tally.ack_prefix(count),
            Reply::Ended { count, last } => self.tally.end_batch(count, LocalSeq(last)),
        }
    }
}
