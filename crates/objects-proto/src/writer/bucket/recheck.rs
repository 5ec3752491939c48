//! Decides when to recheck a key that an earlier leader may still write, and whether to repair it.
//!
//! S3 has no fencing token, so a request can take effect long after its sender has lost the lease. Each key that was in
//! flight is checked with backoff for an hour, and compared with the catalog's latest entry for it.

use std::collections::BTreeMap;

pub use lookup::Rechecks;
use rhio_core::backoff::Backoff;
use rhio_core::id::LogId;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::ObjectKey;
pub use search::Search;
use serde::{Deserialize, Serialize};

use super::existing::{DestinationObject, ObjectCheck, ObjectCheckResults, ObjectOrigin};
use crate::moves;

mod lookup;
mod search;

/// How long a key is rechecked. Servers reject a signed request once it is 15 minutes old.
pub const RECHECK_WINDOW_MS: u64 = 60 * 60 * 1_000;
const MIN_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 120_000;
/// The oldest suspects beyond this many are dropped.
const MAX_SUSPECTS: usize = 4_096;

/// A hash of a destination key. It bounds the size of the records that list keys.
pub type KeyId = u64;

/// A request that changes an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mutation {
    /// A PUT, a copy, or the completion of a multipart upload.
    Write(KeyId),
    Delete(KeyId),
}

/// A key that a late request may still change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// When it was last reported, in milliseconds since the Unix epoch.
    pub since: u64,
    pub may_delete: bool,
    /// The subscription's settings have changed since, so it may have kept the object of a delete on purpose.
    #[serde(default)]
    pub may_be_kept: bool,
}

/// The suspects of one subscription, as they are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspects {
    keys: BTreeMap<KeyId, Suspect>,
    /// A digest of the settings that decide which deletes apply.
    #[serde(default)]
    settings: Option<u64>,
}

impl Suspects {
    /// Adds requests with an unknown outcome. A key that is listed already starts its window again.
    pub fn report(&mut self, mutations: impl IntoIterator<Item = Mutation>, now_ms: u64) {
        for mutation in mutations {
            let (Mutation::Write(id) | Mutation::Delete(id)) = mutation;
            let suspect = self.keys.entry(id).or_insert(Suspect { since: 0, may_delete: false, may_be_kept: false });
            // The leader notices a report by a changed time, whatever the reporter's clock says.
            suspect.since = now_ms.max(suspect.since.saturating_add(1));
            suspect.may_delete |= matches!(mutation, Mutation::Delete(_));
            suspect.may_be_kept = false;
        }
        if let Some(excess) = self.keys.len().checked_sub(MAX_SUSPECTS) {
            let mut by_age: Vec<_> = self.keys.iter().map(|(id, suspect)| (suspect.since, *id)).collect();
            by_age.sort_unstable();
            for (_, id) in by_age.into_iter().take(excess) {
                self.keys.remove(&id);
            }
        }
    }

    /// Takes the digest of the settings under which the next entries are applied.
    pub fn set_settings(&mut self, settings: u64) {
        if !self.keys.is_empty() && self.settings.replace(settings).is_some_and(|before| before != settings) {
            self.keys.values_mut().for_each(|suspect| suspect.may_be_kept = true);
        }
    }
}

/// The catalog's latest entry for a suspect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedEntry {
    /// The author's key.
    pub key: ObjectKey,
    pub log: LogId,
    /// The entry's index.
    pub entry: u64,
    /// `None` if the author has deleted the object.
    pub put: Option<Put>,
}

/// What a late request has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateWriteDamage {
    /// An older version has replaced the current one.
    Outdated,
    /// The current version was deleted.
    Missing,
    /// A deleted object is back.
    Resurrected,
}

impl LateWriteDamage {
    /// Its name in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Outdated => "outdated",
            Self::Missing => "missing",
            Self::Resurrected => "resurrected",
        }
    }
}

/// A check that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recheck {
    pub id: KeyId,
    /// What the bucket should have.
    pub expected: ExpectedEntry,
    may_delete: bool,
    may_be_kept: bool,
    started: u64,
}

impl Recheck {
    /// The key has no object. Applications may delete replicas, so that counts only if a delete was in flight.
    pub fn on_absent(&self) -> Option<LateWriteDamage> {
        (self.expected.put.is_some() && self.may_delete).then_some(LateWriteDamage::Missing)
    }

    /// The key has an object. Only an unmodified replica of this author is ever repaired.
    pub fn on_existing(
        &self,
        existing: &DestinationObject,
        evidence: &ObjectCheckResults,
    ) -> Result<Option<LateWriteDamage>, ObjectCheck> {
        let damage = match &self.expected.put {
            Some(put) if existing.is_same_version(put.size) => return Ok(None),
            Some(_) => LateWriteDamage::Outdated,
            None if self.may_be_kept => return Ok(None),
            None => LateWriteDamage::Resurrected,
        };
        let is_authors = matches!(existing.origin, ObjectOrigin::ThisKey { same_author: true, .. });
        Ok((is_authors && existing.is_replica(evidence)?).then_some(damage))
    }
}

