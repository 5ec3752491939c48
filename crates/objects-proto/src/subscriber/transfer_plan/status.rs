//! What a plan reports about its progress, its objects and its outstanding work.

use std::collections::BTreeMap;

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::delete_guard::UnconfirmedDeletes;
use super::expectation::{Comparison, Expectation, Outstanding};
use super::listing::{Listing, LiveObject, PlannedObject};
use super::mirror::SettledCopy;
use super::object::{Admission, Change};
use super::overwrite_guard::HeldOverwrites;
use super::pending::Lag;
use super::replaced_parts::{ReplacedParts, WithdrawnMarker};
use super::screening::AdmissionCounts;
use super::{TransferPlan, mirror};
use crate::ObjectVersion;
use crate::listing::Page;

/// The progress and the totals.
impl TransferPlan {
    /// The settled entries. They may be checkpointed at any time.
    pub fn progress(&self) -> &Progress {
        self.catalog.progress()
    }

    /// The number of entries received in this epoch.
    pub fn received(&self) -> u64 {
        self.catalog.received()
    }

    /// The scope of this epoch, if it covers only part of the bucket.
    pub fn scope(&self) -> Option<&str> {
        self.catalog.scope_of(self.catalog.epoch())
    }

    /// Whether the author has `move`, or had it in an epoch that the plan knows.
    pub fn has_moves(&self) -> bool {
        self.catalog.has_moves()
    }

    /// Whether the current epoch has listed everything that the bucket held when it began.
    pub fn is_complete(&self) -> bool {
        self.catalog.is_complete()
    }

    /// Whether older epochs must be kept: the snapshot is incomplete, or objects that it omitted are not deleted yet. They
    /// also show which puts are overwrites.
    pub fn needs_older(&self) -> bool {
        !self.catalog.is_snapshot_applied() || self.overwrite_guard.is_pending()
    }

    /// Every entry below this one is settled. One that was superseded counts only once a later version has arrived.
    pub fn settled_below(&self) -> u64 {
        self.objects.pending().first_overdue().unwrap_or(u64::MAX).min(self.progress().low())
    }

    /// What a receipt covers: the entries of the selected live objects that are stored, unless their content is `lost`.
    /// Nothing during a replay.
    pub fn stored_entries(&mut self, lost: &BTreeMap<ObjectKey, BlobHash>) -> Ranges {
        if self.catalog.is_replaying() {
            return Ranges::default();
        }
        self.objects.stored_entries(self.catalog.epoch(), lost)
    }

    /// The outstanding work for the entries received so far.
    pub fn lag(&self) -> Lag {
        self.objects.pending().lag()
    }

    /// The number of the author's objects that are stored at the destination.
    pub fn stored_objects(&self) -> usize {
        self.objects.stored().objects + self.selection.usage().objects
    }

    /// The total size of the stored objects.
    pub fn stored_bytes(&self) -> u64 {
        self.objects.stored().bytes.saturating_add(self.selection.usage().bytes)
    }

    /// The numbers of selected and of unselected keys.
    pub fn key_counts(&self) -> (u64, u64) {
        (self.objects.len() as u64, self.selection.remote().len() as u64)
    }

    pub fn selection(&self) -> &Bytes {
        self.encoded_selector()
    }

    pub(crate) fn encoded_selector(&self) -> &Bytes {
        self.selection.encoded()
    }

    pub(crate) fn stored_unselected(&self) -> &Progress {
        self.selection.stored()
    }
}

/// The work that cannot proceed.
impl TransferPlan {
    /// The pending deletes, if they need a confirmation: together with those applied in the minute before, they are a
    /// [mass delete](rhio_core::object::deletes::is_mass_delete). The deletes of renamed objects do not count. A restart
    /// forgets what was confirmed.
    pub fn deletes_held(&self) -> Option<UnconfirmedDeletes> {
        self.delete_guard.held(self.stored_objects())
    }

    /// The unconfirmed deletes among the next `max` keys with work, each with its entry, and the next cursor.
    pub fn unconfirmed_deletes(&self, from: usize, max: usize) -> (Vec<(ObjectKey, u64)>, Option<usize>) {
        if !self.delete_guard.has_unconfirmed() {
            return (Vec::new(), None);
        }
        mirror::unconfirmed_deletes(&self.objects, from, max)
    }

    /// The pending overwrites, if they need a confirmation. A restart forgets what was confirmed.
    pub fn overwrites_held(&self) -> Option<HeldOverwrites> {
        self.overwrite_guard.held(self.stored_objects())
    }

    /// Whether changes are held because the source has gone back in time.
    pub fn holds_rollback(&self) -> bool {
        self.overwrite_guard.holds_rollback() || self.delete_guard.holds_rollback(self.stored_objects())
    }

    pub fn screened(&self) -> AdmissionCounts {
        self.screening.counts()
    }

