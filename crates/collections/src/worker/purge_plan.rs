//! Decides what a purge of erased deltas deletes. No IO.

use std::collections::{HashMap, VecDeque};

use rhio_core::id::PublicKey;
use rhio_crdt::{Delta, DeltaOp, EntityState, Seen, SupersededAdds};
use tokio::time::Instant;

use super::admission::{Rejected, delta_of};
use super::checkpoint::Checkpoint;
use crate::store::Record;

/// The messages that one step deletes.
const MAX_DELETED: usize = 1024;
/// The entities whose finished reissues are remembered. Forgetting one costs another search.
const MAX_CURSORS: usize = 4096;

/// Whether the entity's deltas must be searched for erased ones, or for this node's adds that a reissue observed, now that
/// its state includes this delta.
pub(super) fn calls_for_purge(delta: &Delta, state: &EntityState, node: &PublicKey) -> bool {
    state.epoch() > 0
        && (matches!(delta.op, DeltaOp::Erase | DeltaOp::Purge)
            || delta.is_erased_in(state.epoch())
            || SupersededAdds::are_implied_by(delta, state, node))
}

/// The progress of a session through [`Checkpoint::unpurged`].
#[derive(Debug, Default)]
pub(super) struct Purge {
    /// The entities that the messages before `next` call for.
    pub(super) entities: VecDeque<String>,
    pub(super) next: u64,
    /// Listed messages whose deletion has failed. A retry does not list them again.
    pub(super) listed: Option<Erased>,
    pub(super) retry_at: Option<Instant>,
    cursors: HashMap<String, Cursor>,
}

/// How far this node's late writes to an entity are reissued.
#[derive(Debug)]
pub(super) struct Cursor {
    pub(super) epoch: u64,
    /// The first stream sequence that was not searched.
    pub(super) next: u64,
    /// The reissues of earlier messages that are not appended yet.
    pub(super) pending: VecDeque<Delta>,
    /// Whether it has reached the end of the stream once.
    pub(super) is_done: bool,
}

impl Purge {
    pub(super) fn is_reissued(&self, id: &str, epoch: u64) -> bool {
        self.cursors.get(id).is_some_and(|cursor| cursor.epoch == epoch && cursor.is_done)
    }

    /// Removes an entity's cursor. It starts over in a new epoch.
    pub(super) fn take_cursor(&mut self, id: &str, epoch: u64) -> Cursor {
        let current = self.cursors.remove(id).filter(|cursor| cursor.epoch == epoch);
        current.unwrap_or(Cursor { epoch, next: 1, pending: VecDeque::new(), is_done: false })
    }

    pub(super) fn put_cursor(&mut self, id: &str, cursor: Cursor) {
        if self.cursors.len() >= MAX_CURSORS {
            self.cursors.clear();
        }
        self.cursors.insert(id.to_owned(), cursor);
    }

    /// Ends the purge of the first entity.
    pub(super) fn finish_entity(&mut self) {
        if let Some(id) = self.entities.pop_front() {
            self.cursors.remove(&id);
        }
    }
}

/// Erased messages of one entity.
#[derive(Debug)]
pub(super) struct Erased {
    epoch: u64,
    pub(super) seqs: Vec<u64>,
    pub(super) ids: Seen,
    tallies: Vec<Tally>,
}

/// How the fold has counted a message.
#[derive(Debug)]
struct Tally {
    /// The author, if it was admitted.
    author: Option<PublicKey>,
    is_rejected: bool,
}

impl Erased {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, seqs: Vec::new(), ids: Seen::default(), tallies: Vec::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.seqs.len() >= MAX_DELETED
    }

    /// Adds a message if it is erased.
    pub(super) fn offer(&mut self, record: &Record, admitted: Result<Delta, Rejected>) {
        let Some(delta) = delta_of(&admitted).filter(|delta| delta.is_erased_in(self.epoch)) else { return };
        self.seqs.push(record.seq);
        self.ids.insert(delta.id);
        let author = admitted.is_ok().then_some(delta.id.author);
        self.tallies.push(Tally { author, is_rejected: author.is_none() || delta.dropped.is_some() });
    }

    /// Takes the deleted messages out of the counts. `duplicates` says for each whether it was skipped as one.
    pub(super) fn uncount(&self, duplicates: &[bool], progress: &mut Checkpoint) {
        for (tally, _) in self.tallies.iter().zip(duplicates).filter(|(_, is_duplicate)| !**is_duplicate) {
            if let Some(count) = tally.author.and_then(|author| progress.deltas.get_mut(&author)) {
                *count = count.saturating_sub(1);
            }
            progress.rejected = progress.rejected.saturating_sub(u64::from(tally.is_rejected));
        }
        progress.last_rejection.take_if(|_| progress.rejected == 0);
    }
}
