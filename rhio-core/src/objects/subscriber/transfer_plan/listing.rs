//! The author's live objects, as the received entries list them.

use std::collections::BTreeMap;

use super::TransferPlan;
use super::selection::Remote;
use super::state::{ChangeKind, Object};
use crate::id::BlobHash;
use crate::object::ObjectKey;
use crate::objects::ObjectVersion;
use crate::objects::listing::Page;
use crate::ranges::Ranges;

/// An object that the author has.
#[derive(Clone, Copy, Debug)]
pub struct LiveObject<'a> {
    pub key: &'a ObjectKey,
    /// `None` when the author cannot read it.
    pub known: Option<&'a ObjectVersion>,
    /// The size in bytes.
    pub size: u64,
    /// The number of its catalog entry; `None` if the current epoch has not repeated it yet.
    pub entry: Option<u64>,
    /// The bucket has this version for certain.
    pub is_stored: bool,
    pub is_selected: bool,
}

/// Everything besides its own state that describes a selected object.
#[derive(Clone, Copy)]
struct Phase {
    epoch: u32,
    replaying: bool,
}

impl Phase {
    /// Differs between any two phases.
    fn stamp(self) -> u64 {
        let Self { epoch, replaying } = self;
        (u64::from(epoch) << 1) | u64::from(replaying)
    }

    fn live<'a>(self, key: &'a ObjectKey, object: &'a Object) -> Option<LiveObject<'a>> {
        let (known, size, entry) = match object.change().map(|change| (&change.kind, change.entry)) {
            Some((ChangeKind::Delete, _)) => return None,
            Some((ChangeKind::Put(known), entry)) => (Some(known), known.size(), entry),
            Some((ChangeKind::Unread(size, _), entry)) => (None, *size, entry),
            None => (object.counted(), object.counted()?.size(), object.entry),
        };
        let is_stored = object.change().is_none() && object.is_certain(self.replaying);
        let entry = (object.epoch == self.epoch).then_some(entry);
        Some(LiveObject { key, known, size, entry, is_stored, is_selected: true })
    }
}

impl TransferPlan {
    fn phase(&self) -> Phase {
        Phase { epoch: self.epoch, replaying: self.replaying }
    }

    fn live<'a>(&self, key: &'a ObjectKey, object: &'a Object) -> Option<LiveObject<'a>> {
        self.phase().live(key, object)
    }

    fn live_remote<'a>(&self, key: &'a ObjectKey, remote: &'a Remote) -> LiveObject<'a> {
        let size = remote.listed.as_ref().map_or_else(|unread| unread.size, ObjectVersion::size);
        let known = remote.listed.as_ref().ok();
        let entry = (remote.epoch == self.epoch).then_some(remote.entry);
        LiveObject { key, known, size, entry, is_stored: remote.is_stored(), is_selected: false }
    }

    /// All live objects, in no order.
    pub fn live_objects(&self) -> impl Iterator<Item = LiveObject<'_>> {
        let remote = self.selection.remote.iter_from(0).map(|(_, key, remote)| self.live_remote(key, remote));
        self.objects.iter_from(0).filter_map(|(_, key, object)| self.live(key, object)).chain(remote)
    }

    pub fn list<T>(&self, page: &mut Page<T>, describe: impl Fn(LiveObject<'_>) -> T) {
        page.fill(
            |from| self.selection.remote.iter_from_key(from).map(|entry| (entry.0.as_str(), entry)),
            |(key, remote)| Some(describe(self.live_remote(key, remote))),
        );
        page.fill(
            |from| self.objects.iter_from_key(from).map(|entry| (entry.0.as_str(), entry)),
            |(key, object)| self.live(key, object).map(&describe),
        );
    }

    /// The selected live objects whose keys start with `prefix`, in key order.
    pub fn selected_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = LiveObject<'a>> {
        let objects = self.objects.iter_from_key(prefix).take_while(move |(key, _)| key.as_str().starts_with(prefix));
        objects.filter_map(move |(key, object)| self.live(key, object))
    }

    /// What a receipt covers: the entries of the selected live objects that are stored, unless their content is `lost`.
    /// Only an epoch's first call scans every key.
    pub fn stored_entries(&mut self, lost: &BTreeMap<ObjectKey, BlobHash>) -> Ranges {
        let phase = self.phase();
        let lost = lost.iter().filter_map(|(key, hash)| {
            let (key, object) = self.objects.get(self.objects.slot(key)?)?;
            let object = phase.live(key, object)?;
            (object.known?.hash() == *hash).then_some(object.entry?)
        });
        let lost: Ranges = lost.map(|entry| entry..entry.saturating_add(1)).collect();
        let stored = |key: &ObjectKey, object: &Object| phase.live(key, object).filter(|live| live.is_stored)?.entry;
        self.objects.numbers(phase.stamp(), stored).minus(&lost)
    }

    pub fn live_object(&self, key: &ObjectKey) -> Option<LiveObject<'_>> {
        let remote = &self.selection.remote;
        match remote.slot(key).and_then(|slot| remote.get(slot)) {
            Some((key, remote)) => Some(self.live_remote(key, remote)),
            None => self.objects.get(self.objects.slot(key)?).and_then(|(key, object)| self.live(key, object)),
        }
    }

    /// Why the author cannot read this object.
    pub fn unread_reason(&self, key: &ObjectKey) -> Option<&str> {
        let remote = &self.selection.remote;
        if let Some((_, remote)) = remote.slot(key).and_then(|slot| remote.get(slot)) {
            return remote.listed.as_ref().err().map(|unread| unread.reason.as_str());
        }
        match &self.change(self.objects.slot(key)?)?.kind {
            ChangeKind::Unread(_, reason) => Some(reason),
            ChangeKind::Put(_) | ChangeKind::Delete => None,
        }
    }

    /// A live object with this content, preferably a stored one.
    pub fn locate(&self, hash: &BlobHash) -> Option<LiveObject<'_>> {
        let matches = |object: &LiveObject| object.known.is_some_and(|known| known.hash() == *hash);
        let remote = self.selection.remote.candidates(hash).map(|(key, remote)| self.live_remote(key, remote));
        let indexed = self.objects.candidates(hash).filter_map(|(key, object)| self.live(key, object)).chain(remote);
        // Pending puts are not indexed by hash.
        let pending = || {
            let objects = self.objects.iter_from(0).take_while(|_| self.lag.objects > 0);
            objects.filter_map(|(_, key, object)| self.live(key, object)).find(matches)
        };
        indexed.filter(matches).min_by_key(|object| !object.is_stored).or_else(pending)
    }

    /// Whether the current epoch has listed everything that the bucket held when it began.
    pub fn is_complete(&self) -> bool {
        self.complete.is_some()
    }
}
