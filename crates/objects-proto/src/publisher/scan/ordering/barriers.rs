//! Keeps a [commit marker](crate::markers) out of the log until the data written before it is in the log.
//!
//! A listing may pass a key just before it is written, and notifications may be reordered. So only a listing that starts
//! after a marker was read shows all of its data. Each table goes through rounds: its buffered markers are set aside, the table is
//! listed, and the markers are logged once the changes in that listing are. Later changes belong to the next round, so
//! continuous writing starves no marker. A `_SUCCESS` also waits for the deletes of the objects that the listing lacks.
//!
//! If the listing has [too many](super::overflow) unlogged markers, the round keeps those of its own that follow a skipped one.

use std::collections::BTreeMap;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::awaited::Awaited;
use crate::markers::{CommitMarkers, Rank};
use crate::publisher::scan::request::ScannedObject;
use crate::{ObjectVersion, markers};

/// A round's sweep pauses while it waits for this many keys.
const MAX_AWAITED: usize = 20_000;

#[derive(Debug)]
enum Entry {
    Put(ObjectVersion),
    Other(Box<CatalogEntry>),
}

#[derive(Debug)]
struct Buffered {
    entry: Entry,
    /// It has been through a round, and waits only for markers that precede it.
    is_deferred: bool,
}

#[derive(Debug, Default)]
struct Round {
    markers: Vec<(ObjectKey, Buffered)>,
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
    next: Vec<(ObjectKey, Buffered)>,
    round: Option<Round>,
}

/// The outcome of a round.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Released {
    /// The markers to log, in order.
    pub entries: Vec<CatalogEntry>,
    /// The table has markers for another round.
    pub needs_listing: bool,
}

#[derive(Debug, Default)]
pub(super) struct Barriers {
    tables: BTreeMap<Box<str>, Table>,
    /// Whether each buffered marker is in a round.
    buffered: BTreeMap<ObjectKey, bool>,
}

impl Barriers {
    pub fn contains(&self, marker: &ObjectKey) -> bool {
        self.buffered.contains_key(marker)
    }

    /// The number of buffered markers.
    pub fn len(&self) -> usize {
        self.buffered.len()
    }

    pub fn has_tables(&self) -> bool {
        !self.tables.is_empty()
    }

    /// Buffers a marker's entry for its table's next round. Returns whether the table now needs a listing.
    pub fn buffer(&mut self, key: ObjectKey, entry: CatalogEntry) -> bool {
        let entry = match entry {
            CatalogEntry::Put(put) => Entry::Put(ObjectVersion::new(&put)),
            entry => Entry::Other(Box::new(entry)),
        };
        let table = self.tables.entry(markers::table(key.as_str()).into()).or_default();
        let needs_listing = table.round.is_none() && table.next.is_empty();
        if let Some(round) = &mut table.round {
            round.awaited.remove(&key);
        }
        self.buffered.entry(key.clone()).or_insert(false);
        table.next.push((key, Buffered { entry, is_deferred: false }));
        needs_listing
    }

    /// Starts a table's next round, unless it has one. Its listing must follow. Returns whether a sweep must follow that.
    pub fn begin_round(&mut self, name: &str, markers: &CommitMarkers, is_complete: bool) -> bool {
        let Some(table) = self.tables.get_mut(name).filter(|table| table.round.is_none()) else { return false };
        let round = table.round.insert(Round { markers: std::mem::take(&mut table.next), ..Round::default() });
        self.buffered.extend(round.markers.iter().map(|(key, _)| (key.clone(), true)));
        round.last = round.markers.iter().map(|(key, _)| markers::rank(key.as_str())).max();
        round.awaits_deletes = round.markers.iter().any(|(key, _)| markers.is_completion(key.as_str()));
        round.needs_sweep = round.awaits_deletes && is_complete;
        round.needs_sweep
    }

    /// Makes the tables that are being listed wait for a version that the log lacks.
    pub fn await_listed(&mut self, seen: &ScannedObject, is_marker: bool) {
        let key = &seen.key;
        let own = is_marker.then(|| markers::table(key.as_str()));
        let is_in_round = self.buffered.get(key).copied();
        // A marker does not count for the tables inside its own.
        for folder in markers::folders(key.as_str()).filter(|folder| own.is_none_or(|own| folder.len() <= own.len())) {
            let Some(round) = self.round(folder).filter(|round| !round.is_listed) else { continue };
            if own == Some(folder) && is_in_round != Some(true) {
                let rank = markers::rank(key.as_str());
                round.late = Some(round.late.map_or(rank, |late| late.min(rank)));
            }
            if own != Some(folder) || is_in_round.is_none() {
                round.awaited.insert(key.clone(), Awaited::version(seen));
            }
        }
    }

    /// Leaves a listed marker to a later listing. The markers that follow it must wait for that one.
    pub fn skip(&mut self, key: &ObjectKey) {
        let own = markers::table(key.as_str());
        let rank = markers::rank(key.as_str());
        for folder in markers::folders(own) {
            let Some(round) = self.round(folder).filter(|round| !round.is_listed) else { continue };
            if folder == own {
                round.skipped = Some(round.skipped.map_or(rank, |skipped| skipped.min(rank)));
            } else {
                round.has_skipped_inner = true;
            }
        }
    }

    /// Whether a marker follows all those in its table's round, and no outer table's round needs it.
    pub fn follows_round(&self, marker: &ObjectKey) -> bool {
        let own = markers::table(marker.as_str());
        let round = |name: &str| self.tables.get(name)?.round.as_ref().filter(|round| !round.is_listed);
        round(own).is_some_and(|round| round.last < Some(markers::rank(marker.as_str())))
            && markers::folders(own).all(|outer| outer == own || round(outer).is_none())
    }

