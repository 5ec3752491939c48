//! The stages of a local write: it is [`Pending`] in the queue, [`Planned`] in a batch, and [`Applied`] until its reply.

pub(super) mod draft;
pub(super) mod signer;
pub(super) mod streak;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use self::draft::Author;
use self::signer::Signer;
use crate::error::Error;
use crate::request::{QueuedWrite, Written};

/// The queue space that one batch takes: at most 512 writes.
const MAX_BATCH_WEIGHT: usize = 2 << 20;

/// A write that waits for its batch.
pub(super) struct Pending {
    pub(super) queued: Box<QueuedWrite>,
    is_claimed: bool,
}

impl Pending {
    pub(super) fn new(queued: Box<QueuedWrite>) -> Self {
        Self { queued, is_claimed: false }
    }

    /// Whether its caller has stopped waiting.
    pub(super) fn is_abandoned(&self) -> bool {
        self.queued.reply.is_closed()
    }

    /// Returns false if its caller has timed out, and reported that the write was not applied.
    pub(super) fn claim(&mut self) -> bool {
        self.is_claimed = self.is_claimed || self.queued.claim.take();
        self.is_claimed
    }

    pub(super) fn id(&self) -> &str {
        &self.queued.write.id
    }

    pub(super) fn reply(self, result: Result<Written, Error>) {
        let _ = self.queued.reply.send(result);
    }
}

/// The entity of each write in the queue's first batch.
pub(super) fn first_batch(queue: &VecDeque<Pending>) -> Vec<&str> {
    let mut weight = 0;
    let fits = |pending: &&Pending| {
        let has_capacity = weight < MAX_BATCH_WEIGHT;
        weight += pending.queued.permit.num_permits();
        has_capacity
    };
    queue.iter().take_while(fits).map(Pending::id).collect()
}

/// A write of a batch, and the reply that it gets if the batch is stored.
pub(super) struct InFlight {
    pub(super) pending: Pending,
    pub(super) result: Result<Written, Error>,
    pub(super) role: Role,
}

impl InFlight {
    pub(super) fn reply(self) {
        self.pending.reply(self.result);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Its delta is in the append.
    Appended,
    /// It has no delta, and its reply depends on the deltas before it.
    Provisional,
    /// Its reply is final: it needs no delta, or NATS refused its delta.
    Decided,
}

/// A batch of which nothing has left the process.
pub(super) struct Planned {
    pub(super) writes: Vec<InFlight>,
    pub(super) signer: Signer,
    /// The last sequence of the delta stream that was applied when it was planned.
    pub(super) base_seq: u64,
    /// The numbers of its delta ids.
    pub(super) numbers: Range<u64>,
}

impl Planned {
    /// Drops the plan, and returns its writes to the front of the queue.
    pub(super) fn undo(self, queue: &mut VecDeque<Pending>, author: &mut Author) {
        author.take_back(self.numbers);
        for InFlight { pending, .. } in self.writes.into_iter().rev() {
            pending.queued.claim.release();
            queue.push_front(Pending::new(pending.queued));
        }
    }
}

/// A key of the KV bucket, and its value or `None` for a delete.
pub(super) type Update = (String, Option<Bytes>);

/// A batch that is durable and applied. Its replies wait for its KV updates.
#[derive(Default)]
pub(super) struct Applied {
    pub(super) updates: Vec<Update>,
    pub(super) writes: Vec<InFlight>,
}

impl Applied {
    pub(super) fn reply(self) {
        self.writes.into_iter().for_each(InFlight::reply);
    }
}
