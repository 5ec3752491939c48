//! The author's live objects, as the received entries list them.

use std::collections::BTreeMap;

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::TransferPlan;
use super::selection::Remote;
use super::state::{ChangeKind, Object};
use crate::ObjectVersion;
use crate::index::{Row, View, hash_prefix};
use crate::listing::Page;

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

/// How many objects with the same content are examined for a stored one.
const MAX_CANDIDATES: usize = 1024;
/// How many rows are examined for each object of a sample.
const MAX_SKIPPED: usize = 32;

impl LiveObject<'_> {
    fn has_content(&self, hash: &BlobHash) -> bool {
        self.known.is_some_and(|known| known.hash() == *hash)
    }
}

impl TransferPlan {
    fn live<'a>(&self, key: &'a ObjectKey, object: &'a Object) -> Option<LiveObject<'a>> {
        let (known, size, entry) = match object.change().map(|change| (&change.kind, change.entry)) {
            Some((ChangeKind::Delete, _)) => return None,
            Some((ChangeKind::Put(known), entry)) => (Some(known), known.size(), Some(entry)),
            Some((ChangeKind::Unread(size, _), entry)) => (None, *size, Some(entry)),
            None => (object.counted(), object.counted()?.size(), object.entry),
        };
        let is_stored = object.change().is_none() && object.is_certain(self.replaying);
        let entry = entry.filter(|_| object.epoch == self.epoch);
        Some(LiveObject { key, known, size, entry, is_stored, is_selected: true })
    }

    /// Pins a selected object if it is live and wanted.
    fn pin_if<'a>(&'a self, row: View<'a, Object>, is_wanted: impl Fn(&LiveObject) -> bool) -> Option<LiveObject<'a>> {
        self.live(&row.key, &row.value).filter(is_wanted)?;
        let (key, object) = self.objects.pin(row);
        self.live(key, object)
    }

    fn pin_remote<'a>(&'a self, row: View<'a, Remote>) -> LiveObject<'a> {
        let (key, remote) = self.selection.remote.pin(row);
        self.live_remote(key, remote)
    }

    fn live_remote<'a>(&self, key: &'a ObjectKey, remote: &'a Remote) -> LiveObject<'a> {
        let size = remote.listed.as_ref().map_or_else(|unread| unread.size, ObjectVersion::size);
        let known = remote.listed.as_ref().ok();
        let entry = (remote.epoch == self.epoch).then_some(remote.entry);
        LiveObject { key, known, size, entry, is_stored: remote.is_stored(), is_selected: false }
    }

    /// All live objects, in no order.
    pub fn live_objects(&self) -> impl Iterator<Item = LiveObject<'_>> {
        let remote = self.selection.remote.scan("").map(|row| self.pin_remote(row));
        self.selected_under("").chain(remote)
    }

    pub fn list<T>(&self, page: &mut Page<T>, describe: impl Fn(LiveObject<'_>) -> T) {
        page.fill(
            |from| self.selection.remote.scan(from).map(|row| (row.key.to_string(), row)),
            |row| Some(describe(self.live_remote(&row.key, &row.value))),
        );
        page.fill(
            |from| self.objects.scan(from).map(|row| (row.key.to_string(), row)),
            |row| self.live(&row.key, &row.value).map(&describe),
        );
    }

    /// The selected live objects whose keys start with `prefix`, in key order.
    pub fn selected_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = LiveObject<'a>> {
        let rows = self.objects.scan(prefix).take_while(move |row| row.key.as_str().starts_with(prefix));
        rows.filter_map(|row| self.pin_if(row, |_| true))
    }

    /// A selected object that is stored, among the first that were received.
    pub fn first_stored(&self) -> Option<LiveObject<'_>> {
        let mut rows = self.objects.scan_slots(0).take(MAX_CANDIDATES).take_while(|_| self.stored.objects > 0);
        rows.find_map(|row| self.pin_if(row, |object| object.is_stored))
    }

    /// Up to `max` selected objects that are stored, spread evenly from the first that was received to the last. Folder
    /// markers are left out, because some servers do not keep them.
    pub fn sample_stored(&self, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        let end = self.objects.slot_end();
        let parts = max.min(end);
        let first_in = |part: usize| {
            let slots = part * end / parts..(part + 1) * end / parts;
            let rows = self.objects.scan_slots(slots.start).take_while(|row| slots.contains(&row.slot));
            rows.take(MAX_SKIPPED).find_map(|row| {
                let object = self.live(&row.key, &row.value).filter(|object| object.is_stored)?;
                let hash = object.known?.hash();
                (!row.key.as_str().ends_with('/')).then(|| (row.key.clone(), hash))
            })
        };
        (0..parts).filter_map(first_in).collect()
    }

    /// What a receipt covers: the entries of the selected live objects that are stored, unless their content is `lost`.
    /// Nothing during a replay.
    pub fn stored_entries(&mut self, lost: &BTreeMap<ObjectKey, BlobHash>) -> Ranges {
        if self.replaying {
            return Ranges::default();
        }
        let lost = lost.iter().filter_map(|(key, hash)| {
            let row = self.objects.view(key)?;
            let (epoch, entry) = row.value.number()?;
            (epoch == self.epoch && row.value.stored.as_ref()?.hash() == *hash).then_some(entry)
        });
        let lost: Ranges = lost.map(|entry| entry..entry.saturating_add(1)).collect();
        self.objects.numbers().minus(&lost)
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
        let has_content = |object: &LiveObject| object.has_content(hash);
        let selected = self.objects.candidates(hash).filter_map(|row| self.pin_if(row, has_content));
        let remote = self.selection.remote.candidates(hash).map(|row| self.pin_remote(row)).filter(has_content);
        let mut unstored = None;
        for object in selected.take(MAX_CANDIDATES).chain(remote.take(MAX_CANDIDATES)) {
            if object.is_stored {
                return Some(object);
            }
            unstored.get_or_insert(object);
        }
        unstored.or_else(|| self.locate_pending(hash))
    }

    /// A pending put with this content.
    pub(super) fn locate_pending(&self, hash: &BlobHash) -> Option<LiveObject<'_>> {
        let mut rows = self.puts.group(hash_prefix(hash)).filter_map(|slot| self.objects.view_slot(slot));
        rows.find_map(|row| self.pin_if(row, |object| object.has_content(hash)))
    }

    /// Whether the current epoch has listed everything that the bucket held when it began.
    pub fn is_complete(&self) -> bool {
        self.complete.is_some()
    }
}