    /// The puts that are not admitted, in no order. Of a long backlog, it examines only a part.
    pub fn unadmitted(&self) -> impl Iterator<Item = (&ObjectKey, BlobHash, Admission)> {
        self.screening.unadmitted(&self.objects)
    }

    /// The first held marker of each table, with the object that it waits for.
    pub fn held_markers(&self) -> impl Iterator<Item = (&ObjectKey, &ObjectKey)> {
        self.order.waiting(&self.objects)
    }

    /// The objects that the author cannot read, each with the reason.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let objects = self.objects.pending().unreadable().iter().filter_map(|slot| self.objects.get(slot));
        objects.filter_map(|(key, object)| Some((key, object.change()?.unread_reason()?)))
    }

    /// The number of keys that another writer's object occupies.
    pub fn conflicts(&self) -> usize {
        self.objects.pending().conflicts().len()
    }

    /// The keys that another writer's object occupies.
    pub fn conflicting(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.pending().conflicts().iter().filter_map(|slot| self.objects.key(slot))
    }

    /// The objects that the author deleted before they arrived, since the last call. They are collected once
    /// [`TransferPlan::set_backlog`] is used, and not for the history that a new subscription starts with.
    pub fn take_missed(&mut self) -> Vec<ObjectKey> {
        self.missed.take()
    }
}

/// What a task needs to know about its key.
impl TransferPlan {
    /// How often the key's pending change has failed.
    pub fn failures(&self, key: &ObjectKey) -> u32 {
        self.objects.change_of(key).map_or(0, |change| change.failures)
    }

    /// The key's pending put, if any.
    pub fn wanted(&self, key: &ObjectKey) -> Option<Put> {
        Some(self.objects.change_of(key)?.version()?.put(key.clone()))
    }

    /// Whether a key is a commit marker.
    pub fn is_marker(&self, key: &ObjectKey) -> bool {
        self.order.markers().contains(key.as_str())
    }

    /// Whether the object under a key is to be removed.
    pub fn is_removing(&self, key: &ObjectKey) -> bool {
        self.objects.change_of(key).is_some_and(Change::is_delete)
    }

    /// Whether this key is to be deleted only because the current epoch omits it. A marker that has returned since is not:
    /// the author would never confirm its delete.
    pub fn is_omitted(&self, key: &ObjectKey) -> bool {
        self.objects.change_of(key).is_some_and(|change| change.implied) && !self.withdrawals.has_successor(key)
    }

    /// Whether the key was refused, so that its task probes whether the refusal persists.
    pub fn is_trial(&self, key: &ObjectKey) -> bool {
        self.objects.change_of(key).is_some_and(|change| change.refused.is_some())
    }

    /// Whether the log has had a key above or below this one, as `d` is above `d/e`. That key may have been deleted
    /// since.
    pub fn is_nested(&self, key: &ObjectKey) -> bool {
        self.objects.is_nested(key)
    }

    /// Whether the key's task may replace other content. If not, it ends with [`TransferPlan::report_overwrite`].
    pub fn may_overwrite(&self, key: &ObjectKey) -> bool {
        let is_counted = |slot| self.overwrite_guard.has(slot) && self.overwrites_held().is_none();
        let is_confirmed = |slot| self.objects.change(slot).is_some_and(|change| change.confirmed);
        !self.overwrite_guard.is_on()
            || self.objects.slot(key).is_some_and(|slot| is_confirmed(slot) || is_counted(slot))
    }

    /// The version that was last stored under this key, unless the author may have moved it.
    pub fn tracked(&self, key: &ObjectKey) -> Option<ObjectVersion> {
        self.objects.rows().view(key)?.value.counted().cloned()
    }

    /// The content of the key's copy, if this put is of an older version and deleted objects are kept. The source has
    /// then lost that content.
    pub fn newer_content(&self, put: &Put) -> Option<BlobHash> {
        let stored = self.tracked(&put.key).filter(|_| self.selection.keeps_deleted())?;
        (stored.hash() != put.hash && ObjectVersion::new(put).is_older_than(&stored)).then(|| stored.hash())
    }

    fn replaced_parts(&self) -> ReplacedParts<'_> {
        let Self { objects, catalog, kept, .. } = self;
        let keeps_deleted = self.selection.keeps_deleted();
        ReplacedParts { keeps_deleted, objects, catalog, kept, markers: self.order.markers() }
    }

    /// The folder that this key completes, if that folder can have copies which the author has deleted.
    pub fn completed_folder<'a>(&self, key: &'a ObjectKey) -> Option<&'a str> {
        self.replaced_parts().completed_folder(key).filter(|_| self.selection.keeps_deleted())
    }

    /// Whether a change has to wait for a new epoch's snapshot, so that no `_SUCCESS` stands over the parts of two runs.
    pub fn awaits_snapshot(&self, key: &ObjectKey) -> bool {
        self.replaced_parts().awaits_snapshot(key)
    }

    /// The markers above a pending change that the author has deleted, or has written again after that change.
    pub fn withdrawn_markers(&self, key: &ObjectKey) -> Vec<WithdrawnMarker> {
        self.replaced_parts().withdrawn_markers(key)
    }
}