#[derive(Debug)]
struct Watched {
    suspect: Suspect,
    expected: Option<ExpectedEntry>,
    /// The scope of the catalog that `expected` is from.
    scope: Option<String>,
    due: u64,
    backoff: u64,
    /// Its last check has passed, after the window.
    is_done: bool,
}

impl Watched {
    fn reset_backoff(&mut self) {
        (self.due, self.backoff) = (0, MIN_BACKOFF_MS);
    }

    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.suspect.since.saturating_add(RECHECK_WINDOW_MS)
    }
}

/// The schedule of one subscription's checks.
#[derive(Debug, Default)]
pub struct RecheckSchedule {
    watched: BTreeMap<KeyId, Watched>,
    follows_deletes: bool,
    /// The catalog that is being observed, and its scope.
    scope: Option<(LogId, String)>,
}

impl RecheckSchedule {
    /// Every suspect is due once the catalog has been [observed](Self::observe).
    pub fn new(suspects: &Suspects, follows_deletes: bool) -> Self {
        let watch =
            |suspect| Watched { suspect, expected: None, scope: None, due: 0, backoff: MIN_BACKOFF_MS, is_done: false };
        let watched = suspects.keys.iter().map(|(id, suspect)| (*id, watch(*suspect))).collect();
        Self { watched, follows_deletes, scope: None }
    }

    /// Takes consecutive catalog entries, from index `first`. Older catalogs come first.
    pub fn observe(&mut self, log: LogId, first: u64, entries: &[CatalogEntry], id_of: impl Fn(&ObjectKey) -> KeyId) {
        // Without suspects only the scope matters, whose mark is an epoch's first entry.
        let relevant = if self.watched.is_empty() { 1 } else { entries.len() };
        self.scope.take_if(|(of, _)| *of != log);
        for (index, entry) in (first..).zip(entries).take(relevant) {
            match (entry, ScopeMark::of(entry)) {
                (_, Some(ScopeMark::Begin(scope))) => self.scope = Some((log, scope.to_owned())),
                (_, Some(ScopeMark::End(scope))) => self.complete(log, index, Some(scope)),
                (CatalogEntry::Complete, _) => self.complete(log, index, None),
                (CatalogEntry::Put(put), _) => self.expect(id_of(&put.key), log, index, &put.key, Some(put)),
                (CatalogEntry::Delete(key), _) => self.expect(id_of(key), log, index, key, None),
                // Whatever the bucket has stays until the author can read the object.
                (CatalogEntry::Unread(unread), _) => {
                    let is_hidden = |old: &mut ExpectedEntry| {
                        let rest = unread.place().and_then(|place| old.key.as_str().strip_prefix(place));
                        old.key == unread.key
                            || old.log != log && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                    };
                    self.watched.values_mut().for_each(|watched| drop(watched.expected.take_if(is_hidden)));
                }
            }
        }
    }

    fn expect(&mut self, id: KeyId, log: LogId, entry: u64, key: &ObjectKey, put: Option<&Put>) {
        let Some(watched) = self.watched.get_mut(&id) else { return };
        let expected = ExpectedEntry { key: key.clone(), log, entry, put: put.cloned() };
        watched.expected = (put.is_some() || self.follows_deletes).then_some(expected);
        watched.scope = self.scope.as_ref().map(|(_, scope)| scope.clone());
        watched.reset_backoff();
    }

    /// A complete catalog deletes what it has not repeated from an older one of the same scope.
    fn complete(&mut self, log: LogId, entry: u64, scope: Option<&str>) {
        for watched in self.watched.values_mut() {
            let Some(old) = watched.expected.take_if(|old| old.log != log) else { continue };
            if self.follows_deletes && moves::is_deleted_by_omission(watched.scope.as_deref(), scope) {
                watched.expected = Some(ExpectedEntry { log, entry, put: None, ..old });
                watched.reset_backoff();
            }
        }
    }

    /// Up to `max` checks that are due, the most overdue first. `is_idle`: the entry is applied, and no task has its key.
    pub fn due(&self, now_ms: u64, max: usize, is_idle: impl Fn(&ExpectedEntry) -> bool) -> Vec<Recheck> {
        let due = self.watched.iter().filter(|(_, watched)| !watched.is_done && watched.due <= now_ms);
        let mut due: Vec<_> = due.filter(|(_, watched)| watched.expected.as_ref().is_some_and(&is_idle)).collect();
        due.sort_by_key(|(_, watched)| watched.due);
        let check = |(id, watched): (&KeyId, &Watched)| {
            let expected = watched.expected.clone()?;
            let Suspect { may_delete, may_be_kept, .. } = watched.suspect;
            Some(Recheck { id: *id, expected, may_delete, may_be_kept, started: now_ms })
        };
        due.into_iter().take(max).filter_map(check).collect()
    }

