//! Keeps a [commit marker](crate::markers) out of the log until the data written before it is in the log.
//!
//! A listing may pass a key just before it is written, and notifications may be reordered. So only a listing that starts
//! after a marker was read shows all of its data. Each table goes through rounds: its held markers are set aside, the table is
//! listed, and the markers are logged once the changes in that listing are. Later changes belong to the next round, so
//! continuous writing starves no marker. A `_SUCCESS` also waits for the deletes of the objects that the listing lacks.
//!
//! If the listing has [too many](super::overflow) unlogged markers, the round keeps those of its own that follow a skipped one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::overflow::Overflow;
use super::sweeps::TableSweep;
use super::{ScanScheduler, ScannedObject};
use crate::markers::{CommitMarkers, Rank};
use crate::publisher::inventory::{Inventory, Observed};
use crate::{ObjectVersion, markers};

/// Objects in a page of a listing.
const PAGE: usize = 1_000;
/// A round's sweep pauses while it waits for this many keys.
const MAX_AWAITED: usize = 20_000;

#[derive(Debug)]
enum Entry {
    Put(ObjectVersion),
    Other(Box<CatalogEntry>),
}

#[derive(Debug)]
struct Held {
    entry: Entry,
    /// It has been through a round, and waits only for markers that precede it.
    is_deferred: bool,
}

/// An object that differs between the listing and the log.
#[derive(Debug)]
pub(super) struct Awaited {
    /// Its size and ETag. `None` if the listing lacks it.
    listed: Option<(u64, Box<str>)>,
    /// A request that was in flight during the listing may show an older version, so one more follows.
    is_rechecked: bool,
}

impl Awaited {
    pub fn version(seen: &ScannedObject) -> Self {
        Self { listed: Some((seen.size, seen.etag.as_str().into())), is_rechecked: false }
    }

    /// Returns whether the wait is over. If not, the caller must request the object once more.
    pub fn resolve(&mut self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let has_version = match &self.listed {
            Some((size, etag)) => inventory.get(key).is_some_and(|known| known.is_version_at_any_time(*size, etag)),
            None => !inventory.holds(key),
        };
        has_version || inventory.is_unread(key) || std::mem::replace(&mut self.is_rechecked, true)
    }
}

#[derive(Debug, Default)]
struct Round {
    markers: Vec<(ObjectKey, Held)>,
    awaited: BTreeMap<ObjectKey, Awaited>,
    /// The lowest rank among the listed markers that are not in this round.
    late: Option<Rank>,
    /// The highest rank among `markers`.
    last: Option<Rank>,
    /// The lowest rank among the listed markers that are left to a later listing.
    skipped: Option<Rank>,
    /// A marker of a table inside this one is left to a later listing.
    has_skipped_inner: bool,
    is_listed: bool,
    awaits_deletes: bool,
    /// The table's logged keys have yet to be compared with the listing.
    needs_sweep: bool,
}

#[derive(Debug, Default)]
struct Table {
    /// Markers for the next round, oldest first.
    next: Vec<(ObjectKey, Held)>,
    round: Option<Round>,
}

#[derive(Debug, Default)]
pub(super) struct Barriers {
    pub markers: CommitMarkers,
    tables: BTreeMap<Box<str>, Table>,
    /// Whether each held marker is in a round.
    held: BTreeMap<ObjectKey, bool>,
    /// Tables that have markers and no round, or held deletes and no batch.
    due: VecDeque<Box<str>>,
    /// The tables of the running listing.
    listing: BTreeSet<Box<str>>,
    /// The sweep that follows it.
    sweep: TableSweep,
    /// The new and rewritten markers that it has found during congestion.
    overflow: Overflow,
    /// Those that an ended listing has kept. They are awaited, but not scheduled yet.
    admitted: Vec<ScannedObject>,
}

impl Barriers {
    pub fn holds(&self, key: &ObjectKey) -> bool {
        self.held.contains_key(key)
    }

    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Whether a round waits for this key.
    pub fn awaits(&self, key: &ObjectKey) -> bool {
        !self.awaiting(key).is_empty()
    }

    pub fn can_await(&self, table: &str) -> bool {
        let round = self.tables.get(table).and_then(|table| table.round.as_ref());
        round.is_none_or(|round| round.awaited.len() < MAX_AWAITED)
    }

    pub fn on_logged(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if self.is_listing(key) {
            self.sweep.exempt(inventory, key);
        }
    }

    /// Whether a key is in a table of the running listing.
    fn is_listing(&self, key: &ObjectKey) -> bool {
        !self.listing.is_empty() && markers::folders(key.as_str()).any(|folder| self.listing.contains(folder))
    }

