//! Group commit, pipelined over three batches of writes.
//!
//! One *step* sends the KV updates of the first batch and the deltas of the second, and plans and signs the third while
//! NATS stores them. It also carries a part of a gradual flush. Nothing is in flight between steps, so the worker can do other work there:
//!
//! - Work that reads or writes more than the cache must first [complete](Session::complete_applied) the applied batch.
//! - The planned batch is checked before its append, and planned again if one of its entities has changed.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use rhio_crdt::{Key, KeyLookup, SignedDelta};
use rhio_nats::fault::ServerFault;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::checkpoint::Anchor;
use super::fold::{Message, Own};
use super::index::state_ops;
use super::keys::KeyQuery;
use super::pipeline::draft::{Author, Draft, Plan, now};
use super::pipeline::signer::Signer;
use super::pipeline::{Applied, InFlight, Pending, Planned, Role, first_batch};
use super::session::{Fault, Session};
use super::view::view_ops;
use crate::error::Error;
use crate::store::{Op, Rejection, Slot, StoreError};

/// How long one check of the delta stream serves concurrent writes. A check costs as much as several writes, and could
/// never exclude a loss between it and the append. A client that writes alone always gets a check.
const CHECK_VALIDITY: Duration = Duration::from_millis(20);
/// How long the lookups for the next batch may delay the replies to earlier ones.
const PLAN_AHEAD_TIMEOUT: Duration = Duration::from_millis(500);

impl Session {
    /// Whether a batch waits for the next step.
    pub(super) fn is_committing(&self) -> bool {
        self.planned.is_some() || self.applied.is_some()
    }

    /// Takes one step. After a fault, call [`close_pipeline`](Self::close_pipeline).
    pub(super) async fn commit(&mut self, queue: &mut VecDeque<Pending>, author: &mut Author) -> Result<(), Fault> {
        if let Some(cause) = self.blocked.clone() {
            self.undo_planned(queue, author);
            queue.drain(..).for_each(|pending| pending.reply(Err(Error::not_applied(&cause))));
        }
        self.check_planned(queue, author).await?;
        let mut unreissued = None;
        if !self.is_committing() {
            let ids = first_batch(queue);
            if ids.is_empty() {
                return Ok(());
            }
            self.load_current(&ids).await?;
            unreissued = ids.iter().find(|id| self.awaits_reissue(id)).map(|id| (*id).to_owned());
            let count = ids.len();
            self.plan(queue, count, author).await?;
        }
        self.step(queue, author).await?;
        let Some(id) = unreissued else { return Ok(()) };
        self.complete_applied().await?;
        if let Err(cause) = Box::pin(self.reissue_step(&id, author)).await? {
            let (refused, others): (VecDeque<_>, _) = queue.drain(..).partition(|pending| pending.id() == id);
            refused.into_iter().for_each(|pending| pending.reply(Err(Error::not_applied(&cause))));
            *queue = others;
        }
        Ok(())
    }

    /// Returns the writes of the planned batch to the queue.
    pub(super) fn undo_planned(&mut self, queue: &mut VecDeque<Pending>, author: &mut Author) {
        if let Some(planned) = self.planned.take() {
            planned.undo(queue, author);
        }
    }

    /// Empties the pipeline at the end of a session.
    pub(super) async fn close_pipeline(
        &mut self,
        fault: Option<&Fault>,
        queue: &mut VecDeque<Pending>,
        author: &mut Author,
    ) {
        self.undo_planned(queue, author);
        if let Some(Fault::Deltas) = fault
            && let Some(applied) = self.applied.take()
        {
            // Its deltas may be among the lost ones.
            abort(applied.writes, queue, Fault::Deltas);
        }
        // If this fails, the next session writes the keys.
        let _ = self.complete_applied().await;
    }

