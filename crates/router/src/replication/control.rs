//! Passes an operator's `rhio pause`, `resume` and `resync` to a subscription's worker. The requests are stored in
//! rhio's JetStream state stream, so they survive a restart. The configuration's `paused` key pauses a subscription
//! too. A resync restores what is missing from the destination.

use std::time::Duration;

use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{SharedRecord, StateError, StateStore};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::status::EntryStatus;

/// How long a paused worker may take to finish its writes in flight before it aborts them.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What is stored in the state stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    pub paused: bool,
    /// Identifies the pending resync.
    pub resync: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the record has been read.
    stored: Option<Requests>,
    is_paused_by_config: bool,
    /// How many [`Permit`]s are held.
    writers: usize,
}

impl State {
    /// The requests in effect.
    fn requests(&self) -> Requests {
        let stored = self.stored.unwrap_or_default();
        Requests { paused: stored.paused || self.is_paused_by_config, ..stored }
    }
}

#[derive(Debug)]
pub struct Control {
    record: SharedRecord<Requests>,
    status: EntryStatus,
    state: watch::Sender<State>,
}

/// The right to write to the destination. A pause has drained when none is held.
#[derive(Debug)]
pub struct Permit(watch::Sender<State>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.writers -= 1);
    }
}

impl Control {
    pub fn new(status: EntryStatus) -> Self {
        let record = SharedRecord::new(StateSubject::Control(status.state_key()));
        Self { record, status, state: watch::Sender::default() }
    }

    pub fn requests(&self) -> Requests {
        self.state.borrow().requests()
    }

    pub fn is_paused(&self) -> bool {
        self.requests().paused
    }

    pub fn is_paused_by_config(&self) -> bool {
        self.state.borrow().is_paused_by_config
    }

    /// Applies the entry's `paused` key. It is never stored, so that removing the key ends the pause.
    pub fn set_paused_by_config(&self, is_paused: bool) {
        self.modify(|state| state.is_paused_by_config = is_paused);
    }

    /// The end of a reply that says when queued work starts. Empty unless the subscription is paused.
    pub fn starts_when(&self) -> &'static str {
        match (self.is_paused_by_config(), self.is_paused()) {
            (true, _) => " once 'paused' is removed from the subscription's configuration",
            (false, true) => " after `rhio resume`",
            (false, false) => "",
        }
    }

    /// The status is set under the lock, so that a reload and a command cannot leave it stale.
    fn modify(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            let before = state.requests();
            change(state);
            self.status.set_paused(state.requests().paused);
            state.requests() != before
        });
    }

    /// Reads the stored requests, and stores them again if the state stream has lost them.
    pub async fn load(&self, state: &StateStore) -> Result<(), StateError> {
        self.update(state, |_| {}).await
    }

    /// Changes the stored requests. They take effect once they are durable.
    pub async fn update(&self, state: &StateStore, change: impl FnOnce(&mut Requests)) -> Result<(), StateError> {
        let (mut record, stored) = self.record.lock(state).await?;
        let known = self.state.borrow().stored;
        // The requests in memory take precedence, because the state stream may have lost them.
        let current = match known.or(stored) {
            Some(current) => current,
            None => state.inherited_record(self.record.subject()).await?.unwrap_or_default(),
        };
        let mut requests = current;
        change(&mut requests);
        // A record inherited from the node's previous key has to be overridden under this key, even by the default.
        if requests != current || requests != stored.unwrap_or_default() {
            record.write(&requests).await?;
        }
        self.modify(|state| state.stored = Some(requests));
        Ok(())
    }

    /// `None` while the subscription is paused.
    pub fn permit(&self) -> Option<Permit> {
        let is_granted = self.state.send_if_modified(|state| {
            state.writers += usize::from(!state.requests().paused);
            !state.requests().paused
        });
        is_granted.then(|| Permit(self.state.clone()))
    }

    pub async fn changed(&self, seen: Requests) {
        // It cannot fail while `self` holds the sender.
        let _ = self.state.subscribe().wait_for(|state| state.requests() != seen).await;
    }

    pub async fn drained(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.writers == 0).await;
    }
}
