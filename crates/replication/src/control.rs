//! Passes an operator's `rhio pause`, `resume` and `resync` to a subscription's worker. The requests are stored in
//! rhio's JetStream state stream, so they survive a restart. The configuration's `paused` key pauses a subscription
//! too. A resync restores what is missing from the destination.
//!
//! A pattern's pause is one record, which each of its subscriptions reads before it writes anything.

use std::time::Duration;

use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{SharedRecord, StateError, StateStore};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::runtime::clock::now_nanos;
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
    /// The version of its pattern's pause during which this subscription alone was resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exempt_from: Option<u64>,
}

/// The last `pause` or `resume` of a whole pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PatternPause {
    /// Grows with each command, so that a slow read cannot undo a later command.
    version: u64,
    paused: bool,
}

impl PatternPause {
    fn subject(pattern: &str) -> StateSubject {
        StateSubject::Control(blake3::hash(format!("pattern:{pattern}").as_bytes()).to_hex()[..32].to_owned())
    }

    /// Stores a command that supersedes the stored one and `known`, the latest that a subscription has applied.
    pub async fn store(
        state: &StateStore,
        pattern: &str,
        paused: bool,
        known: Option<Self>,
    ) -> Result<Self, StateError> {
        let (handle, stored) = state.record::<Self>(&Self::subject(pattern)).await?;
        let next = stored.max(known).unwrap_or_default().version.saturating_add(1);
        let pause = Self { version: next.max(now_nanos()), paused };
        state.write_record(handle, &pause).await?;
        Ok(pause)
    }

    /// Reads the latest command, and stores it again if the state stream has lost it.
    async fn load(state: &StateStore, pattern: &str, known: Option<Self>) -> Result<Self, StateError> {
        let subject = Self::subject(pattern);
        let (handle, stored) = state.record::<Self>(&subject).await?;
        let latest = match stored.max(known) {
            Some(latest) => latest,
            None => state.inherited_record(&subject).await?.unwrap_or_default(),
        };
        if latest == stored.unwrap_or_default() {
            return Ok(latest);
        }
        match state.write_record(handle, &latest).await {
            // After a conflict, another subscription or a command has stored it.
            Ok(()) | Err(StateError::Conflict { .. }) => Ok(latest),
            Err(error) => Err(error),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the record has been read.
    stored: Option<Requests>,
    pattern: Option<PatternPause>,
    is_paused_by_config: bool,
    /// How many [`Permit`]s are held.
    writers: usize,
}

impl State {
    /// The requests in effect.
    fn requests(&self) -> Requests {
        let stored = self.stored.unwrap_or_default();
        let by_pattern = self.pattern.is_some_and(|pause| pause.paused && stored.exempt_from != Some(pause.version));
        Requests { paused: stored.paused || by_pattern || self.is_paused_by_config, exempt_from: None, ..stored }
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

    pub fn pattern_pause(&self) -> Option<PatternPause> {
        self.state.borrow().pattern
    }

    /// Applies a stored pause or resume of its pattern, unless a later one is in effect.
    pub fn set_pattern_pause(&self, pause: PatternPause) {
        self.modify(|state| state.pattern = state.pattern.max(Some(pause)));
    }

    /// Whether it is paused, or has not read its stored requests yet.
    pub fn may_be_paused(&self) -> bool {
        self.is_paused() || self.state.borrow().stored.is_none()
    }

    /// Ends its own pause, and exempts it from its pattern's current one.
    pub async fn resume(&self, state: &StateStore) -> Result<(), StateError> {
        self.load_pattern_pause(state).await?;
        let exempt_from = self.pattern_pause().filter(|pause| pause.paused).map(|pause| pause.version);
        self.update(state, |requests| *requests = Requests { paused: false, exempt_from, ..*requests }).await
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
        self.update(state, |_| {}).await?;
        self.load_pattern_pause(state).await
    }

    async fn load_pattern_pause(&self, state: &StateStore) -> Result<(), StateError> {
        if let Some(pattern) = self.status.pattern() {
            self.set_pattern_pause(Box::pin(PatternPause::load(state, &pattern, self.pattern_pause())).await?);
        }
        Ok(())
    }

    /// Changes the stored requests. They take effect once they are durable.
    pub async fn update(&self, state: &StateStore, change: impl FnOnce(&mut Requests)) -> Result<(), StateError> {
        self.update_after(state, change, async {}).await
    }

    /// Like [`Self::update`], but awaits `barrier` between storing the requests and applying them.
    pub async fn update_after(
        &self,
        state: &StateStore,
        change: impl FnOnce(&mut Requests),
        barrier: impl Future<Output = ()>,
    ) -> Result<(), StateError> {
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
        barrier.await;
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
