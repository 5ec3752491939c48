//! Tracks the objects that a subscription has replicated, but that its destination bucket has since lost. Audits find
//! them, and receipts (this node's signed statements of what it stores) leave them out. They are not fetched again,
//! because an object that an application has deleted stays deleted until `rhio resync`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use rhio_core::id::{BlobHash, LogId};
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;
use rhio_replication::audit_queue::{AuditQueue, Outcome};
use tokio::sync::{Notify, oneshot};

/// The name of the notice that most copies have vanished from the destination.
pub const EMPTIED_NOTICE: &str = "destination";
/// The name of the notice that moved objects were lost.
pub const ROLLBACK_NOTICE: &str = "moved objects";
const MAX_SUSPECTS: usize = 1024;
/// Further losses are kept as the numbers of their catalog entries.
pub const MAX_LOST_KEYS: usize = 4096;
/// More ranges of such numbers are merged into one, so that receipts leave out intact objects too.
const MAX_RANGES: usize = 65_536;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Validity {
    #[default]
    Valid,
    /// The numbers are those of an earlier catalog.
    Outdated,
    /// An audit is finding them again.
    Auditing,
}

/// The catalog entries of the lost objects beyond [`MAX_LOST_KEYS`].
#[derive(Debug, Default)]
pub struct LostEntries {
    log: Option<LogId>,
    entries: Ranges,
    validity: Validity,
}

impl LostEntries {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.validity == Validity::Valid
    }

    pub fn contains(&self, entry: u64) -> bool {
        self.entries.contains(entry)
    }

    fn follow(&mut self, log: LogId) {
        if self.log.replace(log) != Some(log) && !self.entries.is_empty() {
            self.entries = Ranges::default();
            self.validity = Validity::Outdated;
        }
    }

    pub fn insert(&mut self, log: LogId, entry: u64) {
        self.follow(log);
        self.entries.insert_one(entry);
        if let Some((first, last)) = self.entries.bounds().filter(|_| self.entries.iter().len() > MAX_RANGES) {
            self.entries.insert_inclusive(first..=last);
        }
    }

    pub fn remove(&mut self, entry: u64) {
        if self.entries.iter().len() < MAX_RANGES {
            self.entries.remove_one(entry);
        }
    }

    /// The lost entries of the current catalog; `None` until an audit has found them.
    pub fn of(&mut self, log: LogId) -> Option<&Ranges> {
        self.follow(log);
        (self.validity == Validity::Valid).then_some(&self.entries)
    }

    pub fn needs_audit(&self) -> bool {
        self.validity != Validity::Valid
    }

    /// An audit of all objects starts.
    pub fn begin_audit(&mut self) {
        *self = Self { validity: Validity::Auditing, ..Self::default() };
    }

    /// That audit has succeeded.
    pub fn end_audit(&mut self) {
        if self.validity == Validity::Auditing {
            self.validity = Validity::Valid;
        }
    }
}

/// The objects that are lost or in doubt, by their keys in the publishing node's bucket.
#[derive(Debug, Default)]
pub struct Keys {
    /// Each with the hash of the lost content.
    pub lost: BTreeMap<ObjectKey, BlobHash>,
    pub further: LostEntries,
    /// What the last sample has found missing. It is not recorded, because each start takes a sample.
    pub sampled: BTreeMap<ObjectKey, BlobHash>,
    /// A read has failed, and no check has started.
    pub suspects: BTreeSet<ObjectKey>,
    /// A check is in flight, and nothing was replicated to the key since it started.
    pub checking: BTreeSet<ObjectKey>,
}

/// A request for an audit of single keys.
pub type KeyAudit = (BTreeSet<ObjectKey>, oneshot::Sender<Outcome>);

/// What the reads of the [move stamp](rhio_objects_proto::move_stamp) have shown since the start, or since one has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StampSighting {
    #[default]
    Unknown,
    Present,
    Vanished,
}

/// What the users of the move stamp share.
#[derive(Debug, Default)]
pub struct MovedLosses {
    /// Locked while the stamp is read or written.
    pub turn: tokio::sync::Mutex<StampSighting>,
    pub check_due: Notify,
    /// The operator has given up the lost objects, and the stamp does not say so yet.
    pub is_accepted: AtomicBool,
}

#[derive(Debug, Default)]
pub struct Losses {
    pub moved: MovedLosses,
    pub keys: Mutex<Keys>,
    pub audits: AuditQueue,
    key_audits: Mutex<Vec<KeyAudit>>,
    /// Signalled when an audit is requested, a key becomes a suspect, or the last loss is repaired.
    pub changed: Notify,
    /// Signalled when the operator confirms that the copies were deleted on purpose.
    pub confirmed: Notify,
}

impl Losses {
    /// Like [`AuditQueue::push`], for single keys.
    pub fn audit_keys(&self, keys: &[String]) -> oneshot::Receiver<Outcome> {
        let (requester, outcome) = oneshot::channel();
        let mut queued = self.key_audits.lock();
        queued.retain(|(_, requester)| !requester.is_closed());
        queued.push((keys.iter().filter_map(|key| ObjectKey::new(key.as_str()).ok()).collect(), requester));
        outcome
    }

    pub fn take_key_audits(&self) -> Vec<KeyAudit> {
        std::mem::take(&mut self.key_audits.lock())
    }

    /// Queues a copy that a read has found missing or changed. A background check decides whether it is lost.
    pub fn suspect(&self, key: ObjectKey) {
        let mut keys = self.keys.lock();
        if keys.suspects.len() < MAX_SUSPECTS && !keys.lost.contains_key(&key) {
            keys.suspects.insert(key);
            self.changed.notify_one();
        }
    }

    /// Returns whether they differ from the previous sample's.
    pub fn set_sampled(&self, missing: BTreeMap<ObjectKey, BlobHash>) -> bool {
        let sampled = &mut self.keys.lock().sampled;
        std::mem::replace(sampled, missing) != *sampled
    }

    /// The object of this catalog entry has been written or found in the destination.
    pub fn replicated(&self, key: &ObjectKey, entry: u64) {
        let mut keys = self.keys.lock();
        keys.checking.remove(key);
        keys.sampled.remove(key);
        keys.further.remove(entry);
        if keys.lost.remove(key).is_some() && keys.lost.is_empty() {
            self.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: LogId = LogId::from_bytes([1; 32]);
    const NEW: LogId = LogId::from_bytes([2; 32]);

    #[test]
    fn scattered_losses_stay_bounded_and_none_is_forgotten() {
        let mut lost = LostEntries::default();
        let entries = (0..2 * MAX_RANGES as u64).map(|number| number * 2);
        entries.clone().for_each(|entry| lost.insert(OLD, entry));
        entries.clone().for_each(|entry| lost.remove(entry + 1));
        assert!(lost.of(OLD).unwrap().iter().len() <= MAX_RANGES);
        assert!(entries.into_iter().all(|entry| lost.contains(entry)));
    }

    #[test]
    fn a_new_catalog_needs_an_audit_of_its_own() {
        let mut lost = LostEntries::default();
        assert_eq!(lost.of(NEW), Some(&Ranges::default()));
        lost.insert(OLD, 1);
        assert_eq!(lost.of(NEW), None);
        for (first_log, expected) in [(OLD, None), (NEW, Some(Ranges::from(2..4)))] {
            assert!(lost.needs_audit() && !lost.is_empty());
            lost.begin_audit();
            lost.insert(first_log, 2);
            lost.insert(NEW, 3);
            assert_eq!(lost.of(NEW), None);
            lost.end_audit();
            assert_eq!(lost.of(NEW), expected.as_ref());
        }
    }
}
