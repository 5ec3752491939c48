//! Small JSON records, which are replaced by compare-and-set.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, MutexGuard};

use super::subject::StateSubject;
use super::{Note, StateError, StateStore};

impl StateStore {
    /// Reads a JSON record, with the handle to [replace](Self::write_record) it.
    ///
    /// # Errors
    /// When NATS does not reply, or the record is damaged.
    pub async fn record<T: DeserializeOwned>(&self, subject: &StateSubject) -> Result<(Note, Option<T>), StateError> {
        let (note, payload) = self.note(subject).await?;
        let value = payload.map(|payload| serde_json::from_slice(&payload)).transpose();
        let value = value.map_err(|error| self.damaged(note.seq, error.to_string()))?;
        Ok((note, value))
    }

    /// The latest record on this subject under any node key, so that it survives a key rotation.
    ///
    /// # Errors
    /// When NATS does not reply, or the record is damaged.
    pub async fn inherited_record<T: DeserializeOwned>(&self, subject: &StateSubject) -> Result<Option<T>, StateError> {
        let mut latest = None;
        for (node, _) in self.matching(subject.of("*")).await? {
            latest = latest.max(self.last_message(&subject.of(node)).await?);
        }
        let parse = |((seq, _), payload): ((u64, u64), bytes::Bytes)| {
            serde_json::from_slice(&payload).map_err(|error| self.damaged(seq, error.to_string()))
        };
        latest.map(parse).transpose()
    }

    /// Replaces a JSON record by compare-and-set.
    ///
    /// # Errors
    /// [`StateError::Refused`] when it has changed since it was read, or when NATS does not reply.
    pub async fn write_record(&self, mut note: Note, value: &(impl Serialize + Sync)) -> Result<(), StateError> {
        self.update_record(&mut note, value).await
    }

    /// The same for a record that is written often: the handle stays valid.
    ///
    /// # Errors
    /// As [`Self::write_record`].
    pub async fn update_record(&self, note: &mut Note, value: &(impl Serialize + Sync)) -> Result<(), StateError> {
        let payload = serde_json::to_vec(value).map_err(|error| self.failed(error))?;
        self.write_note(note, payload.into()).await
    }
}

/// A record that several tasks update. They take turns, so that their writes do not conflict with each other.
#[derive(Debug)]
pub struct SharedRecord<T> {
    subject: StateSubject,
    lock: Mutex<PhantomData<T>>,
}

impl<T: DeserializeOwned> SharedRecord<T> {
    /// Creates a handle without reading the record.
    pub fn new(subject: StateSubject) -> Self {
        Self { subject, lock: Mutex::default() }
    }

    /// Where the record is stored.
    pub fn subject(&self) -> &StateSubject {
        &self.subject
    }

    /// Waits for earlier updates, then reads the stored value.
    ///
    /// # Errors
    /// As [`StateStore::record`].
    pub async fn lock<'a>(&'a self, state: &'a StateStore) -> Result<(RecordGuard<'a, T>, Option<T>), StateError> {
        let lock = self.lock.lock().await;
        let (note, stored) = state.record(&self.subject).await?;
        Ok((RecordGuard { state, note, _lock: lock }, stored))
    }
}

/// Exclusive access to a [`SharedRecord`]. Hold it until the new value is applied in memory, so that updates apply in order.
#[derive(Debug)]
pub struct RecordGuard<'a, T> {
    state: &'a StateStore,
    note: Note,
    _lock: MutexGuard<'a, PhantomData<T>>,
}

impl<T: Serialize + Sync> RecordGuard<'_, T> {
    /// Replaces the stored value.
    ///
    /// # Errors
    /// As [`StateStore::write_record`].
    pub async fn write(&mut self, value: &T) -> Result<(), StateError> {
        self.state.update_record(&mut self.note, value).await
    }
}