    /// Loads the entities of a batch that is about to be appended, and checks the delta stream if that is due.
    async fn load_current(&mut self, ids: &[&str]) -> Result<(), Fault> {
        let mut prompt = None;
        if self.applied.is_some() {
            prompt = timeout(PLAN_AHEAD_TIMEOUT, self.load_for_append(ids)).await.ok();
            if prompt.is_none() {
                self.trust_until = None;
                self.complete_applied().await?;
            }
        }
        let is_behind = match prompt {
            Some(loaded) => loaded?,
            None => self.load_for_append(ids).await?,
        };
        if is_behind {
            self.catch_up().await?;
            self.load(ids.to_vec()).await?;
        }
        Ok(())
    }

    /// Returns whether a check has found unread deltas. After a cancellation, `trust_until` must be cleared.
    async fn load_for_append(&mut self, ids: &[&str]) -> Result<bool, Fault> {
        if ids.len() > 1 && self.trust_until.is_some_and(|until| Instant::now() < until) {
            return self.load(ids.to_vec()).await.map(|()| false);
        }
        self.trust_until = (ids.len() > 1).then(|| Instant::now() + CHECK_VALIDITY);
        self.load_checked(ids.to_vec()).await
    }

    /// Keeps the planned batch only if planning it now would start from the same states.
    async fn check_planned(&mut self, queue: &mut VecDeque<Pending>, author: &mut Author) -> Result<(), Fault> {
        let Some(planned) = self.planned.take() else { return Ok(()) };
        let ids: Vec<_> = planned.writes.iter().map(|write| write.pending.id()).collect();
        let loaded = self.load_current(&ids).await;
        if loaded.is_ok() && ids.iter().all(|id| self.cache.state(id).sequence <= planned.base_seq) {
            self.planned = Some(planned);
        } else {
            planned.undo(queue, author);
        }
        loaded
    }

    /// Plans the queue's first batch, unless it depends on the writes in flight. Cancel-safe.
    async fn plan_ahead(
        &mut self,
        in_flight: &[InFlight],
        is_writing_index: bool,
        queue: &mut VecDeque<Pending>,
        author: &mut Author,
    ) -> Result<(), Fault> {
        let ids = first_batch(queue);
        let busy: HashSet<_> = in_flight.iter().map(|write| write.pending.id()).collect();
        if ids.is_empty() || ids.iter().any(|id| busy.contains(id)) {
            return Ok(());
        }
        // A lookup checks the index's last sequence, which is unknown during a write.
        if is_writing_index && !self.uncached(ids.clone()).is_empty() {
            return Ok(());
        }
        // The connection's task may share this thread, and must send first.
        yield_now().await;
        self.load(ids.clone()).await?;
        if ids.iter().any(|id| self.awaits_reissue(id)) {
            return Ok(());
        }
        let count = ids.len();
        self.plan(queue, count, author).await
    }

    /// Plans the first `count` writes, whose entities are loaded. Cancel-safe.
    async fn plan(&mut self, queue: &mut VecDeque<Pending>, count: usize, author: &mut Author) -> Result<(), Fault> {
        let batch: Vec<_> = queue.iter().take(count).collect();
        let keys = self.keys_of(&batch, author).await?;
        let ids: Vec<_> = batch.iter().map(|pending| pending.id()).collect();
        let first_number = author.next_number();
        let mut writes = Vec::with_capacity(count);
        let mut signer = Signer::new(author.key());
        let mut deferred = Vec::new();
        let mut draft = Draft::new(&self.definition, author, now(), &ids);
        for (mut pending, key) in queue.drain(..count).zip(keys) {
            if self.awaits_reissue(pending.id()) {
                deferred.push(pending);
                continue;
            }
            if !pending.claim() {
                continue;
            }
            match draft.plan(&pending.queued, self.cache.state(pending.id()), key) {
                Plan::Append(delta, written) => {
                    signer.push(*delta);
                    writes.push(InFlight { pending, result: Ok(written), role: Role::Appended });
                }
                Plan::Provisional(result) => writes.push(InFlight { pending, result, role: Role::Provisional }),
                Plan::Reply(result) => writes.push(InFlight { pending, result, role: Role::Decided }),
                Plan::Defer => deferred.push(pending),
            }
        }
        drop(draft);
        signer.close();
        deferred.into_iter().rev().for_each(|pending| queue.push_front(pending));
        let numbers = first_number..author.next_number();
        self.planned = Some(Planned { writes, signer, base_seq: self.progress.anchor.seq, numbers });
        Ok(())
    }

