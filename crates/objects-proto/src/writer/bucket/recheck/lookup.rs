//! Finds the catalog entries of new suspects while replication continues.
//!
//! A suspect is only a hash of a key, so a *lookup* reads the stored catalog: from where a [`Search`] has found all
//! suspects, or else from its start. Its suspects join the schedule once it has reached the last operation that the
//! subscription has applied. Suspects that are reported meanwhile wait for the next lookup, so frequent reports cannot
//! keep one from finishing.

use std::collections::VecDeque;

use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;

use super::{KeyId, RecheckSchedule, Search, Suspects};

/// How many of the last applied operations are kept for a lookup. Without them it might never reach the end of a
/// catalog that keeps growing.
const MAX_RECENT: usize = 16;

/// An operation of a catalog.
type Position = (LogId, OpSeq);

fn position(operation: &Operation) -> Position {
    (operation.log(), operation.seq())
}

fn observe(schedule: &mut RecheckSchedule, operation: &Operation, id_of: &impl Fn(&ObjectKey) -> KeyId) {
    schedule.observe(operation.log(), operation.before().items, operation.entries(), id_of);
}

#[derive(Debug)]
struct Lookup {
    schedule: RecheckSchedule,
    /// The last operation that `schedule` has observed.
    end: Option<Position>,
    /// The last commit that was read: its catalog, and its sequence in the state stream.
    cursor: Option<(LogId, u64)>,
    recent: VecDeque<Operation>,
}

/// All suspects of one subscription.
#[derive(Debug, Default)]
pub struct Rechecks {
    /// The suspects whose entries are known.
    pub schedule: RecheckSchedule,
    /// The last operation that the subscription has applied.
    applied: Option<Position>,
    lookup: Option<Lookup>,
    /// The suspects for the next lookup.
    waiting: Suspects,
}

impl Rechecks {
    /// For a catalog that was just loaded. Its last operation is `applied`, in an epoch with this `scope`.
    pub fn new(
        suspects: Suspects,
        follows_deletes: bool,
        applied: Option<(LogId, OpSeq)>,
        scope: Option<&str>,
    ) -> Self {
        let mut schedule = RecheckSchedule::new(&Suspects::default(), follows_deletes);
        schedule.scope = applied.zip(scope).map(|((log, _), scope)| (log, scope.to_owned()));
        Self { schedule, applied, lookup: None, waiting: suspects }
    }

    /// Whether some suspects are not scheduled yet. Their lookup needs the older epochs too.
    pub fn has_unscheduled(&self) -> bool {
        self.lookup.is_some() || !self.waiting.keys.is_empty()
    }

    pub fn is_suspect(&self, id: KeyId) -> bool {
        self.schedule.watched.contains_key(&id)
            || self.waiting.keys.contains_key(&id)
            || self.lookup.as_ref().is_some_and(|lookup| lookup.schedule.watched.contains_key(&id))
    }

    /// Takes the reports in the stored list, and returns what to store.
    pub fn merge(&mut self, stored: &Suspects, now_ms: u64) -> Suspects {
        let merged = self.schedule.merge(stored, now_ms);
        let in_lookup =
            |id: &KeyId| self.lookup.as_ref().is_some_and(|lookup| lookup.schedule.watched.contains_key(id));
        let mut waiting = merged.clone();
        waiting.keys.retain(|id, _| !self.schedule.watched.contains_key(id) && !in_lookup(id));
        self.waiting = waiting;
        merged
    }

    /// Takes the next operations that the subscription has applied.
    pub fn apply(&mut self, operations: &[Operation], id_of: impl Fn(&ObjectKey) -> KeyId) {
        for operation in operations {
            observe(&mut self.schedule, operation, &id_of);
            self.applied = Some(position(operation));
            if let Some(lookup) = &mut self.lookup {
                if lookup.recent.len() == MAX_RECENT {
                    lookup.recent.pop_front();
                }
                lookup.recent.push_back(operation.clone());
            }
        }
    }

    /// Starts a lookup for the suspects that wait, unless one is running.
    pub fn begin_lookup(&mut self) {
        if self.lookup.is_none() && !self.waiting.keys.is_empty() {
            let schedule = RecheckSchedule::new(&std::mem::take(&mut self.waiting), self.schedule.follows_deletes);
            self.lookup = Some(Lookup { schedule, end: None, cursor: None, recent: VecDeque::new() });
            self.end_lookup_if_done();
        }
    }

    pub fn is_looking_up(&self) -> bool {
        self.lookup.is_some()
    }

    /// A search for the suspects of the lookup, unless that has begun to read.
    pub fn begin_search(&self) -> Option<Search> {
        let lookup = self.lookup.as_ref().filter(|lookup| lookup.cursor.is_none())?;
        let (log, last) = self.applied?;
        Some(Search::new(log, last, lookup.schedule.watched.keys().copied().collect()))
    }

    /// Lets the lookup skip what precedes the search's start, if that is in the current epoch.
    pub fn end_search(&mut self, search: &Search) {
        if let Some(lookup) = &mut self.lookup
            && let Some(start) = search.start()
            && self.applied.is_some_and(|(log, _)| log == search.log())
        {
            lookup.cursor = Some((search.log(), start - 1));
            lookup.schedule.scope.clone_from(&self.schedule.scope);
        }
    }

    /// The last commit that the lookup has read: its catalog, and its sequence in the state stream.
    pub fn cursor(&self) -> Option<(LogId, u64)> {
        self.lookup.as_ref()?.cursor
    }