    /// Whether a key is a marker that follows all those in its table's round, and that no outer table's round needs.
    fn follows_round(&self, key: &ObjectKey) -> bool {
        let key = key.as_str();
        let own = markers::table(key);
        let round = |name: &str| self.tables.get(name)?.round.as_ref().filter(|round| !round.is_listed);
        self.markers.contains(key)
            && round(own).is_some_and(|round| round.last < Some(markers::rank(key)))
            && markers::folders(own).all(|outer| outer == own || round(outer).is_none())
    }

    /// Returns the entries to log.
    pub fn end_sweep(&mut self, table: &str) -> Vec<CatalogEntry> {
        if let Some(round) = self.round(table) {
            round.needs_sweep = false;
        }
        self.release(table)
    }

    pub fn request_listing(&mut self, table: &str) {
        self.due.push_back(table.into());
    }

    /// Whether a `_SUCCESS` in `table` waits for this deleted key of that table.
    pub fn awaits_delete(&self, table: &str, key: &ObjectKey) -> bool {
        markers::folders(key.as_str())
            .take_while(|folder| folder.len() >= table.len())
            .filter_map(|folder| self.tables.get(folder)?.round.as_ref())
            .any(|round| round.awaits_deletes && round.awaited.contains_key(key))
    }

    /// Stops commits from waiting for a key that was deleted after it was listed. Returns the entries to log.
    pub fn dismiss(&mut self, key: &ObjectKey) -> Vec<CatalogEntry> {
        let mut entries = Vec::new();
        for name in self.awaiting(key) {
            if let Some(round) = self.round(&name).filter(|round| !round.awaits_deletes) {
                round.awaited.remove(key);
                entries.extend(self.release(&name));
            }
        }
        entries
    }

    /// The rounds that wait for a key.
    fn awaiting(&self, key: &ObjectKey) -> Vec<Box<str>> {
        let awaits = |folder: &&str| {
            let round = self.tables.get(*folder).and_then(|table| table.round.as_ref());
            round.is_some_and(|round| round.awaited.contains_key(key))
        };
        markers::folders(key.as_str()).filter(awaits).map(Box::from).collect()
    }

    fn round(&mut self, table: &str) -> Option<&mut Round> {
        self.tables.get_mut(table)?.round.as_mut()
    }

    /// Ends a table's round, if it waits for nothing. Returns the entries to log.
    fn release(&mut self, name: &str) -> Vec<CatalogEntry> {
        let Some(table) = self.tables.get_mut(name) else { return Vec::new() };
        let is_done = |round: &mut Round| round.is_listed && !round.needs_sweep && round.awaited.is_empty();
        let Some(mut round) = table.round.take_if(is_done) else { return Vec::new() };
        round.markers.sort_by_cached_key(|(key, held)| {
            (markers::rank(key.as_str()), if let Entry::Put(known) = &held.entry { known.modified() } else { u64::MAX })
        });
        let mut entries = Vec::new();
        for (key, held) in round.markers {
            let rank = markers::rank(key.as_str());
            if round.has_skipped_inner || round.skipped.is_some_and(|skipped| skipped < rank) {
                table.next.push((key, Held { is_deferred: false, ..held }));
                continue;
            }
            if !held.is_deferred && round.late.is_some_and(|late| late < rank) {
                table.next.push((key, Held { is_deferred: true, ..held }));
                continue;
            }
            self.held.remove(&key);
            entries.push(match held.entry {
                Entry::Put(known) => CatalogEntry::Put(known.put(key)),
                Entry::Other(entry) => *entry,
            });
        }
        match table.next.is_empty() {
            true => drop(self.tables.remove(name)),
            false => self.due.push_back(name.into()),
        }
        entries
    }
}

impl ScanScheduler {
    /// Logs these markers after their data. The caller must run the listings that [`ScanScheduler::begin_table_listing`] asks for.
    pub fn set_markers(&mut self, markers: CommitMarkers) {
        self.barriers.markers = markers;
    }

