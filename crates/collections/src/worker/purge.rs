//! Deletes the deltas of erased entities from this site's streams, and confirms that.
//!
//! The fold only notes which messages call for a purge. Between batches of requests, the worker then takes one step:
//!
//! 1. It [reissues](super::reissue) its own writes that came after the erasure, and appends a delta that lists up to 1,024 erased
//!    deltas, so that no member ever asks for them.
//! 2. It announces their deletion in the checkpoint, so that a crash does not make it look like a loss, and deletes them.
//! 3. When the entity has none left, it appends a confirmation.

use std::collections::VecDeque;
use std::time::Duration;

use rhio_crdt::{Delta, SignedDelta, confirm_erasure, list_erased};
use tokio::time::Instant;
use tracing::warn;

use super::admission::admit;
use super::pipeline::Pending;
use super::pipeline::draft::{Author, now};
use super::purge_plan::{Erased, calls_for_purge};
use super::reissue::Step;
use super::session::{Fault, Session, retry};
use crate::store::{Part, StoreError};

/// The messages that one step searches for entities.
const MAX_SEARCHED: usize = 256;
const MAX_SEARCHED_BYTES: usize = 2 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl Session {
    /// When the next step is due, if anything is left to purge.
    pub(super) fn purge_at(&self) -> Option<Instant> {
        self.progress.unpurged.map(|_| self.purge.retry_at.unwrap_or_else(Instant::now))
    }

    /// Takes one step. Entities must be loaded again afterwards.
    pub(super) async fn purge_if_due(
        &mut self,
        queue: &mut VecDeque<Pending>,
        author: &mut Author,
    ) -> Result<(), Fault> {
        if self.purge_at().is_none_or(|at| at > Instant::now()) {
            return Ok(());
        }
        // A purge may use an id, after which those of the planned batch could not be taken back.
        self.undo_planned(queue, author);
        self.complete_applied().await?;
        let failure = Box::pin(self.purge_step(author)).await?.err().map(|error| error.to_string());
        if let (Some(error), None) = (&failure, self.purge.retry_at) {
            let collection = self.collection.name();
            warn!(code = "collection_purge_failed", collection, "failed to purge erased deltas: {error}; retrying");
        }
        self.purge.retry_at = failure.as_ref().map(|_| Instant::now() + RETRY_INTERVAL);
        self.collection.report(|status| status.purge_failure = failure);
        Ok(())
    }

    async fn purge_step(&mut self, author: &mut Author) -> Step {
        if let Some(listed) = self.purge.listed.take() {
            return self.delete(listed).await;
        }
        let Some(id) = self.purge.entities.front().cloned() else { return self.find_entities().await };
        match self.reissue_step(&id, author).await? {
            Ok(true) => {}
            unfinished => return Ok(unfinished.map(drop)),
        }
        let state = self.cache.state(&id);
        let erased = match self.find_erased(&id, state.epoch()).await {
            Ok(erased) => erased,
            Err(error) => return Ok(Err(error)),
        };
        if !erased.seqs.is_empty() {
            // The listing also moves the checkpoint's anchor past the messages that will be deleted.
            let listing = list_erased(&self.definition, &state, erased.ids.clone(), author.next_id(), now());
            let listed = self.append_own(author, listing).await?;
            self.purge.listed = listed.is_ok().then_some(erased);
            return Ok(listed);
        }
        if let Err(error) = self.supersede_adds(&id, author).await? {
            return Ok(Err(error));
        }
        self.load(vec![&id]).await?;
        // The index and the KV bucket hold values too.
        let mut outcome = self.flush_fully().await?;
        if outcome.is_ok() {
            outcome = self.drop_revisions(&id).await?.map_err(StoreError::from);
        }
        if outcome.is_ok() && !state.is_confirmed_by(&author.public_key()) {
            let confirmation = confirm_erasure(&self.definition, &state, author.next_id(), now());
            outcome = self.append_own(author, confirmation).await?;
        }
        if outcome.is_ok() {
            self.purge.finish_entity();
        }
        Ok(outcome)
    }

    /// Moves the checkpoint past the messages that are dealt with, and queues the entities that the next ones call for.
    async fn find_entities(&mut self) -> Step {
        let Some((first, last)) = self.progress.unpurged else { return Ok(Ok(())) };
        let first = first.max(self.purge.next);
        self.progress.unpurged = (first <= last).then_some((first, last));
        if first > last {
            return self.flush().await.map(Ok);
        }
        let deltas;
        (deltas, self.purge.next) = match self.peek_deltas(first, last).await {
            Ok(page) => page,
            Err(error) => return Ok(Err(error)),
        };
        self.load(deltas.iter().map(|delta| delta.entity.as_str()).collect()).await?;
        for delta in deltas {
            if calls_for_purge(&delta, &self.cache.state(&delta.entity), &self.collection.node())
                && !self.purge.entities.contains(&delta.entity)
            {
                self.purge.entities.push_back(delta.entity);
            }
        }
        Ok(Ok(()))
    }

    /// The first deltas in a range of sequences, and the sequence after them. A forgery among them costs one needless search.
    async fn peek_deltas(&self, first: u64, last: u64) -> Result<(Vec<Delta>, u64), StoreError> {
        let mut scan = self.store.scan(None, first).await?;
        let mut deltas = Vec::new();
        let mut bytes = 0;
        while let Some(record) = scan.next().await?.filter(|record| record.seq <= last) {
            deltas.extend(SignedDelta::peek(&record.payload));
            bytes += record.payload.len();
            if record.seq == last || deltas.len() == MAX_SEARCHED || bytes >= MAX_SEARCHED_BYTES {
                return Ok((deltas, record.seq + 1));
            }
        }
        Ok((deltas, last + 1))
    }

    /// The entity's first erased messages, among those that the fold has read.
    async fn find_erased(&self, id: &str, epoch: u64) -> Result<Erased, StoreError> {
        let mut scan = self.store.scan(Some(id), 1).await?;
        let mut erased = Erased::new(epoch);
        while !erased.is_full()
            && let Some(record) = scan.next().await?.filter(|record| record.seq <= self.progress.anchor.seq)
        {
            if SignedDelta::peek(&record.payload).is_ok_and(|delta| delta.is_erased_in(epoch)) {
                erased.offer(&record, admit(&self.store, &self.definition, &record));
            }
        }
        Ok(erased)
    }

    /// A fault in between makes the next session rebuild the index, since it does not know which messages were counted.
    async fn delete(&mut self, erased: Erased) -> Step {
        failpoint::hit("purge-listed");
        self.check_deltas().await?;
        // The states first, so that the announcement is the last write before the deletion.
        let mut outcome = self.flush_fully().await?;
        let duplicates = retry(|| self.store.duplicates(&erased.seqs)).await?;
        if outcome.is_ok() {
            self.progress.deleting = erased.seqs.len() as u64;
            outcome = self.flush_fully().await?;
        }
        if outcome.is_ok() {
            failpoint::hit("purge-announced");
            outcome = self.store.delete_deltas(&erased.seqs).await;
            failpoint::hit("purge-deleted");
        }
        match (self.progress.deleted(&self.info(Part::Deltas).await?), outcome) {
            (Some(0), Err(error)) => {
                (self.progress.deleting, self.purge.listed) = (0, Some(erased));
                self.flush().await.map(|()| Err(error))
            }
            (Some(deleted), _) if deleted == erased.seqs.len() as u64 => {
                self.progress.end_deletion();
                erased.uncount(&duplicates, &mut self.progress);
                self.publish_counts();
                self.flush().await.map(Ok)
            }
            (_, outcome) => Err(outcome.map_or_else(Fault::Store, |()| Fault::Deltas)),
        }
    }

    /// Flushes, and says whether full storage has kept anything in memory.
    async fn flush_fully(&mut self) -> Step {
        self.flush().await?;
        Ok(self.blocked.clone().map_or(Ok(()), Err))
    }
}
