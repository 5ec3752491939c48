//! Plans a batch of writes on speculative copies of the states, so that each write sees those before it.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, Delta, DeltaId, EntityState, Key, KeyLookup, Op, SignedDelta, Token, WriteError, plan};

use crate::error::Error;
use crate::request::{QueuedWrite, Written};

/// Signs this node's deltas. An id is never sent twice, even if its append failed.
pub struct Author {
    key: Arc<SigningKey>,
    next: DeltaId,
}

impl Author {
    pub fn new(key: SigningKey) -> Self {
        let next = DeltaId { author: key.verifying_key().into(), session: fastrand::u64(..), n: 1 };
        Self { key: Arc::new(key), next }
    }

    pub fn public_key(&self) -> PublicKey {
        self.next.author
    }

    /// Uses up an id.
    pub fn next_id(&mut self) -> DeltaId {
        let id = self.next;
        self.next.n += 1;
        id
    }

    /// The counter of the next id.
    pub fn next_number(&self) -> u64 {
        self.next.n
    }

    /// Frees the ids of deltas that never left the process, unless later ones are in use. Every gap in the ids takes
    /// space in each member's checkpoint for good.
    pub fn take_back(&mut self, numbers: Range<u64>) {
        if numbers.end == self.next.n {
            self.next.n = numbers.start;
        }
    }

    pub fn key(&self) -> Arc<SigningKey> {
        Arc::clone(&self.key)
    }

    pub fn sign(&self, delta: Delta) -> SignedDelta {
        SignedDelta::sign(&self.key, delta)
    }
}

/// Microseconds since the Unix epoch.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros().try_into().unwrap_or(u64::MAX))
}

/// What becomes of a write.
pub enum Plan {
    /// It succeeds once this delta is stored.
    Append(Box<Delta>, Written),
    /// It needs no delta.
    Reply(Result<Written, Error>),
    /// The same, but the reply holds only if the entity's earlier deltas in the batch are stored.
    Provisional(Result<Written, Error>),
    /// It must wait for the next batch.
    Defer,
}

struct Speculative {
    state: EntityState,
    has_counter: bool,
    keys: HashSet<Token>,
}

pub struct Draft<'a> {
    definition: &'a Definition,
    author: &'a mut Author,
    /// Microseconds since the Unix epoch.
    now: u64,
    entities: HashMap<String, Speculative>,
    /// The entities that several writes of the batch change.
    repeated: HashSet<String>,
}

impl<'a> Draft<'a> {
    pub fn new(definition: &'a Definition, author: &'a mut Author, now: u64, ids: &[&str]) -> Self {
        let mut seen = HashSet::with_capacity(ids.len());
        let repeated = ids.iter().filter(|id| !seen.insert(**id)).map(|id| (*id).to_owned()).collect();
        Self { definition, author, now, entities: HashMap::new(), repeated }
    }

    /// Plans a write on the entity's `applied` state. `key` is its idempotency key, and what the applied deltas say of it.
    pub fn plan(&mut self, queued: &QueuedWrite, applied: Arc<EntityState>, key: Option<(Key, KeyLookup)>) -> Plan {
        let write = &queued.write;
        let definition = self.definition;
        let written = |state: &EntityState, created, delta| {
            let brief = Written { created, delta, ..Written::default() };
            match queued.is_brief {
                true => brief,
                false => Written { entity: state.resolved(definition), version: state.etag(definition), ..brief },
            }
        };
        match key {
            Some((_, KeyLookup::Same(delta))) => {
                return Plan::Reply(Ok(written(&applied, write.op == Op::Create, Some(delta))));
            }
            Some((_, KeyLookup::Different)) => return Plan::Reply(Err(WriteError::KeyReused.into())),
            _ => {}
        }
        let earlier = self.entities.get(&write.id);
        if let Some(earlier) = earlier {
            // A set or a delete subtracts the adds that it observed, so those must be stored first.
            let observes_counter = earlier.has_counter && (write.op != Op::Patch || !write.properties.is_empty());
            // An erasure changes the epoch, which the keys were looked up in.
            let changes_epoch = write.op == Op::Erase || earlier.state.epoch() != applied.epoch();
            if observes_counter || changes_epoch || key.is_some_and(|(key, _)| earlier.keys.contains(&key.token)) {
                return Plan::Defer;
            }
        }
        let state = earlier.map_or(&*applied, |earlier| &earlier.state);
        let reply = if earlier.is_some() { Plan::Provisional } else { Plan::Reply };
        let delta = match plan(self.definition, state, write, self.author.next, self.now) {
            Ok(Some(delta)) => delta,
            Ok(None) => return reply(Ok(written(state, false, None))),
            Err(error) => return reply(Err(error.into())),
        };
        self.author.next_id();
        let created = !state.exists();
        let dropped_values = write.drops_values(definition, &delta);
        // Nothing would read the speculative state.
        if queued.is_brief && !self.repeated.contains(&write.id) {
            let written = Written { dropped_values, ..written(state, created, Some(delta.id)) };
            return Plan::Append(Box::new(delta), written);
        }
        let new = || Speculative { state: EntityState::clone(&applied), has_counter: false, keys: HashSet::new() };
        let entity = self.entities.entry(write.id.clone()).or_insert_with(new);
        entity.state.apply(&delta, false);
        entity.has_counter |= delta.has_counter();
        entity.keys.extend(delta.key.map(|key| key.token));
        let written = Written { dropped_values, ..written(&entity.state, created, Some(delta.id)) };
        Plan::Append(Box::new(delta), written)
    }
}
