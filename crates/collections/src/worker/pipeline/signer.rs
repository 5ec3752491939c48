//! Signs a batch's deltas on other threads, while the worker plans the rest of it.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_crdt::{Delta, SignedDelta};
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// Enough signatures to pay for waking a thread.
const CHUNK_LEN: usize = 48;

pub struct Signer {
    key: Arc<SigningKey>,
    chunks: Vec<JoinHandle<Vec<SignedDelta>>>,
    unsigned: Vec<Delta>,
    /// The deltas that follow the chunks.
    tail: Vec<SignedDelta>,
}

impl Signer {
    pub fn new(key: Arc<SigningKey>) -> Self {
        Self { key, chunks: Vec::new(), unsigned: Vec::new(), tail: Vec::new() }
    }

    pub fn push(&mut self, delta: Delta) {
        self.unsigned.push(delta);
        if self.unsigned.len() == CHUNK_LEN {
            let key = Arc::clone(&self.key);
            let chunk = std::mem::replace(&mut self.unsigned, Vec::with_capacity(CHUNK_LEN));
            self.chunks.push(spawn_blocking(move || sign(&key, chunk)));
        }
    }

    /// Signs the deltas that fill no chunk, on this thread. Call it after the last [`push`](Self::push).
    pub fn close(&mut self) {
        self.tail = sign(&self.key, std::mem::take(&mut self.unsigned));
    }

    /// The signed deltas, in order. It fails only while the runtime shuts down.
    pub async fn finish(self) -> Result<Vec<SignedDelta>, JoinError> {
        let mut signed = Vec::with_capacity(self.chunks.len() * CHUNK_LEN + self.tail.len());
        for chunk in self.chunks {
            signed.extend(chunk.await?);
        }
        signed.extend(self.tail);
        Ok(signed)
    }
}

fn sign(key: &SigningKey, deltas: Vec<Delta>) -> Vec<SignedDelta> {
    deltas.into_iter().map(|delta| SignedDelta::sign(key, delta)).collect()
}