    /// Queues an entry for the log, or holds it if it is a marker's.
    pub(super) fn submit(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        let is_marker = |key: &&ObjectKey| self.barriers.markers.contains(key.as_str());
        let Some(key) = entry.key().filter(|_| !matches!(entry, CatalogEntry::Delete(_))).filter(is_marker).cloned()
        else {
            return self.guard(inventory, entry, usize::MAX);
        };
        if self.withdrawals.is_awaited(&key) {
            self.withdraw(inventory, &key);
        }
        let barriers = &mut self.barriers;
        let entry = match entry {
            CatalogEntry::Put(put) => Entry::Put(ObjectVersion::new(&put)),
            entry => Entry::Other(Box::new(entry)),
        };
        let name: Box<str> = markers::table(key.as_str()).into();
        let table = barriers.tables.entry(name.clone()).or_default();
        match &mut table.round {
            Some(round) => drop(round.awaited.remove(&key)),
            None if table.next.is_empty() => barriers.due.push_back(name.clone()),
            None => {}
        }
        barriers.overflow.on_held(&key);
        barriers.held.entry(key.clone()).or_insert(false);
        table.next.push((key, Held { entry, is_deferred: false }));
        self.waiting.extend(barriers.release(&name));
    }

    /// A prefix to list for held markers or deletes. Its objects go to [`ScanScheduler::see_in_table`], and [`ScanScheduler::end_table_listing`] follows
    /// the last page. After a failure it is listed again. `None` while one is running.
    pub fn begin_table_listing(&mut self, inventory: &Inventory) -> Option<String> {
        // An epoch's first listing finds all markers, which then share one listing unless there are too many.
        let is_due = self.listed || self.complete || self.is_congested();
        let barriers = &mut self.barriers;
        if !is_due || !barriers.listing.is_empty() || barriers.due.is_empty() {
            return None;
        }
        // One listing for all takes fewer requests than one for each of many tables.
        let count = if barriers.due.len() > inventory.len() / PAGE { barriers.due.len() } else { 1 };
        barriers.listing = barriers.due.drain(..count).collect();
        barriers.due.retain(|name| !barriers.listing.contains(name));
        for name in &barriers.listing {
            self.deletes.begin_batch(name);
            let Some(table) = barriers.tables.get_mut(name).filter(|table| table.round.is_none()) else { continue };
            let round = table.round.insert(Round { markers: std::mem::take(&mut table.next), ..Round::default() });
            barriers.held.extend(round.markers.iter().map(|(key, _)| (key.clone(), true)));
            round.last = round.markers.iter().map(|(key, _)| markers::rank(key.as_str())).max();
            round.awaits_deletes = round.markers.iter().any(|(key, _)| barriers.markers.is_completion(key.as_str()));
            round.needs_sweep = round.awaits_deletes && self.complete;
            if round.needs_sweep {
                barriers.sweep.add_folder(name);
            }
        }
        let contains_all = |folder: &&str| barriers.listing.iter().all(|name| name.starts_with(*folder));
        markers::folders(barriers.listing.first()?).find(contains_all).map(str::to_owned)
    }

    /// The listing for held markers found an object.
    pub fn see_in_table(&mut self, inventory: &mut Inventory, seen: ScannedObject, now_ms: u64) {
        if self.barriers.is_listing(&seen.key) {
            self.barriers.sweep.exempt(inventory, &seen.key);
        } else if !self.listed || self.is_congested() {
            // The bucket's listing finds it. Further markers would fill the space that this listing is to free.
            return;
        }
        if !self.listed {
            self.missing.offer(&seen.key);
        }
        if self.is_congested() && self.barriers.follows_round(&seen.key) && !self.deletes.needs_commit(&seen.key) {
            // Nothing waits for it, so a long commit log is left to the bucket's listing and goes in several rounds.
            return;
        }
        let observed = inventory.compare(&seen.key, seen.size, seen.modified, &seen.etag);
        // Subscribers wait for an object that is logged as unreadable.
        if matches!(observed, Observed::New | Observed::Changed) && !inventory.is_unread(&seen.key) {
            let is_exempt = self.busy.contains(&seen.key) || self.barriers.overflow.is_exempt(&seen.key);
            if !is_exempt && self.is_congested() && self.barriers.markers.contains(seen.key.as_str()) {
                if let Some(key) = self.barriers.overflow.offer(seen) {
                    self.skip_marker(&key);
                }
                return;
            }
            self.await_listed(&seen);
        }
        let key = seen.key.clone();
        self.on_observed(inventory, seen, observed, now_ms);
        self.review(inventory, &key, false);
    }

