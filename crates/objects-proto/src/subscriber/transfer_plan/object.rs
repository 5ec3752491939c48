//! The row that a plan stores for each key. The order of the fields and variants is part of the index's format.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_core::object::{Attributes, ObjectKey};
use serde::{Deserialize, Serialize};

use super::folder_index::position_of;
use super::task::{PriorState, Refusal, Task};
use crate::ObjectVersion;
use crate::index::{Row, repr};

pub const UNKNOWN_HASH: BlobHash = BlobHash::from_bytes([0; 32]);

/// Stands for a copy whose version is not known.
pub fn unknown_version(key: &ObjectKey) -> ObjectVersion {
    let attributes = Attributes::default();
    ObjectVersion::new(&Put {
        key: key.clone(),
        hash: UNKNOWN_HASH,
        size: 0,
        modified: 0,
        etag: String::new(),
        attributes,
    })
}

/// Whether content may be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    Granted,
    Pending,
    Denied,
}

/// How reliable [`Object::stored`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certainty {
    /// The destination has exactly this version or, for `None`, no copy.
    Certain,
    /// The replayed put was settled, but perhaps only because a later entry superseded it. Once the replay ends without
    /// such an entry, the state is certain. So it is in a later epoch.
    Presumed,
    /// Like `Presumed`, for a replayed delete.
    PresumedGone,
    /// This version was stored, but may since have been replaced or deleted.
    MaybeChanged,
    /// No copy was known, but this version may since have been written.
    MaybeWritten,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Object {
    /// The version at the destination, subject to `certainty`.
    #[serde(with = "repr")]
    pub stored: Option<ObjectVersion>,
    pub certainty: Certainty,
    /// The last epoch with an entry for the key.
    pub epoch: u32,
    /// The index of the key's last put in that epoch.
    pub entry: Option<u64>,
    /// Boxed, because most objects are idle.
    work: Option<Box<Work>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Work {
    change: Option<Change>,
    in_flight: Option<Box<InFlight>>,
}

/// A key's pending change: its latest entry, until that is settled.
#[derive(Debug, Serialize, Deserialize)]
pub struct Change {
    pub entry: u64,
    /// The oldest entry for the key that has not arrived.
    pub since: u64,
    /// The first entry after that of the task in flight.
    pub newer: u64,
    /// Its place in the [order](super::order).
    pub position: u64,
    /// Its key was a commit marker when it was placed.
    pub is_marker: bool,
    /// Markers can wait for it.
    pub is_tracked: bool,
    /// It is in no queue: a marker that waits for its data, or a delete that waits for a copy.
    pub is_gated: bool,
    /// It is in no queue until a marker above it is [withdrawn](super::withdrawals).
    pub is_blocked: bool,
    /// A delete that is in no queue until a [commit](super::commits) is stored.
    pub awaits_commit: bool,
    pub admission: Admission,
    /// It is in no queue until it is admitted, or as an [overwrite](super::overwrite_guard) that may not start.
    pub is_held: bool,
    /// It has waited for a copy.
    pub was_paired: bool,
    pub kind: ChangeKind,
    pub due: u64,
    pub failures: u32,
    pub conflict: bool,
    /// This or an earlier version was attempted, so an object may exist under the key.
    pub tried: bool,
    /// Why the destination refused it, and its rank in that group.
    #[serde(with = "repr")]
    pub refused: Option<(Refusal, u64)>,
    pub confirmed: bool,
    /// A delete implied by the end of a snapshot. Other keys may share its entry.
    pub implied: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangeKind {
    Put(#[serde(with = "repr")] ObjectVersion),
    Delete,
    /// The size of an object that the author cannot read, and the reason. It has no task.
    Unread(u64, Box<str>),
}

/// What a change can wait for outside the queues.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    /// The delete of a marker above it.
    Withdrawal,
    Commit,
    /// Its admission, or the start of overwrites.
    Hold,
}

impl Change {
    pub fn new(entry: u64, kind: ChangeKind) -> Self {
        Self {
            entry,
            since: entry,
            newer: entry,
            position: position_of(entry),
            is_marker: false,
            is_tracked: false,
            is_gated: false,
            is_blocked: false,
            awaits_commit: false,
            admission: Admission::Granted,
            is_held: false,
            was_paired: false,
            kind,
            due: 0,
            failures: 0,
            conflict: false,
            tried: false,
            refused: None,
            confirmed: false,
            implied: false,
        }
    }

    /// Whether it waits outside the queues.
    pub fn is_parked(&self) -> bool {
        self.is_gated || self.is_blocked || self.is_held || self.awaits_commit
    }

    /// Returns whether it was waiting before.
    pub fn set_waiting(&mut self, wait: Wait, is_waiting: bool) -> bool {
        let flag = match wait {
            Wait::Withdrawal => &mut self.is_blocked,
            Wait::Commit => &mut self.awaits_commit,
            Wait::Hold => &mut self.is_held,
        };
        std::mem::replace(flag, is_waiting)
    }

    /// The version that it stores, if it is a put.
    pub fn version(&self) -> Option<&ObjectVersion> {
        match &self.kind {
            ChangeKind::Put(version) => Some(version),
            ChangeKind::Delete | ChangeKind::Unread(..) => None,
        }
    }

    /// Why the author cannot read the object.
    pub fn unread_reason(&self) -> Option<&str> {
        match &self.kind {
            ChangeKind::Unread(_, reason) => Some(reason),
            ChangeKind::Put(_) | ChangeKind::Delete => None,
        }
    }

    pub fn is_unconfirmed_delete(&self) -> bool {
        self.is_delete() && !self.confirmed
    }

    pub fn is_put(&self) -> bool {
        matches!(self.kind, ChangeKind::Put(_))
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.kind, ChangeKind::Delete)
    }
}

/// A task in flight.
#[derive(Debug, Serialize, Deserialize)]
pub struct InFlight {
    pub entry: u64,
    pub is_current: bool,
    /// The author has deleted the object, so it is missed unless this task stores it.
    pub is_deleted: bool,
    /// The version being written; `None` for a delete.
    #[serde(with = "repr")]
    pub version: Option<ObjectVersion>,
}

impl InFlight {
    pub fn is_large(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version.size() > MAX_SMALL_OBJECT_SIZE)
    }
}

