//! Group commit: plans the waiting writes, appends their deltas in one pipeline, applies them and replies.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_crdt::{Delta, Key, KeyLookup, SignedDelta};
use rhio_nats::fault::ServerFault;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::checkpoint::Anchor;
use super::draft::{Author, Draft, Plan, now};
use super::fold::{Message, Own};
use super::keys::KeyQuery;
use super::session::{Fault, Session};
use crate::error::Error;
use crate::request::{QueuedWrite, Written};
use crate::store::{Op, Rejection, Slot, StoreError};

/// The queue space that one batch takes: at most 512 writes.
const MAX_BATCH_WEIGHT: usize = 2 << 20;
/// How long one check of the delta stream serves concurrent writes. A check costs as much as several writes, and could
/// never exclude a loss between it and the append. A client that writes alone always gets a check.
const CHECK_VALIDITY: Duration = Duration::from_millis(20);
/// Enough signatures to pay for waking a thread.
const CHUNK_LEN: usize = 48;

/// A write that waits for its batch.
pub(super) struct Pending {
    queued: Box<QueuedWrite>,
    /// Set once it was deferred.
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

    fn id(&self) -> &str {
        &self.queued.write.id
    }

    fn reply(self, result: Result<Written, Error>) {
        let _ = self.queued.reply.send(result);
    }
}

/// A planned write whose reply depends on the append.
struct InFlight {
    pending: Pending,
    result: Result<Written, Error>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Its delta is in the append.
    Appended,
    /// NATS refused its delta.
    Refused,
    /// It has no delta.
    Provisional,
}

impl Session {
    /// Commits the first batch of `queue`. A fault before the append leaves the queue as it is.
    pub(super) async fn commit(&mut self, queue: &mut VecDeque<Pending>, author: &mut Author) -> Result<(), Fault> {
        if let Some(cause) = &self.blocked {
            queue.drain(..).for_each(|pending| pending.reply(Err(Error::not_applied(cause))));
        }
        let mut weight = 0;
        let fits = |pending: &&Pending| {
            let has_room = weight < MAX_BATCH_WEIGHT;
            weight += pending.queued.permit.num_permits();
            has_room
        };
        let batch: Vec<_> = queue.iter().take_while(fits).collect();
        if batch.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = batch.iter().map(|pending| pending.id()).collect();
        if ids.len() > 1 && self.trust_until.is_some_and(|until| Instant::now() < until) {
            self.load(ids.clone()).await?;
        } else {
            self.trust_until = (ids.len() > 1).then(|| Instant::now() + CHECK_VALIDITY);
            if self.load_checked(ids.clone()).await? {
                self.catch_up().await?;
                self.load(ids.clone()).await?;
            }
        }
        let keys = self.keys_of(&batch, author).await?;
        self.writer.check_open()?;

        let mut in_flight = Vec::new();
        let mut signer = Signer::new(author.key());
        let mut deferred = Vec::new();
        let mut draft = Draft::new(&self.definition, author, now(), &ids);
        let mut unreissued = None;
        for (mut pending, key) in queue.drain(..keys.len()).zip(keys) {
            if self.awaits_reissue(pending.id()) {
                unreissued.get_or_insert_with(|| pending.id().to_owned());
                deferred.push(pending);
                continue;
            }
            if !pending.is_claimed && !pending.queued.claim.take() {
                continue;
            }
            pending.is_claimed = true;
            match draft.plan(&pending.queued, self.cache.state(pending.id()), key) {
                Plan::Append(delta, written) => {
                    signer.push(*delta);
                    in_flight.push(InFlight { pending, result: Ok(written), stage: Stage::Appended });
                }
                Plan::Provisional(result) => in_flight.push(InFlight { pending, result, stage: Stage::Provisional }),
                Plan::Reply(result) => pending.reply(result),
                Plan::Defer => deferred.push(pending),
            }
        }
        drop(draft);
        deferred.into_iter().rev().for_each(|pending| queue.push_front(pending));
        match signer.finish().await {
            Ok(deltas) if deltas.is_empty() => {}
            Ok(deltas) => self.append(deltas, in_flight, queue).await?,
            Err(error) => {
                return Err(abort(in_flight, queue, StoreError::new(ServerFault::Other, error.to_string()).into()));
            }
        }
        if let Some(id) = unreissued
            && let Err(cause) = Box::pin(self.reissue_step(&id, author)).await?
        {
            let (refused, others): (VecDeque<_>, _) = queue.drain(..).partition(|pending| pending.id() == id);
            refused.into_iter().for_each(|pending| pending.reply(Err(Error::not_applied(&cause))));
            *queue = others;
        }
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

    async fn append(
        &mut self,
        deltas: Vec<SignedDelta>,
        mut in_flight: Vec<InFlight>,
        queue: &mut VecDeque<Pending>,
    ) -> Result<(), Fault> {
        let slots: Vec<_> = deltas.iter().map(|signed| Slot::of(signed.delta())).collect();
        let append = |(slot, signed): (_, &SignedDelta)| Op::Append { slot, payload: signed.bytes().clone() };
        let ops: Vec<_> = slots.iter().zip(&deltas).map(append).collect();
        let results = match self.writer.write(&ops).await {
            Ok(results) => results,
            Err(error) => return Err(abort(in_flight, queue, error.into())),
        };

        let mut stored = Vec::new();
        let mut refused = HashSet::new();
        let appended = in_flight.iter_mut().filter(|write| write.stage == Stage::Appended);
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
                    (write.result, write.stage) = (Err(refusal(&rejection)), Stage::Refused);
                    refused.insert(delta.entity);
                }
            }
        }
        self.collection.report(|status| status.writes += stored.len() as u64);
        let first = self.progress.anchor.seq + 1;
        let last = stored.iter().map(|message| message.anchor.seq).max().unwrap_or_default();
        let outcome = if stored.iter().zip(first..).all(|(message, seq)| message.anchor.seq == seq) {
            self.apply(&stored, &HashSet::new()).await
        } else if stored.iter().all(|message| message.anchor.seq >= first) {
            let mut own: Own = stored.into_iter().map(|message| (message.anchor.seq, message)).collect();
            self.fold_until(last, u64::MAX, &mut own).await
        } else {
            return Err(abort(in_flight, queue, Fault::Deltas));
        };
        match outcome {
            Err(fault) if self.progress.anchor.seq < last => Err(abort(in_flight, queue, fault)),
            // The deltas are durable and applied. If the view failed, the next session writes it.
            outcome => {
                in_flight.into_iter().for_each(|write| self.finish(write, &refused, queue));
                outcome
            }
        }
    }

    /// Replies. A write that was planned together with a refused one may have seen a state that never existed.
    fn finish(&mut self, write: InFlight, refused: &HashSet<String>, queue: &mut VecDeque<Pending>) {
        let InFlight { pending, mut result, stage } = write;
        if refused.contains(pending.id()) {
            if stage == Stage::Provisional {
                return queue.push_back(pending);
            }
            if let Ok(written) = &mut result
                && self.cache.touch(pending.id())
            {
                let state = self.cache.state(pending.id());
                (written.entity, written.version) = (state.resolved(&self.definition), state.etag(&self.definition));
            }
        }
        pending.reply(result);
    }
}

