//! The requests that a collection's handle queues for its worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rhio_crdt::{DeltaId, EntityState, Properties, Seen, Write};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::error::Error;

/// The memory that queued requests may take.
pub(crate) const QUEUE_BYTES: usize = 16 << 20;
/// Every request counts as at least this much, which limits the queue to 4,096 requests.
const MIN_WEIGHT: usize = 4 << 10;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Written {
    /// The entity's resolved properties; `None` if it is deleted.
    pub entity: Option<Properties>,
    pub version: String,
    pub created: bool,
    /// The write's delta; `None` if it changed nothing.
    pub delta: Option<DeltaId>,
    /// Whether it kept only the newest of several values, as [`Write::keep_newest`] allows.
    pub dropped_values: bool,
}

/// Decides the race between a caller that times out and the worker that starts its write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claim(Arc<AtomicBool>);

impl Claim {
    /// True for the first caller only.
    pub(crate) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    /// Undoes a successful [`take`](Self::take) by the worker, for a write that it has not sent.
    pub(crate) fn release(&self) {
        self.0.store(false, Ordering::Release);
    }
}

#[derive(Debug)]
pub(crate) struct QueuedWrite {
    pub(crate) write: Write,
    /// Whether the reply may lack the entity and its version.
    pub(crate) is_brief: bool,
    pub(crate) claim: Claim,
    pub(crate) reply: oneshot::Sender<Result<Written, Error>>,
    pub(crate) permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) struct QueuedRead {
    pub(crate) ids: Vec<String>,
    pub(crate) reply: oneshot::Sender<Vec<Arc<EntityState>>>,
    pub(crate) _permit: OwnedSemaphorePermit,
}

/// A request that is answered once everything in the delta stream is applied.
#[derive(Debug)]
pub(crate) enum Barrier {
    Seen(oneshot::Sender<Seen>),
    /// Also writes the index, and returns the sequence that it covers.
    Flush(oneshot::Sender<u64>),
}

#[derive(Debug)]
pub(crate) enum Request {
    Write(Box<QueuedWrite>),
    Read(QueuedRead),
    Barrier(Barrier, OwnedSemaphorePermit),
}

/// The share of the queue that a request of this size takes.
pub(crate) fn weight(bytes: usize) -> u32 {
    u32::try_from(bytes.clamp(MIN_WEIGHT, QUEUE_BYTES)).unwrap_or(u32::MAX)
}

/// An estimate of a write's memory. Its depth must have been checked.
pub(crate) fn size_of_write(write: &Write) -> usize {
    let values: usize = [&write.properties, &write.add, &write.remove].into_iter().map(size_of_map).sum();
    values + write.if_match.as_ref().map_or(0, String::len)
}

fn size_of_map(map: &Properties) -> usize {
    map.iter().map(|(name, value)| size_of::<String>() + name.len() + size_of_value(value)).sum()
}

fn size_of_value(value: &Value) -> usize {
    let heap = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size_of_value).sum(),
        Value::Object(map) => size_of_map(map),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    size_of::<Value>() + heap
}
