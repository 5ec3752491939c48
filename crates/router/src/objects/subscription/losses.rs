//! Tracks the objects that a subscription has replicated, but that its destination bucket has since lost. Audits find
//! them, and receipts (this node's signed statements of what it stores) leave them out. They are not fetched again,
//! because an object that an application has deleted stays deleted until `rhio resync`.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tokio::sync::Notify;

use crate::replication::audit_queue::AuditQueue;

const MAX_SUSPECTS: usize = 1024;

/// The objects that are lost or in doubt, by their keys in the publishing node's bucket.
#[derive(Debug, Default)]
pub struct Keys {
    /// Each with the hash of the lost content.
    pub lost: BTreeMap<ObjectKey, BlobHash>,
    /// A read has failed, and no check has started.
    pub suspects: BTreeSet<ObjectKey>,
    /// A check is in flight, and nothing was replicated to the key since it started.
    pub checking: BTreeSet<ObjectKey>,
}

#[derive(Debug, Default)]
pub struct Losses {
    pub keys: Mutex<Keys>,
    pub audits: AuditQueue,
    /// Signalled when an audit is requested, a key becomes a suspect, or the last loss is repaired.
    pub changed: Notify,
}

impl Losses {
    /// Queues a copy that a read has found missing or changed. A background check decides whether it is lost.
    pub fn suspect(&self, key: ObjectKey) {
        let mut keys = self.keys.lock();
        if keys.suspects.len() < MAX_SUSPECTS && !keys.lost.contains_key(&key) {
            keys.suspects.insert(key);
            self.changed.notify_one();
        }
    }

    /// The object has been written or found in the destination.
    pub fn replicated(&self, key: &ObjectKey) {
        let mut keys = self.keys.lock();
        keys.checking.remove(key);
        if keys.lost.remove(key).is_some() && keys.lost.is_empty() {
            self.changed.notify_one();
        }
    }
}
