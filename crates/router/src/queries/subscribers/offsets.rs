//! Looks up the operations at which subscribers have stopped, in the state stream.
//!
//! Each takes a binary search. Results are cached while they are in use, so a subscriber that is down costs one search
//! for each publication.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rhio_core::id::LogId;
use rhio_core::log::operation::Operation;
use rhio_nats::state::StateStore;
use tokio::time::{Instant, timeout_at};

use super::lag::{Offset, Target};

/// How long one status request searches. Later requests continue.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a round of searches, as a multiple of its duration. It bounds the load of an open dashboard.
const PAUSE_FACTOR: u32 = 4;
const CONCURRENCY: usize = 16;

type Key = (LogId, Target);

#[derive(Default)]
pub struct Offsets {
    cached: BTreeMap<Key, Offset>,
    /// Since the last [`load`](Self::load).
    requested: BTreeSet<Key>,
    paused_until: Option<Instant>,
}

impl Offsets {
    pub fn get(&mut self, log: LogId, target: Target) -> Option<Offset> {
        self.requested.insert((log, target));
        self.cached.get(&(log, target)).copied()
    }

    /// Keeps what was requested, and searches for what is missing of it. Returns whether it has found any.
    pub async fn load(&mut self, state: &StateStore) -> bool {
        let mut missing = std::mem::take(&mut self.requested);
        self.cached.retain(|key, _| missing.remove(key));
        let started = Instant::now();
        if missing.is_empty() || self.paused_until.is_some_and(|until| started < until) {
            return false;
        }
        let before = self.cached.len();
        let mut searches = stream::iter(missing).map(|key| search(state, key)).buffer_unordered(CONCURRENCY);
        while let Ok(Some(found)) = timeout_at(started + TIMEOUT, searches.next()).await {
            self.cached.extend(found);
        }
        self.paused_until = Some(Instant::now() + started.elapsed() * PAUSE_FACTOR);
        self.cached.len() > before
    }
}

pub fn of(operation: &Operation) -> Offset {
    Offset { items_before: operation.before().items, signed_at: operation.signed_at() / 1000 }
}

/// In place of a pruned operation, finds the oldest that remains. After an error, the lag is shown as a lower bound.
async fn search(state: &StateStore, key: Key) -> Option<(Key, Offset)> {
    let (log, target) = key;
    let is_reached = move |operation: &Operation| match target {
        Target::Operation(seq) => operation.seq() >= seq,
        Target::Item(index) => operation.after().items > index,
    };
    let commit = state.find_by(&state.own_subject(log), is_reached).await.ok()??;
    let operations = commit.operations(state).ok()?;
    Some((key, of(operations.iter().find(|operation| is_reached(operation))?)))
}