    /// Each write's idempotency key, and what the applied deltas say of it.
    async fn keys_of(&self, batch: &[&Pending], author: &Author) -> Result<Vec<Option<(Key, KeyLookup)>>, Fault> {
        let key_of =
            |write: &Pending| write.queued.write.key(&author.public_key(), self.cache.state(write.id()).epoch());
        let keys: Vec<_> = batch.iter().copied().map(key_of).collect();
        let last_seq = self.progress.anchor.seq;
        let writes = batch.iter().zip(&keys);
        let queries = writes.filter_map(|(write, key)| Some(KeyQuery { entity: write.id(), key: (*key)?, last_seq }));
        let mut lookups = self.find_keys(&queries.collect::<Vec<_>>()).await?.into_iter();
        Ok(keys.into_iter().map(|key| Some((key?, lookups.next()?))).collect())
    }

    /// Moves every batch to its next stage.
    async fn step(&mut self, queue: &mut VecDeque<Pending>, author: &mut Author) -> Result<(), Fault> {
        self.writer.check_open()?;
        let mut writes = Vec::new();
        let mut deltas = Vec::new();
        if let Some(planned) = self.planned.take() {
            writes = planned.writes;
            let decided = writes.extract_if(.., |write| write.role == Role::Decided);
            decided.for_each(InFlight::reply);
            deltas = match planned.signer.finish().await {
                Ok(deltas) => deltas,
                Err(error) => {
                    return Err(abort(writes, queue, StoreError::new(ServerFault::Other, error.to_string()).into()));
                }
            };
        }
        let applied = self.applied.take().unwrap_or_default();
        let slots: Vec<_> = deltas.iter().map(|signed| Slot::of(signed.delta())).collect();
        let append = |(slot, signed): (_, &SignedDelta)| Op::Append { slot, payload: signed.bytes().clone() };
        let states = self.next_states(deltas.len());
        let appends = slots.iter().zip(&deltas).map(append);
        let ops: Vec<_> = view_ops(&applied.updates).chain(appends).chain(state_ops(&states)).collect();
        let mut writer = self.writer.clone();
        let planning =
            timeout(PLAN_AHEAD_TIMEOUT, Box::pin(self.plan_ahead(&writes, !states.is_empty(), queue, author)));
        let (written, planned_ahead) = tokio::join!(writer.write(&ops), planning);

        let mut results = match written {
            Ok(results) => results,
            Err(error) => {
                self.buffered.extend(applied.writes);
                return Err(abort(writes, queue, error.into()));
            }
        };
        let indexed = results.split_off(applied.updates.len() + deltas.len());
        let appended = results.split_off(applied.updates.len());
        let recorded = self.record_view(&applied.updates, results).and_then(|()| self.record_states(&states, indexed));
        // Its deltas are durable and applied. If the bucket refused a key, the next session writes it.
        applied.reply();
        match recorded {
            Ok(()) if appended.is_empty() => {}
            Ok(()) => self.apply_appended(writes, deltas, appended, queue).await?,
            Err(fault) if appended.iter().all(Result::is_ok) => {
                self.collection.report(|status| status.writes += appended.len() as u64);
                self.buffered.extend(writes);
                return Err(fault);
            }
            Err(fault) => return Err(abort(writes, queue, fault)),
        }
        planned_ahead.unwrap_or(Ok(()))
    }