impl Row for Object {
    /// Its entry, if that version is stored and no other is wanted.
    fn number(&self) -> Option<(u32, u64)> {
        let is_stored = self.stored.is_some() && self.change().is_none() && self.is_certain(false);
        Some((self.epoch, self.entry.filter(|_| is_stored)?))
    }
}

impl Object {
    pub fn new(epoch: u32) -> Self {
        Self { stored: None, certainty: Certainty::Certain, epoch, entry: None, work: None }
    }

    /// Records that an epoch has an entry for the key.
    pub fn enter(&mut self, epoch: u32) {
        if std::mem::replace(&mut self.epoch, epoch) == epoch {
            return;
        }
        self.entry = None;
        // The new log's replay must not mistake this for one of its own presumptions.
        if self.certainty == Certainty::Presumed {
            self.certainty = Certainty::Certain;
        }
    }

    /// Removes the change and the task of an earlier process, which the plan's queues and totals do not count.
    pub fn take_work(&mut self) -> Option<Change> {
        self.work.take()?.change
    }

    /// Whether it has had a change or a task since [`Object::release_work`].
    pub fn has_work(&self) -> bool {
        self.work.is_some()
    }

    /// Frees the work state of an idle object. Returns whether it did.
    pub fn release_work(&mut self) -> bool {
        self.work.take_if(|work| work.change.is_none() && work.in_flight.is_none()).is_some()
    }

    pub fn set_change(&mut self, change: Change) {
        self.work.get_or_insert_default().change = Some(change);
    }

    pub fn take_change(&mut self) -> Option<Change> {
        self.work.as_mut()?.change.take()
    }

