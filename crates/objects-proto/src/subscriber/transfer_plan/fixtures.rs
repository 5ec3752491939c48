//! Keys, versions and changes for the unit tests of the plan's parts.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};

use super::object::{Certainty, Change, ChangeKind};
use super::objects::Objects;
use super::queue::Queues;
use crate::ObjectVersion;
use crate::index::Index;

pub fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

pub fn hash(content: u8) -> BlobHash {
    BlobHash::from_bytes([content; 32])
}

/// `content` is also its size and its time.
pub fn put(name: &str, content: u8) -> Put {
    Put {
        key: key(name),
        hash: hash(content),
        size: content.into(),
        modified: content.into(),
        etag: String::new(),
        attributes: Attributes::default(),
    }
}

pub fn version(content: u8) -> ObjectVersion {
    ObjectVersion::new(&put("any", content))
}

pub fn put_change(entry: u64, content: u8) -> Change {
    Change::new(entry, ChangeKind::Put(version(content)))
}

pub fn delete_change(entry: u64) -> Change {
    Change::new(entry, ChangeKind::Delete)
}

/// What most parts work on.
pub struct Rows {
    pub index: Index,
    pub objects: Objects,
    pub queues: Queues,
}

impl Rows {
    pub fn empty() -> Self {
        let index = Index::default();
        Self { objects: Objects::new(&index), queues: Queues::new(&index), index }
    }

    pub fn slot(&mut self, name: &str) -> usize {
        self.objects.slot_or_insert(&key(name), 0)
    }

    pub fn store(&mut self, name: &str, content: u8) -> usize {
        let slot = self.slot(name);
        self.objects.set_stored(slot, Some(version(content)), Certainty::Certain);
        slot
    }

    pub fn queue(&mut self, name: &str, change: Change) -> usize {
        let slot = self.slot(name);
        self.objects.set_change(slot, change);
        self.queues.enqueue(&self.objects, slot);
        slot
    }

    /// Takes the slots that are due out of the queues.
    pub fn take_due(&mut self, now_ms: u64) -> Vec<usize> {
        let mut slots = Vec::new();
        while let Some(slot) = self.queues.next(now_ms, true) {
            self.queues.remove(slot, self.objects.change(slot).unwrap());
            slots.push(slot);
        }
        slots
    }
}
