//! Applies the delta stream to the cached states, in stream order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rhio_crdt::{Delta, DeltaOp, EntityState, KeyLookup};
use rhio_nats::fault::ServerFault;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::admission::{Rejected, admit, delta_of};
use super::checkpoint::Anchor;
use super::index::FLUSH_DELAY;
use super::keys::KeyQuery;
use super::purge_plan::calls_for_purge;
use super::session::{Fault, Session};
use crate::collection::Change;
use crate::store::{Record, StoreError, StreamInfo};

const MAX_BATCH: usize = 512;
const MAX_BATCH_BYTES: usize = 2 << 20;
/// How long a stored message may take to arrive before the stream is checked.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeouts in a row that end the session.
const MAX_STALLS: usize = 8;

#[derive(Debug)]
pub(super) struct Message {
    pub(super) anchor: Anchor,
    pub(super) size: usize,
    pub(super) delta: Result<Delta, Rejected>,
}

/// Own deltas by sequence. They need no verification.
pub(super) type Own = HashMap<u64, Message>;

impl Session {
    /// The next message that is not applied yet. Without a follower, none arrives. Cancel-safe.
    pub(super) async fn next_record(&mut self) -> Result<Record, Fault> {
        let Some(follower) = &mut self.follower else { return std::future::pending().await };
        loop {
            let Some(record) = follower.next_contiguous().await.map_err(Fault::store)? else {
                let message = format!("reading the delta stream was interrupted: {}", follower.interruption());
                return Err(StoreError::new(ServerFault::Lost, message).into());
            };
            if record.seq > self.progress.anchor.seq {
                return Ok(record);
            }
        }
    }

    /// When the follower is needed again, if there is none and no write comes.
    pub(super) fn follow_at(&self) -> Option<Instant> {
        self.streak.ends_at().filter(|_| self.follower.is_none())
    }

    /// Creates the follower once local writes have paused. Entities must be loaded again afterwards.
    pub(super) async fn follow_if_due(&mut self) -> Result<(), Fault> {
        if self.follow_at().is_some_and(|at| at <= Instant::now()) {
            self.follow().await?;
            // No interrupted consumer would have revealed a restart or a loss.
            self.catch_up().await?;
        }
        Ok(())
    }

    async fn follow(&mut self) -> Result<(), Fault> {
        if self.follower.is_none() {
            self.complete_applied().await?;
            self.follower = Some(self.store.follow(self.progress.anchor.seq + 1).await?);
            self.streak.replaced_consumer(Instant::now());
        }
        Ok(())
    }

    /// A batch of the messages that have arrived.
    pub(super) fn ready_records(&mut self, first: Option<Record>) -> Result<Vec<Record>, Fault> {
        let mut records = Vec::from_iter(first);
        let mut bytes = 0;
        while records.len() < MAX_BATCH
            && bytes < MAX_BATCH_BYTES
            && let Some(record) = self.next_record().now_or_never().transpose()?
        {
            bytes += record.payload.len();
            records.push(record);
        }
        Ok(records)
    }

    /// Applies everything that the delta stream holds, and returns its state. Entities must be loaded again afterwards.
    pub(super) async fn catch_up(&mut self) -> Result<StreamInfo, Fault> {
        let info = self.check_deltas().await?;
        self.fold_until(info.last_seq, info.messages, &mut Own::new()).await?;
        Ok(info)
    }

    /// Applies messages until a sequence or a number of messages is reached. The last sequences may have no message.
    pub(super) async fn fold_until(&mut self, seq: u64, messages: u64, own: &mut Own) -> Result<(), Fault> {
        let mut stalls = 0;
        while self.progress.anchor.seq < seq && self.progress.messages < messages {
            self.follow().await?;
            if let Ok(first) = timeout(DELIVERY_TIMEOUT, self.next_record()).await {
                stalls = 0;
                let records = self.ready_records(Some(first?))?;
                self.fold_records(records, own).await?;
                self.flush_if_due().await?;
                continue;
            }
            stalls += 1;
            if self.check_deltas().await?.last_seq < seq {
                return Err(Fault::Deltas);
            }
            if stalls == MAX_STALLS {
                return Err(StoreError::new(ServerFault::NoResponse, "timed out reading the delta stream").into());
            }
        }
        Ok(())
    }

    /// Verifies and applies the next messages of the stream.
    pub(super) async fn fold_records(&mut self, records: Vec<Record>, own: &mut Own) -> Result<(), Fault> {
        if records.is_empty() {
            return Ok(());
        }
        self.streak.interrupt();
        self.complete_applied().await?;
        let read = |record: Record| {
            let anchor = Anchor::new(record.seq, &record.payload);
            own.remove(&record.seq).filter(|own| own.anchor == anchor).unwrap_or_else(|| Message {
                anchor,
                size: record.payload.len(),
                delta: admit(&self.store, &self.definition, &record),
            })
        };
        let messages: Vec<_> = records.into_iter().map(read).collect();
        let is_new = |(_, delta): &(u64, &Delta)| !self.progress.seen.contains(&delta.id);
        let new: Vec<_> = deltas(&messages).filter(is_new).collect();
        // A duplicate or a rejected delta may be the copy of an erased one.
        let entities =
            messages.iter().filter_map(|message| delta_of(&message.delta)).map(|delta| delta.entity.as_str());
        self.load_checked(entities.collect()).await?;
        let twins = self.find_twins(&new).await?;
        let changed = self.apply(&messages, &twins)?;
        self.update_view(&changed).await
    }