    /// Passes the stored commit with sequence `seq` to the lookup. Older catalogs come first. Repeats are skipped.
    pub fn read(&mut self, seq: u64, operations: &[Operation], id_of: impl Fn(&ObjectKey) -> KeyId) {
        for operation in operations {
            let Some(lookup) = &mut self.lookup else { return };
            if lookup.end.is_some_and(|(log, last)| log == operation.log() && operation.seq() <= last) {
                continue;
            }
            observe(&mut lookup.schedule, operation, &id_of);
            lookup.cursor = Some((operation.log(), seq));
            let mut end = position(operation);
            for recent in &lookup.recent {
                if position(recent) == (end.0, end.1.next()) {
                    observe(&mut lookup.schedule, recent, &id_of);
                    end = position(recent);
                }
            }
            lookup.end = Some(end);
            self.end_lookup_if_done();
        }
    }

    fn end_lookup_if_done(&mut self) {
        if let Some(Lookup { mut schedule, .. }) = self.lookup.take_if(|lookup| lookup.end == self.applied) {
            self.schedule.watched.append(&mut schedule.watched);
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::catalog::scope::ScopeMark;
    use rhio_core::log::catalog::{Catalog, CatalogEntry};
    use rhio_core::log::total::Total;
    use rhio_core::log::writer::Writer;

    use super::super::{Mutation, RECHECK_WINDOW_MS};
    use super::*;
    use crate::fixtures::{put_entry, signer};

    fn id_of(key: &ObjectKey) -> KeyId {
        key.as_str().len() as u64
    }

    /// One operation for each entry.
    fn signed(log: u8, entries: impl IntoIterator<Item = CatalogEntry>) -> Vec<Operation> {
        let mut writer = Writer::new(signer(), LogId::from_bytes([log; 32]), None, Total::default());
        let sign = |entry| {
            writer.stage(Catalog::new(vec![entry]).unwrap(), 7);
            writer.appended().unwrap()
        };
        entries.into_iter().map(sign).collect()
    }

    fn suspects(ids: &[KeyId]) -> Suspects {
        let mut suspects = Suspects::default();
        suspects.report(ids.iter().copied().map(Mutation::Write), 1);
        suspects
    }

    /// Each due suspect, with its entry and whether that is a put.
    fn due(rechecks: &Rechecks) -> Vec<(KeyId, u64, bool)> {
        let due = rechecks.schedule.due(1, 9, |_| true);
        due.iter().map(|check| (check.id, check.expected.entry, check.expected.put.is_some())).collect()
    }

    #[test]
    fn a_lookup_catches_up_with_a_growing_catalog_and_schedules_nothing_before() {
        let old = signed(1, [put_entry("a"), put_entry("bb")]);
        let new = signed(2, [CatalogEntry::Complete].into_iter().chain((0..40).map(|_| put_entry("a"))));
        let mut rechecks = Rechecks::new(suspects(&[1, 2]), true, old.last().map(position), None);
        rechecks.begin_lookup();
        rechecks.apply(&new, id_of);
        rechecks.read(5, &old, id_of);
        let unread = new.len() - MAX_RECENT - 1;
        for _ in 0..2 {
            rechecks.read(6, &new[..unread], id_of);
        }
        assert_eq!((due(&rechecks), rechecks.cursor()), (vec![], Some((new[0].log(), 6))));
        assert_eq!(rechecks.merge(&suspects(&[1, 2]), 2 * RECHECK_WINDOW_MS), suspects(&[1, 2]), "none expires");
        rechecks.read(7, &new[unread..=unread], id_of);
        assert_eq!((due(&rechecks), rechecks.has_unscheduled()), (vec![(1, 40, true), (2, 0, false)], false));
    }

    #[test]
    fn a_lookup_starts_where_a_search_has_found_every_applied_suspect_and_knows_the_scope() {
        let old = signed(
            1,
            [ScopeMark::Begin("s").entry(), put_entry("a"), put_entry("bb"), put_entry("bb"), put_entry("a")],
        );
        let mut rechecks = Rechecks::new(suspects(&[1, 2]), true, Some(position(&old[3])), Some("s"));
        rechecks.begin_lookup();
        let mut search = rechecks.begin_search().unwrap();
        search.read(30, &old[2..], id_of);
        assert_eq!(search.start(), None, "the last entry is not applied yet");
        search.read(20, &old[1..2], id_of);
        rechecks.end_search(&search);
        assert_eq!(rechecks.cursor(), Some((old[0].log(), 19)));
        rechecks.read(20, &old[1..], id_of);
        assert_eq!(due(&rechecks), [(1, 1, true), (2, 3, true)]);

        // Only an epoch of the same scope deletes what it omits.
        rechecks.apply(&signed(2, [ScopeMark::Begin("s").entry(), ScopeMark::End("s").entry()]), id_of);
        assert_eq!(due(&rechecks), [(1, 1, false), (2, 1, false)]);
    }

    #[test]
    fn a_report_during_a_lookup_waits_for_the_next() {
        let log = signed(1, [put_entry("a"), put_entry("bb"), put_entry("a")]);
        let mut rechecks = Rechecks::new(suspects(&[1]), true, Some(position(&log[1])), None);
        rechecks.begin_lookup();
        rechecks.merge(&suspects(&[1, 2]), 1);
        // The last operation is stored, and not applied yet.
        rechecks.read(1, &log, id_of);
        assert_eq!((due(&rechecks), rechecks.has_unscheduled()), (vec![(1, 0, true)], true));
        rechecks.begin_lookup();
        rechecks.apply(&log[2..], id_of);
        assert_eq!(due(&rechecks), [(1, 2, true)]);
        rechecks.read(1, &log, id_of);
        assert_eq!((due(&rechecks), rechecks.has_unscheduled()), (vec![(1, 2, true), (2, 1, true)], false));
    }
}