    /// Makes the listed tables wait for a version that the log lacks.
    fn await_listed(&mut self, seen: &ScannedObject) {
        let key = &seen.key;
        let barriers = &mut self.barriers;
        if barriers.markers.is_commit(key.as_str()) {
            self.deletes.await_commit(seen);
        }
        let own = barriers.markers.contains(key.as_str()).then(|| markers::table(key.as_str()));
        let held = barriers.held.get(key).copied();
        // A marker does not count for the tables inside its own.
        for folder in markers::folders(key.as_str()).filter(|folder| own.is_none_or(|own| folder.len() <= own.len())) {
            let Some(round) = barriers.round(folder).filter(|round| !round.is_listed) else { continue };
            if own == Some(folder) && held != Some(true) {
                let rank = markers::rank(key.as_str());
                round.late = Some(round.late.map_or(rank, |late| late.min(rank)));
            }
            if own != Some(folder) || held.is_none() {
                round.awaited.insert(key.clone(), Awaited::version(seen));
            }
        }
    }

    /// Leaves a listed marker to a later listing. The markers and deletes that follow it must wait for that one.
    fn skip_marker(&mut self, key: &ObjectKey) {
        if self.barriers.markers.is_commit(key.as_str()) {
            self.deletes.skip_commit(key);
        }
        let own = markers::table(key.as_str());
        let rank = markers::rank(key.as_str());
        for folder in markers::folders(own) {
            let Some(round) = self.barriers.round(folder).filter(|round| !round.is_listed) else { continue };
            if folder == own {
                round.skipped = Some(round.skipped.map_or(rank, |skipped| skipped.min(rank)));
            } else {
                round.has_skipped_inner = true;
            }
        }
    }

    /// Schedules the markers that the last listing has admitted at its end.
    pub(super) fn schedule_admitted(&mut self, inventory: &Inventory, now_ms: u64) {
        for seen in std::mem::take(&mut self.barriers.admitted) {
            let key = seen.key.clone();
            if !inventory.is_current(&key, seen.size, seen.modified, &seen.etag) && !inventory.is_unread(&key) {
                if inventory.holds(&key) && !self.barriers.holds(&key) {
                    self.barriers.overflow.exempt(inventory.index(), &key);
                }
                self.on_new_version(inventory, seen, now_ms);
            }
            self.review(inventory, &key, false);
        }
    }

    /// The listing for held markers is complete.
    pub fn end_table_listing(&mut self) {
        let admitted = self.barriers.overflow.take();
        if admitted.is_empty() && !self.is_congested() {
            self.barriers.overflow.clear_exemptions();
        }
        for seen in admitted {
            self.await_listed(&seen);
            self.barriers.admitted.push(seen);
        }
        self.sweeps.add_table(std::mem::take(&mut self.barriers.sweep));
        for name in std::mem::take(&mut self.barriers.listing) {
            self.end_batch_listing(&name);
            if let Some(round) = self.barriers.round(&name) {
                round.is_listed = true;
            }
            self.waiting.extend(self.barriers.release(&name));
        }
    }

    /// Makes a folder's `_SUCCESS` wait for the check of a logged key that its listing lacked.
    pub(super) fn await_delete(&mut self, folder: &str, key: ObjectKey) {
        if self.barriers.markers.contains(key.as_str()) {
            return;
        }
        let is_rechecked = !self.busy.contains(&key);
        if let Some(round) = self.barriers.round(folder) {
            round.awaited.insert(key.clone(), Awaited { listed: None, is_rechecked });
            self.deletes.expedite(&key, folder);
        }
        self.find(key);
    }

    /// Stops waiting for a key, if the log has the listed version or will not get it. `is_logged`: it has just got an entry.
    pub(super) fn review(&mut self, inventory: &Inventory, key: &ObjectKey, is_logged: bool) {
        if self.barriers.tables.is_empty() && self.deletes.is_empty() {
            return;
        }
        let is_pending = self.busy.contains(key)
            || self.debounced.contains_key(key)
            || self.failing.get(key).is_some_and(|failure| failure.is_pending());
        if is_pending && !is_logged {
            return;
        }
        self.review_commit(inventory, key);
        for name in self.barriers.awaiting(key) {
            let Some(round) = self.barriers.round(&name) else { continue };
            let Some(awaited) = round.awaited.get_mut(key) else { continue };
            if awaited.resolve(inventory, key) {
                round.awaited.remove(key);
                self.waiting.extend(self.barriers.release(&name));
            } else if awaited.listed.is_none() {
                self.find(key.clone());
            } else {
                self.hint(key.clone());
            }
        }
    }

    /// Reviews all awaited keys, because a listing can dismiss a failed one without a request.
    pub(super) fn review_all(&mut self, inventory: &Inventory) {
        let rounds = self.barriers.tables.values().filter_map(|table| table.round.as_ref());
        let keys: Vec<_> =
            rounds.flat_map(|round| round.awaited.keys()).chain(self.deletes.awaited_commits()).cloned().collect();
        keys.iter().for_each(|key| self.review(inventory, key, false));
    }
}
