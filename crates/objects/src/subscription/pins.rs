//! The pins of an on-demand subscription: the key prefixes that the operator has chosen to store locally. They are
//! recorded in the state stream (rhio's own JetStream stream), and change only once that record is durable.

use std::collections::BTreeSet;

use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tokio::sync::{Mutex, watch};

/// The most pins of one subscription, and their total length. Every checkpoint repeats them.
pub const MAX_PINS: usize = 256;
pub const MAX_PINS_LEN: usize = 32 * 1024;
/// The name of the status notice that the pins were lost with the state stream while rhio was not running.
pub const NOTICE: &str = "pins";

#[derive(Debug)]
pub struct Pins {
    subject: StateSubject,
    prefixes: watch::Sender<BTreeSet<String>>,
    is_recorded: watch::Sender<bool>,
    updating: Mutex<()>,
}

impl Pins {
    pub fn new(state_key: String) -> Self {
        Self {
            subject: StateSubject::Pins(state_key),
            prefixes: watch::Sender::default(),
            is_recorded: watch::Sender::default(),
            updating: Mutex::default(),
        }
    }

    pub fn watch(&self) -> watch::Receiver<BTreeSet<String>> {
        self.prefixes.subscribe()
    }

    pub fn list(&self) -> BTreeSet<String> {
        self.prefixes.borrow().clone()
    }

    pub fn covers(&self, key: &str) -> bool {
        self.prefixes.borrow().iter().any(|pin| key.starts_with(pin))
    }

    /// Completes once a record has been read or written. It may list no pins.
    pub async fn recorded(&self) {
        let _ = self.is_recorded.subscribe().wait_for(|is_recorded| *is_recorded).await;
    }

    /// Reads the pins, or stores them again if the state stream has lost them. Without a record it creates none.
    pub async fn load(&self, state: &StateStore) -> Result<(), StateError> {
        let is_recorded = *self.is_recorded.borrow();
        if is_recorded || self.read(state).await?.is_some() {
            self.update(state, |_| ()).await?;
        }
        Ok(())
    }

    /// Reads the pins that the leader has stored, at a standby. It writes nothing.
    pub async fn refresh(&self, state: &StateStore) -> Result<(), StateError> {
        self.prefixes.send_replace(self.read(state).await?.unwrap_or_default());
        Ok(())
    }

    /// This node's record, or else the latest one under any node key, so that pins survive a key rotation.
    async fn read(&self, state: &StateStore) -> Result<Option<BTreeSet<String>>, StateError> {
        match state.record(&self.subject).await? {
            (_, None) => state.inherited_record(&self.subject).await,
            (_, stored) => Ok(stored),
        }
    }

    /// Changes and stores the pins. Once read or written (`is_recorded`), the pins in memory override the record.
    pub async fn update<T>(
        &self,
        state: &StateStore,
        change: impl FnOnce(&mut BTreeSet<String>) -> T,
    ) -> Result<T, StateError> {
        let _updating = self.updating.lock().await;
        let (handle, stored) = state.record::<BTreeSet<String>>(&self.subject).await?;
        let is_recorded = *self.is_recorded.borrow();
        let mut pins = if is_recorded { self.list() } else { self.read(state).await?.unwrap_or_default() };
        let result = change(&mut pins);
        if stored.as_ref() != Some(&pins) {
            state.write_record(handle, &pins).await?;
        }
        self.prefixes.send_if_modified(|before| std::mem::replace(before, pins.clone()) != pins);
        self.is_recorded.send_replace(true);
        Ok(result)
    }
}

pub fn has_capacity(pins: &BTreeSet<String>, prefix: &str) -> bool {
    pins.len() < MAX_PINS && pins.iter().map(String::len).sum::<usize>() + prefix.len() <= MAX_PINS_LEN
}