    /// A check has found the key intact, or has repaired it.
    pub fn passed(&mut self, check: &Recheck, repaired: Option<LateWriteDamage>, now_ms: u64) {
        self.failed(check, now_ms);
        let Some(watched) = self.watched.get_mut(&check.id) else { return };
        // A delete takes effect once. Any further one is an application's.
        watched.suspect.may_delete &= repaired != Some(LateWriteDamage::Missing);
        watched.is_done = watched.is_expired(check.started);
    }

    /// A check has failed, and is retried with backoff.
    pub fn failed(&mut self, check: &Recheck, now_ms: u64) {
        let watched = self.watched.get_mut(&check.id);
        if let Some(watched) = watched.filter(|watched| watched.expected.as_ref() == Some(&check.expected)) {
            watched.due = now_ms.saturating_add(watched.backoff);
            watched.backoff = Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).after(watched.backoff);
        }
    }

    /// Takes the reports in the stored list, and returns what to store. That includes the keys that it does not watch.
    fn merge(&mut self, stored: &Suspects, now_ms: u64) -> Suspects {
        let mut keys = BTreeMap::new();
        for (id, suspect) in &stored.keys {
            let Some(watched) = self.watched.get_mut(id) else {
                keys.insert(*id, *suspect);
                continue;
            };
            if watched.suspect.since != suspect.since {
                (watched.suspect, watched.is_done) = (*suspect, false);
                watched.reset_backoff();
            }
            if !watched.is_done && (watched.expected.is_some() || !watched.is_expired(now_ms)) {
                keys.insert(*id, watched.suspect);
            }
        }
        self.watched.retain(|id, _| keys.contains_key(id));
        Suspects { settings: stored.settings.filter(|_| !keys.is_empty()), keys }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::BlobHash;
    use rhio_core::log::catalog::Unread;

    use super::*;

    const OLD: LogId = LogId::from_bytes([1; 32]);
    const NEW: LogId = LogId::from_bytes([2; 32]);

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(name).unwrap()
    }

    fn id_of(key: &ObjectKey) -> KeyId {
        key.as_str().len() as u64
    }

    fn put(name: &str) -> CatalogEntry {
        let (hash, etag, attributes) = (BlobHash::from_bytes([0; 32]), String::new(), Default::default());
        CatalogEntry::Put(Put { key: key(name), size: 5, hash, etag, modified: 0, attributes })
    }

    fn watching(mutation: Mutation, follows_deletes: bool, entries: &[CatalogEntry]) -> (Suspects, RecheckSchedule) {
        let mut suspects = Suspects::default();
        suspects.report([mutation], 1);
        let mut rechecks = RecheckSchedule::new(&suspects, follows_deletes);
        rechecks.observe(OLD, 0, entries, id_of);
        (suspects, rechecks)
    }

    fn next(rechecks: &RecheckSchedule, now: u64) -> Option<Recheck> {
        rechecks.due(now, 1, |_| true).pop()
    }

    #[test]
    fn checks_back_off_restart_on_news_and_end_after_the_window() {
        let (mut stored, mut rechecks) = watching(Mutation::Write(1), true, &[put("a"), put("other")]);
        assert_eq!(rechecks.due(1, 9, |_| false), []);
        let mut times = Vec::new();
        for now in (1..2 * RECHECK_WINDOW_MS).step_by(1_000) {
            if now == 20_001 {
                rechecks.observe(OLD, 2, &[put("a")], id_of);
            } else if now == 40_001 {
                stored.report([Mutation::Write(1)], now);
            }
            stored = rechecks.merge(&stored, now);
            if let Some(check) = next(&rechecks, now) {
                times.push(now / 1_000);
                rechecks.passed(&check, None, now);
            }
        }
        assert_eq!(times[..12], [0, 1, 3, 7, 15, 20, 21, 23, 27, 35, 40, 41]);
        assert!(times.len() < 50 && times.last() >= Some(&3_640), "{times:?}");
        assert_eq!(stored, Suspects::default());
        stored.report([Mutation::Write(1)], 0);
        assert_eq!(rechecks.merge(&stored, 0), stored);
    }

    #[test]
    fn only_a_delete_in_flight_restores_an_object_and_only_once() {
        let (_, rechecks) = watching(Mutation::Write(1), true, &[put("a")]);
        assert_eq!(next(&rechecks, 1).unwrap().on_absent(), None);
        let (stored, mut rechecks) = watching(Mutation::Delete(1), true, &[put("a")]);
        let check = next(&rechecks, 1).unwrap();
        assert_eq!(check.on_absent(), Some(LateWriteDamage::Missing));
        rechecks.passed(&check, Some(LateWriteDamage::Missing), 1);
        let mut successor = RecheckSchedule::new(&rechecks.merge(&stored, 1), true);
        successor.observe(OLD, 0, &[put("a")], id_of);
        assert_eq!(next(&successor, 1).unwrap().on_absent(), None);
    }

    #[test]
    fn only_an_unmodified_replica_of_the_author_is_repaired() {
        let replica = |same_author, same_hash| ObjectOrigin::ThisKey { same_author, same_hash, same_attributes: true };
        let judge = |entry: &CatalogEntry, origin, is_unmodified| {
            let check = next(&watching(Mutation::Write(1), true, std::slice::from_ref(entry)).1, 1).unwrap();
            let existing =
                DestinationObject { origin, size: 5, has_written_etag: Some(is_unmodified), is_published: false };
            let mut evidence = ObjectCheckResults::default();
            loop {
                match check.on_existing(&existing, &evidence) {
                    Ok(damage) => return damage,
                    Err(check) => evidence.record(check, false),
                }
            }
        };
        for (entry, damage) in
            [(put("a"), LateWriteDamage::Outdated), (CatalogEntry::Delete(key("a")), LateWriteDamage::Resurrected)]
        {
            assert_eq!(judge(&entry, replica(true, false), true), Some(damage));
            assert_eq!(judge(&entry, replica(true, false), false), None);
            for origin in [ObjectOrigin::None, ObjectOrigin::OtherKey, replica(false, false)] {
                assert_eq!(judge(&entry, origin, true), None);
            }
        }
        assert_eq!(judge(&put("a"), replica(true, true), true), None);
    }

    #[test]
    fn a_deleted_replica_stays_if_the_settings_changed_since_the_report() {
        let origin = ObjectOrigin::ThisKey { same_author: true, same_hash: false, same_attributes: true };
        let existing = DestinationObject { origin, size: 5, has_written_etag: Some(true), is_published: false };
        let mut evidence = ObjectCheckResults::default();
        evidence.record(ObjectCheck::KeepsStaleMetadata, false);
        let judge = |suspects: &Suspects| {
            let mut rechecks = RecheckSchedule::new(suspects, true);
            rechecks.observe(OLD, 0, &[CatalogEntry::Delete(key("a"))], id_of);
            next(&rechecks, 1).unwrap().on_existing(&existing, &evidence).unwrap()
        };
        let mut suspects = Suspects::default();
        suspects.report([Mutation::Write(1)], 1);
        suspects.set_settings(1);
        suspects.set_settings(1);
        assert_eq!(judge(&suspects), Some(LateWriteDamage::Resurrected));
        suspects.set_settings(2);
        assert_eq!(judge(&suspects), None);
        suspects.report([Mutation::Write(1)], 2);
        assert_eq!(judge(&suspects), Some(LateWriteDamage::Resurrected));
    }

    #[test]
    fn a_new_catalog_deletes_what_it_omits_within_its_scope() {
        let hidden = CatalogEntry::Unread(Unread::hidden("d", "link").unwrap());
        let (begin, end) = (|scope| ScopeMark::Begin(scope).entry(), |scope| ScopeMark::End(scope).entry());
        for (follows_deletes, entries, is_present) in [
            (true, vec![CatalogEntry::Complete], Some(false)),
            (true, vec![put("d/a"), CatalogEntry::Complete], Some(true)),
            (true, vec![hidden, CatalogEntry::Complete], None),
            (true, vec![begin("x"), end("x")], Some(false)),
            (true, vec![begin("y"), end("y")], None),
            (false, vec![CatalogEntry::Complete], None),
            (false, vec![CatalogEntry::Delete(key("d/a"))], None),
        ] {
            let (_, mut rechecks) = watching(Mutation::Write(3), follows_deletes, &[begin("x"), put("d/a")]);
            rechecks.observe(NEW, 0, &entries, id_of);
            assert_eq!(next(&rechecks, 1).map(|check| check.expected.put.is_some()), is_present, "{entries:?}");
        }
    }

    #[test]
    fn the_oldest_suspects_are_dropped() {
        let mut suspects = Suspects::default();
        suspects.report([Mutation::Write(u64::MAX)], 1);
        suspects.report((0..MAX_SUSPECTS as u64).map(Mutation::Write), 2);
        assert!(suspects.keys.len() == MAX_SUSPECTS && !suspects.keys.contains_key(&u64::MAX));
    }
}
