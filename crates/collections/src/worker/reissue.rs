//! Appends this node's late writes again in the entity's epoch, before it purges them or plans a new write.

use std::collections::VecDeque;

use rhio_core::id::PublicKey;
use rhio_crdt::{Delta, KeyLookup, Reissues, SignedDelta, SupersededAdds, complete_reissue};

use super::admission::admit;
use super::fold::Own;
use super::keys::KeyQuery;
use super::pipeline::draft::Author;
use super::purge_plan::Cursor;
use super::session::{Fault, Session};
use crate::store::{Op, Slot, StoreError};

/// The size of the late deltas that one step reads, and the reissues that it appends, one by one.
const MAX_LATE_BYTES: usize = 128 << 10;
const MAX_REISSUES: usize = 256;

/// A step's outcome. NATS may refuse it without ending the session.
pub(super) type Step<T = ()> = Result<Result<T, StoreError>, Fault>;

impl Session {
    /// Whether a write to this entity must wait, because it would overtake this node's late writes.
    pub(super) fn awaits_reissue(&self, id: &str) -> bool {
        self.progress.unpurged.is_some()
            && self.cache.get(id).is_some_and(|entry| {
                let epoch = entry.state.epoch();
                epoch > 0 && !entry.state.is_confirmed_by(&self.collection.node()) && !self.purge.is_reissued(id, epoch)
            })
    }

    /// Reissues some of the entity's late writes. Returns whether the fold has read no others. Entities must be loaded
    /// again afterwards.
    pub(super) async fn reissue_step(&mut self, id: &str, author: &mut Author) -> Step<bool> {
        self.load(vec![id]).await?;
        let epoch = self.cache.state(id).epoch();
        let mut cursor = self.purge.take_cursor(id, epoch);
        let outcome = self.advance(id, &mut cursor, author).await?;
        self.purge.put_cursor(id, cursor);
        Ok(outcome)
    }

    async fn advance(&mut self, id: &str, cursor: &mut Cursor, author: &mut Author) -> Step<bool> {
        if cursor.pending.is_empty() {
            match self.find_reissues(id, cursor, author.public_key()).await {
                Ok(true) => {}
                Ok(false) if cursor.is_done => return Ok(Ok(true)),
                Ok(false) => {
                    // The fold moves on while it appends, and this step has not searched those messages.
                    let anchor = self.progress.anchor;
                    let outcome = self.supersede_adds(id, author).await?;
                    cursor.is_done = outcome.is_ok();
                    return Ok(outcome.map(|()| self.progress.anchor == anchor));
                }
                Err(error) => return Ok(Err(error)),
            }
        }
        for _ in 0..MAX_REISSUES {
            let Some(delta) = cursor.pending.front() else { break };
            if let Err(error) = self.reissue(delta.clone(), author).await? {
                return Ok(Err(error));
            }
            cursor.pending.pop_front();
        }
        Ok(Ok(false))
    }

    /// Moves the cursor past the next late deltas and queues their reissues. Returns whether there were any.
    async fn find_reissues(&self, id: &str, cursor: &mut Cursor, node: PublicKey) -> Result<bool, StoreError> {
        let last = self.progress.anchor.seq;
        let mut scan = self.store.scan(Some(id), cursor.next).await?;
        let mut late = Vec::new();
        let mut bytes = 0;
        let mut next = last + 1;
        while let Some(record) = scan.next().await?.filter(|record| record.seq <= last) {
            let is_late = |delta: Delta| delta.id.author == node && delta.is_late_for(cursor.epoch);
            if SignedDelta::peek(&record.payload).is_ok_and(is_late) {
                late.extend(admit(&self.store, &self.definition, &record));
                bytes += record.payload.len();
            }
            if bytes >= MAX_LATE_BYTES {
                next = record.seq + 1;
                break;
            }
        }
        let mut reissues = Reissues::new(cursor.epoch, late);
        if reissues.needs_history() {
            self.read_history(id, |_| true, |delta| reissues.read(delta)).await?;
        }
        cursor.pending = VecDeque::from(reissues.deltas());
        cursor.next = next;
        Ok(bytes > 0)
    }

    /// Passes on the entity's admitted deltas, as far as the fold has read. Only the selected ones are verified.
    async fn read_history(
        &self,
        id: &str,
        select: impl Fn(&Delta) -> bool,
        mut read: impl FnMut(&Delta),
    ) -> Result<(), StoreError> {
        let mut scan = self.store.scan(Some(id), 1).await?;
        while let Some(record) = scan.next().await?.filter(|record| record.seq <= self.progress.anchor.seq) {
            if SignedDelta::peek(&record.payload).is_ok_and(|delta| select(&delta)) {
                admit(&self.store, &self.definition, &record).iter().for_each(&mut read);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Appends a reissue, unless an interrupted purge has done so or another erasure has arrived.
    async fn reissue(&mut self, delta: Delta, author: &mut Author) -> Step {
        self.load(vec![&delta.entity]).await?;
        let state = self.cache.state(&delta.entity);
        let Some(key) = delta.key.filter(|_| delta.epoch == state.epoch()) else { return Ok(Ok(())) };
        let query = KeyQuery { entity: &delta.entity, key, last_seq: self.progress.anchor.seq };
        if let [KeyLookup::Same(_)] = self.find_keys(&[query]).await?[..] {
            return Ok(Ok(()));
        }
        let delta = complete_reissue(&state, delta, author.next_id());
        self.append_own(author, delta).await
    }

    /// Supersedes this node's adds that a reissue has observed. Entities must be loaded again afterwards.
    pub(super) async fn supersede_adds(&mut self, id: &str, author: &mut Author) -> Step {
        let state = self.cache.state(id);
        let Some(mut adds) = SupersededAdds::new(&state, author.public_key()) else { return Ok(Ok(())) };
        let node = author.public_key();
        let is_own_add = |delta: &Delta| delta.id.author == node && delta.has_counter();
        if let Err(error) = self.read_history(id, is_own_add, |delta| adds.read(delta)).await {
            return Ok(Err(error));
        }
        match adds.delta(&self.definition, &state, || author.next_id()) {
            Some(delta) => self.append_own(author, delta).await,
            None => Ok(Ok(())),
        }
    }

    pub(super) async fn append_own(&mut self, author: &Author, delta: Delta) -> Step {
        let slot = Slot::of(&delta);
        let (_, payload) = author.sign(delta).into_parts();
        match self.writer.write(&[Op::Append { slot: &slot, payload }]).await?.pop().ok_or(Fault::Deltas)? {
            Ok(seq) if seq > self.progress.anchor.seq => self.fold_until(seq, u64::MAX, &mut Own::new()).await.map(Ok),
            Ok(_) => Err(Fault::Deltas),
            Err(rejection) => Ok(Err(rejection.into())),
        }
    }
}
