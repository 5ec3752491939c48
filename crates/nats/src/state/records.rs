//! Small records, mostly JSON, in the state stream, where a node keeps its durable state. Each has its own subject
//! under the node's public key, and only its last version counts.
//!
//! A record is either overwritten unconditionally, or replaced by compare-and-set through the [`RecordHandle`] that
//! reading it returns.

use std::marker::PhantomData;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, MutexGuard};

use super::subject::StateSubject;
use super::{StateError, StateStore};

/// A handle purges a record's old versions on its first write, and then once per this many writes.
const PURGE_EVERY: u64 = 64;

/// The version of a record that the next compare-and-set expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHandle {
    pub(super) subject: String,
    /// The sequence of the last version; 0 if there is none.
    seq: u64,
    writes: u64,
}

impl StateStore {
    /// Reads a JSON record, with the handle to [replace](Self::write_record) it.
    pub async fn record<T: DeserializeOwned>(
        &self,
        subject: &StateSubject,
    ) -> Result<(RecordHandle, Option<T>), StateError> {
        let (handle, payload) = self.raw_record(subject).await?;
        let value = payload.map(|payload| self.decode_json(handle.seq, &payload)).transpose()?;
        Ok((handle, value))
    }

    /// Reads a JSON record that is stored under another node key.
    pub async fn record_of<T: DeserializeOwned>(
        &self,
        node: PublicKey,
        subject: &StateSubject,
    ) -> Result<Option<T>, StateError> {
        let message = self.stream.last_message(&subject.of(node)).await?;
        message.map(|message| self.decode_json(message.seq, &message.payload)).transpose()
    }

    /// The latest JSON record on this subject under any node key, so that it survives a key rotation.
    pub async fn inherited_record<T: DeserializeOwned>(&self, subject: &StateSubject) -> Result<Option<T>, StateError> {
        let mut latest = None;
        for (node, _) in self.matching(&subject.of("*")).await? {
            latest = latest.max(self.stream.last_message(&subject.of(node)).await?);
        }
        latest.map(|message| self.decode_json(message.seq, &message.payload)).transpose()
    }

    /// Overwrites a JSON record unconditionally.
    pub async fn put_record(&self, subject: &StateSubject, value: &(impl Serialize + Sync)) -> Result<(), StateError> {
        self.stream.replace(subject.of(self.node), self.encode_json(value)?).await
    }

    /// Replaces a JSON record. Fails with [`StateError::Conflict`] if it has changed since it was read.
    pub async fn write_record(
        &self,
        mut handle: RecordHandle,
        value: &(impl Serialize + Sync),
    ) -> Result<(), StateError> {
        self.update_record(&mut handle, value).await
    }

    /// Like [`Self::write_record`], but keeps the handle valid for further writes.
    pub async fn update_record(
        &self,
        handle: &mut RecordHandle,
        value: &(impl Serialize + Sync),
    ) -> Result<(), StateError> {
        self.update_raw_record(handle, self.encode_json(value)?).await
    }

    /// Reads a record's bytes, with the handle to [replace](Self::update_raw_record) it.
    pub(super) async fn raw_record(&self, subject: &StateSubject) -> Result<(RecordHandle, Option<Bytes>), StateError> {
        let subject = subject.of(self.node);
        let message = self.stream.last_message(&subject).await?;
        let seq = message.as_ref().map_or(0, |message| message.seq);
        Ok((RecordHandle { subject, seq, writes: 0 }, message.map(|message| message.payload)))
    }

    /// Replaces a record's bytes. Fails with [`StateError::Conflict`] if it has changed since it was read. After any
    /// other error, the new version may be stored.
    pub async fn update_raw_record(&self, handle: &mut RecordHandle, payload: Bytes) -> Result<(), StateError> {
        self.stream.await_leader().await?;
        // The write has no extra header (`None`), and no fail point to run once it is sent (the empty closure).
        handle.seq = self.stream.compare_and_set(&handle.subject, handle.seq, None, payload, || {}).await?;
        handle.writes += 1;
        if handle.writes % PURGE_EVERY == 1 {
            self.stream.purge_before(&handle.subject, handle.seq).await?;
        }
        Ok(())
    }

    /// Purges a record. The handle stays valid.
    pub async fn drop_record(&self, handle: &mut RecordHandle) -> Result<(), StateError> {
        self.stream.purge(&handle.subject).await?;
        handle.seq = 0;
        handle.writes = 0;
        Ok(())
    }

    /// Purges a record by its subject. That also works while the stream is full.
    pub async fn drop_subject(&self, subject: &StateSubject) -> Result<(), StateError> {
        self.stream.purge(&subject.of(self.node)).await
    }

    fn encode_json(&self, value: &impl Serialize) -> Result<Bytes, StateError> {
        serde_json::to_vec(value).map(Bytes::from).map_err(|error| self.stream.unencodable(error))
    }

    fn decode_json<T: DeserializeOwned>(&self, seq: u64, payload: &[u8]) -> Result<T, StateError> {
        serde_json::from_slice(payload).map_err(|error| self.stream.corrupt(seq, error))
    }
}

/// A JSON record that several tasks update. A lock serialises them, so that their writes do not conflict.
#[derive(Debug)]
pub struct SharedRecord<T> {
    subject: StateSubject,
    lock: Mutex<PhantomData<T>>,
}

impl<T: DeserializeOwned> SharedRecord<T> {
    /// Does not read the record.
    pub fn new(subject: StateSubject) -> Self {
        Self { subject, lock: Mutex::default() }
    }

    pub fn subject(&self) -> &StateSubject {
        &self.subject
    }

    /// Waits for earlier updates, then reads the stored value.
    pub async fn lock<'a>(&'a self, state: &'a StateStore) -> Result<(RecordGuard<'a, T>, Option<T>), StateError> {
        let lock = self.lock.lock().await;
        let (handle, stored) = state.record(&self.subject).await?;
        Ok((RecordGuard { state, handle, _lock: lock }, stored))
    }
}

/// Exclusive access to a [`SharedRecord`]. Hold it until the new value is applied in memory, so that updates apply in order.
#[derive(Debug)]
pub struct RecordGuard<'a, T> {
    state: &'a StateStore,
    handle: RecordHandle,
    _lock: MutexGuard<'a, PhantomData<T>>,
}

impl<T: Serialize + Sync> RecordGuard<'_, T> {
    /// Replaces the stored value, like [`StateStore::write_record`].
    pub async fn write(&mut self, value: &T) -> Result<(), StateError> {
        self.state.update_record(&mut self.handle, value).await
    }

    /// The error for a stored value that the caller rejects.
    pub fn corrupt(&self, reason: impl std::fmt::Display) -> StateError {
        self.state.corrupt(self.handle.seq, reason)
    }
}