    /// The sequences of counter deltas whose idempotency key an earlier delta has.
    async fn find_twins(&self, deltas: &[(u64, &Delta)]) -> Result<HashSet<u64>, Fault> {
        let mut twins = HashSet::new();
        let mut in_batch = HashSet::new();
        let mut queries = Vec::new();
        for &(seq, delta) in deltas {
            let Some(key) = delta.key else { continue };
            match in_batch.insert((&delta.entity, key)) {
                _ if !delta.has_counter() => {}
                true => queries.push(KeyQuery { entity: &delta.entity, key, last_seq: seq - 1 }),
                false => drop(twins.insert(seq)),
            }
        }
        let found = queries.iter().zip(self.find_keys(&queries).await?);
        let repeated = found.filter(|(_, lookup)| matches!(lookup, KeyLookup::Same(_)));
        twins.extend(repeated.map(|(query, _)| query.last_seq + 1));
        Ok(twins)
    }

    /// Applies the next messages, whose entities are loaded. Returns the entities whose KV keys must be written.
    pub(super) fn apply<'a>(&mut self, messages: &'a [Message], twins: &HashSet<u64>) -> Result<Vec<&'a str>, Fault> {
        let mut changed = Vec::new();
        let node = self.collection.node();
        for message in messages {
            let seq = message.anchor.seq;
            match &message.delta {
                Err(rejected) => {
                    self.reject(seq, rejected);
                    if let Some(delta) = rejected.delta.as_deref().filter(|_| rejected.breaks_schema)
                        && self.change(seq, message.size, delta, |state| state.apply_invalid(delta))?
                    {
                        changed.push(delta.entity.as_str());
                    }
                }
                Ok(delta) if self.progress.seen.insert(delta.id) => {
                    if let Some(rejected) = Rejected::in_part(delta) {
                        self.reject(seq, &rejected);
                    }
                    *self.progress.deltas.entry(delta.id.author).or_default() += 1;
                    self.progress.seen.merge(&delta.erased);
                    let is_write = matches!(delta.op, DeltaOp::Write | DeltaOp::Delete);
                    let is_new =
                        self.change(seq, message.size, delta, |state| state.apply(delta, twins.contains(&seq)))?;
                    if is_new || (is_write && delta.epoch == self.cache.state(&delta.entity).epoch()) {
                        changed.push(delta.entity.as_str());
                    }
                }
                Ok(_) => {
                    self.duplicates.push(seq);
                    self.progress.index_entries += 1;
                }
            }
            if delta_of(&message.delta)
                .is_some_and(|delta| calls_for_purge(delta, &self.cache.state(&delta.entity), &node))
            {
                self.progress.request_purge(seq);
            }
            self.progress.anchor = message.anchor;
            self.progress.messages += 1;
            if let Some(horizon) = self.progress.horizon.take_if(|horizon| horizon.anchor.seq <= seq) {
                (self.progress.entities, self.progress.hidden) = (horizon.entities, horizon.hidden);
            }
        }
        self.flush_at.get_or_insert_with(|| Instant::now() + FLUSH_DELAY);
        self.publish_counts();
        changed.sort_unstable();
        changed.dedup();
        if self.is_live {
            changed.iter().for_each(|id| self.collection.notify(|| Change::Entity((*id).to_owned())));
        }
        Ok(changed)
    }

    /// Applies a delta to its entity's state. Returns whether the KV key must be written whatever the delta contains:
    /// the entity or its epoch is new.
    fn change(
        &mut self,
        seq: u64,
        size: usize,
        delta: &Delta,
        apply: impl FnOnce(&mut EntityState),
    ) -> Result<bool, Fault> {
        let unloaded = || Fault::Index(format!("the entity of message {seq} is not loaded"));
        let entry = self.cache.change(&delta.entity, size).ok_or_else(unloaded)?;
        let progress = &mut self.progress;
        let is_new_epoch = delta.epoch > entry.state.epoch();
        // After an interrupted flush, the state may include this delta. The view was written before the state.
        if seq > entry.state.sequence {
            let state = Arc::make_mut(&mut entry.state);
            let existed = state.exists();
            let was_hidden = state.is_hidden();
            apply(state);
            state.sequence = seq;
            progress.entities = (progress.entities + u64::from(state.exists())).saturating_sub(u64::from(existed));
            progress.hidden = (progress.hidden + u64::from(state.is_hidden())).saturating_sub(u64::from(was_hidden));
        }
        if entry.first == 0 {
            entry.first = seq;
            self.presence.insert(&delta.entity);
        }
        if entry.first == seq {
            progress.index_entries += 1;
            progress.view.messages += 1;
        }
        Ok(entry.first == seq || is_new_epoch)
    }

    fn reject(&mut self, seq: u64, rejected: &Rejected) {
        let reason = format!("message {seq}: {}", rejected.reason);
        if self.rejection_log.allow(Instant::now()) {
            let collection = self.collection.name();
            let reason = format!("{reason}{}", rejected.detail);
            warn!(code = "collection_delta_rejected", collection, "rejected a message of the delta stream: {reason}");
        }
        if let Some(id) = rejected.id.filter(|id| self.progress.track(id.author)) {
            self.progress.seen.insert(id);
        }
        self.progress.rejected += 1;
        self.progress.last_rejection = Some(reason);
    }
}

fn deltas(messages: &[Message]) -> impl Iterator<Item = (u64, &Delta)> {
    messages.iter().filter_map(|message| Some((message.anchor.seq, message.delta.as_ref().ok()?)))
}