/// Ends a batch whose deltas may or may not be stored, and returns the fault.
fn abort(in_flight: Vec<InFlight>, queue: &mut VecDeque<Pending>, fault: Fault) -> Fault {
    for InFlight { pending, result, stage } in in_flight {
        match stage {
            Stage::Appended => pending.reply(Err(Error::unknown_outcome(&fault))),
            Stage::Refused => pending.reply(result),
            Stage::Provisional => queue.push_back(pending),
        }
    }
    fault
}

fn refusal(rejection: &Rejection) -> Error {
    let status = if matches!(rejection, Rejection::TooLarge(_)) { 413 } else { 503 };
    Error { status, ..Error::not_applied(rejection) }
}

/// Signs a batch's deltas on other threads, while the worker plans the rest of it.
struct Signer {
    key: Arc<SigningKey>,
    chunks: Vec<JoinHandle<Vec<SignedDelta>>>,
    rest: Vec<Delta>,
}

impl Signer {
    fn new(key: Arc<SigningKey>) -> Self {
        Self { key, chunks: Vec::new(), rest: Vec::new() }
    }

    fn push(&mut self, delta: Delta) {
        self.rest.push(delta);
        if self.rest.len() == CHUNK_LEN {
            let key = Arc::clone(&self.key);
            let chunk = std::mem::take(&mut self.rest);
            self.chunks.push(spawn_blocking(move || sign(&key, chunk)));
        }
    }

    /// The signed deltas, in order. It fails only while the runtime shuts down.
    async fn finish(self) -> Result<Vec<SignedDelta>, JoinError> {
        let mut signed = Vec::new();
        let last = sign(&self.key, self.rest);
        for chunk in self.chunks {
            signed.extend(chunk.await?);
        }
        signed.extend(last);
        Ok(signed)
    }
}

fn sign(key: &SigningKey, deltas: Vec<Delta>) -> Vec<SignedDelta> {
    deltas.into_iter().map(|delta| SignedDelta::sign(key, delta)).collect()
}