    pub fn end_listing(&mut self, table: &str) {
        if let Some(round) = self.round(table) {
            round.is_listed = true;
        }
    }

    pub fn can_await(&self, table: &str) -> bool {
        let round = self.tables.get(table).and_then(|table| table.round.as_ref());
        round.is_none_or(|round| round.awaited.len() < MAX_AWAITED)
    }

    /// Makes a table's round wait for a logged key that its listing lacked. Returns whether it has a round.
    pub fn await_delete(&mut self, table: &str, key: &ObjectKey, is_busy: bool) -> bool {
        let Some(round) = self.round(table) else { return false };
        round.awaited.insert(key.clone(), Awaited::absence(is_busy));
        true
    }

    pub fn end_sweep(&mut self, table: &str) {
        if let Some(round) = self.round(table) {
            round.needs_sweep = false;
        }
    }

    /// Whether a `_SUCCESS` in `table` waits for this deleted key of that table.
    pub fn awaits_delete(&self, table: &str, key: &ObjectKey) -> bool {
        markers::folders(key.as_str())
            .take_while(|folder| folder.len() >= table.len())
            .filter_map(|folder| self.tables.get(folder)?.round.as_ref())
            .any(|round| round.awaits_deletes && round.awaited.contains_key(key))
    }

    /// Whether a table's round has a `_SUCCESS`, and not only commits.
    pub fn has_completion(&self, table: &str) -> bool {
        self.tables.get(table).and_then(|table| table.round.as_ref()).is_some_and(|round| round.awaits_deletes)
    }

    /// The tables whose round waits for a key.
    pub fn awaiting(&self, key: &ObjectKey) -> Vec<Box<str>> {
        let awaits = |folder: &&str| {
            let round = self.tables.get(*folder).and_then(|table| table.round.as_ref());
            round.is_some_and(|round| round.awaited.contains_key(key))
        };
        markers::folders(key.as_str()).filter(awaits).map(Box::from).collect()
    }

    pub fn awaited_keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.tables.values().filter_map(|table| table.round.as_ref()).flat_map(|round| round.awaited.keys())
    }

    pub fn awaited(&mut self, table: &str, key: &ObjectKey) -> Option<&mut Awaited> {
        self.round(table)?.awaited.get_mut(key)
    }

    /// Stops a table's round from waiting for a key.
    pub fn dismiss(&mut self, table: &str, key: &ObjectKey) {
        if let Some(round) = self.round(table) {
            round.awaited.remove(key);
        }
    }

    fn round(&mut self, table: &str) -> Option<&mut Round> {
        self.tables.get_mut(table)?.round.as_mut()
    }

    /// Ends a table's round, if it waits for nothing.
    pub fn release(&mut self, name: &str) -> Option<Released> {
        let table = self.tables.get_mut(name)?;
        let mut round =
            table.round.take_if(|round| round.is_listed && !round.needs_sweep && round.awaited.is_empty())?;
        round.markers.sort_by_cached_key(|(key, buffered)| {
            (
                markers::rank(key.as_str()),
                if let Entry::Put(known) = &buffered.entry { known.modified() } else { u64::MAX },
            )
        });
        let mut entries = Vec::new();
        for (key, buffered) in round.markers {
            let rank = markers::rank(key.as_str());
            if round.has_skipped_inner || round.skipped.is_some_and(|skipped| skipped < rank) {
                table.next.push((key, Buffered { is_deferred: false, ..buffered }));
                continue;
            }
            if !buffered.is_deferred && round.late.is_some_and(|late| late < rank) {
                table.next.push((key, Buffered { is_deferred: true, ..buffered }));
                continue;
            }
            self.buffered.remove(&key);
            entries.push(match buffered.entry {
                Entry::Put(known) => CatalogEntry::Put(known.put(key)),
                Entry::Other(entry) => *entry,
            });
        }
        let needs_listing = !table.next.is_empty();
        if !needs_listing {
            self.tables.remove(name);
        }
        Some(Released { entries, needs_listing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{entry, key, seen};

    const FIRST: &str = "t/_delta_log/1.json";
    const SECOND: &str = "t/_delta_log/2.json";

    /// Barriers whose table is being listed for these markers.
    fn listing(names: &[&str]) -> Barriers {
        let mut barriers = Barriers::default();
        for name in names {
            barriers.buffer(key(name), entry(name));
        }
        barriers.begin_round("t/", &CommitMarkers::standard(), true);
        barriers
    }

    #[test]
    fn markers_follow_the_listed_data_by_rank() {
        let mut barriers = listing(&[SECOND, FIRST]);
        assert_eq!(barriers.release("t/"), None);
        barriers.await_listed(&seen("t/data", 1), false);
        barriers.end_listing("t/");
        assert_eq!(barriers.release("t/"), None);
        barriers.dismiss("t/", &key("t/data"));
        let entries = vec![entry(FIRST), entry(SECOND)];
        assert_eq!(barriers.release("t/"), Some(Released { entries, needs_listing: false }));
        assert!(!barriers.has_tables());
    }

    #[test]
    fn marker_after_a_skipped_one_needs_another_round() {
        let mut barriers = listing(&[SECOND]);
        barriers.skip(&key(FIRST));
        barriers.end_listing("t/");
        assert_eq!(barriers.release("t/"), Some(Released { entries: Vec::new(), needs_listing: true }));
        assert!(barriers.contains(&key(SECOND)));
    }

    #[test]
    fn completion_waits_for_the_sweep() {
        let mut barriers = listing(&["t/_SUCCESS"]);
        barriers.end_listing("t/");
        assert_eq!(barriers.release("t/"), None);
        barriers.end_sweep("t/");
        assert_eq!(barriers.release("t/").unwrap().entries, [entry("t/_SUCCESS")]);
    }
}