/// The objects.
impl TransferPlan {
    fn listing(&self) -> Listing<'_> {
        Listing::new(&self.objects, &self.selection, &self.catalog)
    }

    pub fn live_object(&self, key: &ObjectKey) -> Option<LiveObject<'_>> {
        self.listing().live_object(key)
    }

    /// All live objects, in no order.
    pub fn live_objects(&self) -> impl Iterator<Item = LiveObject<'_>> {
        self.listing().live_objects()
    }

    pub fn list<T>(&self, page: &mut Page<T>, describe: impl Fn(LiveObject<'_>) -> T) {
        self.listing().list(page, describe);
    }

    /// The selected live objects whose keys start with `prefix`, in key order.
    pub fn selected_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = LiveObject<'a>> {
        self.listing().selected_under(prefix)
    }

    /// The stored and pending objects among the next `max` keys, and the next cursor, which is `None` after the last
    /// page. The first cursor is 0.
    pub fn page(&self, from: usize, max: usize) -> (Vec<PlannedObject>, Option<usize>) {
        self.listing().page(from, max)
    }

    /// A selected object that is stored, among the first that were received.
    pub fn first_stored(&self) -> Option<LiveObject<'_>> {
        self.listing().first_stored()
    }

    /// Up to `max` selected objects that are stored, spread evenly from the first that was received to the last.
    pub fn sample_stored(&self, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        self.listing().sample_stored(max)
    }

    /// Why the author cannot read this object.
    pub fn unread_reason(&self, key: &ObjectKey) -> Option<&str> {
        self.listing().unread_reason(key)
    }

    /// Whether the author has an object in this directory, or below it.
    pub fn lists_below(&self, directory: &str) -> bool {
        self.listing().lists_below(directory)
    }

    /// Whether the author has an object with this key, or cannot tell.
    pub fn may_list(&self, key: &ObjectKey) -> bool {
        self.listing().may_list(key)
    }

    /// A key that is known to hold this content, as the source of a local copy.
    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        self.listing().find(hash)
    }

    /// A key that probably has this content. Unlike [`TransferPlan::find`], it may be one that the author has deleted, so the object
    /// must be checked before it is copied.
    pub fn copy_source(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        self.listing().copy_source(hash).or_else(|| self.kept.find(hash))
    }

    /// A live object with this content, preferably a stored one.
    pub fn locate(&self, hash: &BlobHash) -> Option<LiveObject<'_>> {
        self.listing().locate(hash)
    }

    /// An object with this content that is stored, or else one that awaits admission.
    pub fn locate_selected(&self, hash: &BlobHash) -> Option<LiveObject<'_>> {
        let stored = self.find(hash).and_then(|key| self.live_object(key));
        let stored = stored.filter(|object| object.known.is_some_and(|known| known.hash() == *hash));
        stored.or_else(|| self.listing().locate_pending(hash).filter(|_| self.screening.is_on()))
    }

    /// The stored objects among the next `max` unselected keys after the given one, and the key to continue after, which
    /// is `None` at the end. The author may have replaced them since. The hash is zero if the version is unknown.
    pub fn unselected_copies_after(
        &self,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> (Vec<(ObjectKey, BlobHash)>, Option<ObjectKey>) {
        self.selection.copies_after(self.catalog.epoch(), after, max)
    }

    pub fn settled_copy(&self, key: &ObjectKey) -> Option<SettledCopy> {
        self.objects.rows().view(key).and_then(|row| mirror::settled_copy(&self.catalog, key, &row.value))
    }

    /// The settled copies among the next `max` keys, and the next cursor. The first cursor is 0.
    pub fn settled_copies(&self, from: usize, max: usize) -> (Vec<SettledCopy>, Option<usize>) {
        mirror::settled_copies(&self.objects, &self.catalog, from, max)
    }

    fn comparison(&self, cut: u64) -> Comparison<'_> {
        let Self { objects, selection, delete_guard, .. } = self;
        Comparison { objects, selection, delete_guard, stored_objects: self.stored_objects(), cut }
    }

    pub fn expectation(&self, key: &ObjectKey, cut: u64) -> Expectation {
        self.comparison(cut).expectation(key)
    }

    /// The expectations for the next `max` selected keys after the given one, and the key to continue after, which is
    /// `None` on the last page.
    pub fn expectations(
        &self,
        after: Option<&ObjectKey>,
        max: usize,
        cut: u64,
    ) -> (Vec<(ObjectKey, Expectation)>, Option<ObjectKey>) {
        self.comparison(cut).expectations(after, max)
    }

    /// The puts before the cut that are still expected to arrive. It visits every key with work.
    pub fn outstanding(&self, cut: u64) -> Outstanding {
        self.comparison(cut).outstanding()
    }
}
