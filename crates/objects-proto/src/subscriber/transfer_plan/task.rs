//! The tasks that a plan issues, and their outcomes.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;

use crate::index::repr::Repr;

/// What the plan knows about a destination key before a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorState {
    /// No copy is known to exist.
    Nothing,
    /// An earlier entry stored the same content and attributes. If that copy still exists, no write is needed.
    Same,
    /// The copy has the same content but different attributes.
    Content,
    /// The copy has different content, or its state is unknown.
    Other,
}

/// A change to make at the destination. The caller must report its end, with the same key and entry, to
/// [`settle`](super::TransferPlan::settle), [`fail`](super::TransferPlan::fail), [`refuse`](super::TransferPlan::refuse) or
/// [`postpone`](super::TransferPlan::postpone).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Store an object.
    Store {
        /// The object key.
        key: ObjectKey,
        /// The index of the catalog entry.
        entry: u64,
        /// The version to store.
        put: Put,
        /// The key's prior state at the destination.
        before: PriorState,
    },
    /// Delete the copy of the author's object.
    Remove {
        /// The object key.
        key: ObjectKey,
        /// The index of the catalog entry: a delete, or the end of a snapshot that omitted the key.
        entry: u64,
        /// The copy's last known hash. A failed transfer may have left another version, so the copy's recorded author,
        /// not this hash, decides whether it may be deleted.
        hash: BlobHash,
    },
}

impl Task {
    /// The object key.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Store { key, .. } | Self::Remove { key, .. } => key,
        }
    }

    /// The index of the catalog entry that caused the task.
    pub fn entry(&self) -> u64 {
        match self {
            Self::Store { entry, .. } | Self::Remove { entry, .. } => *entry,
        }
    }
}

/// The result of a task that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The copy is durably stored or deleted.
    Done,
    /// Another writer's object has the key and was left unchanged. A [`Task::Store`] stays a conflict and is retried
    /// with backoff; a [`Task::Remove`] is finished.
    Kept,
}

/// Why the destination refuses a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The bucket is out of space. The smallest object is retried first.
    Full,
    /// Access is denied, often for a whole folder.
    Forbidden,
    /// The existing object is under retention and cannot be changed.
    Retained,
}

/// A cause with a rank in its group.
impl Repr for (Refusal, u64) {
    type Stored = (u8, u64);

    fn to_stored(&self) -> Self::Stored {
        (self.0 as u8, self.1)
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        let causes = [Refusal::Full, Refusal::Forbidden, Refusal::Retained];
        Some((causes.into_iter().find(|cause| *cause as u8 == stored.0)?, stored.1))
    }
}