    /// Applies the deltas that NATS has stored, after any others that precede them in the stream.
    async fn apply_appended(
        &mut self,
        mut writes: Vec<InFlight>,
        deltas: Vec<SignedDelta>,
        results: Vec<Result<u64, Rejection>>,
        queue: &mut VecDeque<Pending>,
    ) -> Result<(), Fault> {
        let mut stored = Vec::with_capacity(deltas.len());
        let mut refused = HashSet::new();
        let appended = writes.iter_mut().filter(|write| write.role == Role::Appended);
        for ((write, signed), result) in appended.zip(deltas).zip(results) {
            let (delta, bytes) = signed.into_parts();
            match result {
                Ok(seq) => {
                    stored.push(Message { anchor: Anchor::new(seq, &bytes), size: bytes.len(), delta: Ok(delta) })
                }
                Err(rejection) => {
                    if let Rejection::Refused(cause) = &rejection
                        && cause.is_full()
                    {
                        self.report_shortage(cause.clone(), bytes.len());
                    }
                    write.result = Err(refusal(&rejection));
                    write.role = Role::Decided;
                    refused.insert(delta.entity);
                }
            }
        }
        self.collection.report(|status| status.writes += stored.len() as u64);
        let first = self.progress.anchor.seq + 1;
        let last = stored.iter().map(|message| message.anchor.seq).max().unwrap_or_default();
        let outcome = if stored.iter().zip(first..).all(|(message, seq)| message.anchor.seq == seq) {
            if self.streak.extend(stored.len(), Instant::now()) {
                self.follower = None;
            }
            self.apply(&stored, &HashSet::new()).map(|changed| self.view_updates(&changed))
        } else if stored.iter().all(|message| message.anchor.seq >= first) {
            let mut own: Own = stored.into_iter().map(|message| (message.anchor.seq, message)).collect();
            // The fold writes the view itself.
            self.fold_until(last, u64::MAX, &mut own).await.map(|()| Vec::new())
        } else {
            return Err(abort(writes, queue, Fault::Deltas));
        };
        match outcome {
            Err(fault) if self.progress.anchor.seq < last => Err(abort(writes, queue, fault)),
            outcome => {
                self.revise(&mut writes, &refused, queue);
                match outcome {
                    Ok(updates) if !updates.is_empty() => {
                        self.applied = Some(Applied { updates, writes });
                        Ok(())
                    }
                    // If the view failed, the next session writes it.
                    outcome => {
                        Applied { updates: Vec::new(), writes }.reply();
                        outcome.map(drop)
                    }
                }
            }
        }
    }

    /// Corrects the writes to entities with a refused delta, which may have seen a state that never existed.
    fn revise(&mut self, writes: &mut Vec<InFlight>, refused: &HashSet<String>, queue: &mut VecDeque<Pending>) {
        let is_affected = |write: &InFlight| refused.contains(write.pending.id());
        let unfounded = writes.extract_if(.., |write| write.role == Role::Provisional && is_affected(write));
        queue.extend(unfounded.map(|write| write.pending));
        for InFlight { pending, result, .. } in writes.iter_mut().filter(|write| is_affected(write)) {
            if let Ok(written) = result
                && self.cache.touch(pending.id())
            {
                let state = self.cache.state(pending.id());
                written.entity = state.resolved(&self.definition);
                written.version = state.etag(&self.definition);
            }
        }
    }
}

/// Ends a batch whose deltas may or may not be stored, and returns the fault.
fn abort(writes: Vec<InFlight>, queue: &mut VecDeque<Pending>, fault: Fault) -> Fault {
    for InFlight { pending, result, role } in writes {
        match role {
            Role::Appended => pending.reply(Err(Error::unknown_outcome(&fault))),
            Role::Decided => pending.reply(result),
            Role::Provisional => queue.push_back(pending),
        }
    }
    fault
}

fn refusal(rejection: &Rejection) -> Error {
    let status = if matches!(rejection, Rejection::TooLarge(_)) { 413 } else { 503 };
    Error { status, ..Error::not_applied(rejection) }
}