    pub fn begin_task(&mut self, entry: u64, version: Option<ObjectVersion>) -> Option<&InFlight> {
        let in_flight = InFlight { entry, is_current: true, is_deleted: false, version };
        Some(self.work.as_mut()?.in_flight.insert(Box::new(in_flight)))
    }

    /// Removes the task in flight, if it is for this entry.
    pub fn take_task(&mut self, entry: u64) -> Option<InFlight> {
        Some(*self.work.as_mut()?.in_flight.take_if(|in_flight| in_flight.entry == entry)?)
    }

    /// The task that applies its change.
    pub fn task(&self, key: &ObjectKey) -> Option<Task> {
        let change = self.change()?;
        let key = key.clone();
        let entry = change.entry;
        match &change.kind {
            ChangeKind::Put(wanted) => {
                let put = wanted.put(key.clone());
                Some(Task::Store { key, entry, put, before: self.prior_state(wanted, change.tried) })
            }
            ChangeKind::Delete => Some(Task::Remove { key, entry, hash: self.stored.as_ref()?.hash() }),
            ChangeKind::Unread(..) => None,
        }
    }

    fn prior_state(&self, wanted: &ObjectVersion, was_tried: bool) -> PriorState {
        // A HEAD costs less than a wasted transfer.
        let unknown = if was_tried { PriorState::Other } else { PriorState::Nothing };
        match &self.stored {
            None => unknown,
            Some(_) if self.certainty == Certainty::MaybeWritten => unknown,
            Some(_) if !self.is_certain(false) => PriorState::Other,
            Some(stored) if stored.is_like(wanted) => PriorState::Same,
            Some(stored) if stored.hash() == wanted.hash() => PriorState::Content,
            Some(_) => PriorState::Other,
        }
    }

    /// Whether the author rewrote the identical object while its transfer was in flight.
    pub fn was_rewritten(&self) -> bool {
        let wanted = self.change().and_then(Change::version);
        wanted.is_some_and(|wanted| self.stored.as_ref().is_some_and(|stored| stored != wanted))
    }

    pub fn change(&self) -> Option<&Change> {
        self.work.as_ref()?.change.as_ref()
    }

    pub fn change_mut(&mut self) -> Option<&mut Change> {
        self.work.as_mut()?.change.as_mut()
    }

    pub fn in_flight(&self) -> Option<&InFlight> {
        self.work.as_ref()?.in_flight.as_deref()
    }

    pub fn in_flight_mut(&mut self) -> Option<&mut InFlight> {
        self.work.as_mut()?.in_flight.as_deref_mut()
    }

    /// Whether it has neither a change nor a task in flight.
    pub fn is_idle(&self) -> bool {
        self.change().is_none() && self.in_flight().is_none()
    }

    /// Whether `stored` is known to match the destination.
    pub fn is_certain(&self, replaying: bool) -> bool {
        match self.certainty {
            Certainty::Certain => true,
            Certainty::Presumed => !replaying,
            Certainty::PresumedGone | Certainty::MaybeChanged | Certainty::MaybeWritten => false,
        }
    }

    /// Whether the state depends on the rest of this epoch's replay.
    pub fn is_presumed(&self, epoch: u32) -> bool {
        self.epoch == epoch && matches!(self.certainty, Certainty::Presumed | Certainty::PresumedGone)
    }

    /// The version that counts towards the stored totals.
    pub fn counted(&self) -> Option<&ObjectVersion> {
        self.stored.as_ref().filter(|_| self.certainty != Certainty::MaybeWritten)
    }
}

/// The number and size of stored copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub objects: usize,
    pub bytes: u64,
}

impl Usage {
    pub fn add(&mut self, stored: Option<&ObjectVersion>) {
        self.objects += usize::from(stored.is_some());
        self.bytes = self.bytes.saturating_add(stored.map_or(0, ObjectVersion::size));
    }

    pub fn remove(&mut self, stored: Option<&ObjectVersion>) {
        self.objects -= usize::from(stored.is_some());
        self.bytes = self.bytes.saturating_sub(stored.map_or(0, ObjectVersion::size));
    }
}
