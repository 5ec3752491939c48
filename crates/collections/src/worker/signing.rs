//! Signs a batch's deltas on other threads, while the worker plans the rest of it.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_crdt::{Delta, SignedDelta};
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// Enough signatures to pay for waking a thread.
const CHUNK_LEN: usize = 48;

pub(super) struct Signer {
    key: Arc<SigningKey>,
    chunks: Vec<JoinHandle<Vec<SignedDelta>>>,
    rest: Vec<Delta>,
}

impl Signer {
    pub(super) fn new(key: Arc<SigningKey>) -> Self {
        Self { key, chunks: Vec::new(), rest: Vec::new() }
    }

    pub(super) fn push(&mut self, delta: Delta) {
        self.rest.push(delta);
        if self.rest.len() == CHUNK_LEN {
            let key = Arc::clone(&self.key);
            let chunk = std::mem::take(&mut self.rest);
            self.chunks.push(spawn_blocking(move || sign(&key, chunk)));
        }
    }

    /// The signed deltas, in order. It fails only while the runtime shuts down.
    pub(super) async fn finish(self) -> Result<Vec<SignedDelta>, JoinError> {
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
