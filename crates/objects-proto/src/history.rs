//! Replays an author's catalogs up to a time, for `rhio restore`.
//!
//! A replay keeps as many keys as fit into its memory, the lowest of its range. Another one continues with the rest.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use rhio_core::codec::Decoder;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put, put_entry, read_entry};
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey};

use super::moves;

/// What the map and the allocator add to each key and its entry, in bytes.
const KEY_OVERHEAD: usize = 112;

/// What the author had published under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Version {
    Known(Put),
    /// It has vanished at an age at which that counts as a move. It exists only if a subscriber stores it.
    Vanished(Put),
    /// The author could not read it, for this reason.
    Unreadable(String),
}

/// Why the catalogs do not describe the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incomplete {
    /// No listing of the whole bucket has ended yet.
    TooEarly,
    /// Entries are missing, and no whole epoch follows them.
    Gap,
}

/// An entry. Encoded, it takes a fraction of the memory.
#[derive(PartialEq, Eq)]
struct Encoded(Box<[u8]>);

impl Encoded {
    fn new(entry: &CatalogEntry) -> Self {
        let mut encoded = BytesMut::new();
        put_entry(&mut encoded, entry);
        Self(encoded[..].into())
    }

    fn into_version(self) -> Version {
        match read_entry(&mut Decoder::new(self.0.into())) {
            Ok(CatalogEntry::Put(put)) => Version::Known(put),
            Ok(CatalogEntry::Unread(unread)) => Version::Unreadable(unread.reason),
            Ok(CatalogEntry::Delete(_) | CatalogEntry::Complete) | Err(_) => {
                Version::Unreadable("its catalog entry is invalid".to_owned())
            }
        }
    }
}

/// What the marks of a version prove, in rising order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Proof {
    #[default]
    None,
    /// It was moved or deleted.
    Vanished,
    /// The named nodes have confirmed their copies.
    Stored,
}

/// A version that a restore includes.
struct Listed {
    entry: Encoded,
    has_vanished: bool,
}

impl Listed {
    fn into_version(self) -> Version {
        match self.entry.into_version() {
            Version::Known(put) if self.has_vanished => Version::Vanished(put),
            version => version,
        }
    }
}

/// What exists of a key.
#[derive(Default)]
struct Versions {
    /// Its last entry, unless that is a delete.
    latest: Option<Encoded>,
    /// The index of the last epoch that had it.
    epoch: usize,
    /// The author has moved `latest`.
    is_moved: bool,
    /// It outlasts `is_moved` if `latest` is published again, as when its delete takes effect late.
    proof: Proof,
    /// The earlier versions that the author has moved.
    moved: Vec<Listed>,
}

impl Versions {
    fn footprint(&self, key: &ObjectKey) -> usize {
        let entries = self.latest.iter().chain(self.moved.iter().map(|it| &it.entry));
        entries.map(|entry| KEY_OVERHEAD + key.as_str().len() + entry.0.len()).sum()
    }

    fn is_empty(&self) -> bool {
        self.latest.is_none() && self.moved.is_empty()
    }

    fn has_vanished(&self) -> bool {
        self.is_moved && self.proof == Proof::Vanished
    }

    /// Each earlier write is listed under its second key. That has the time too if another write had the same content.
    fn into_list(mut self, key: ObjectKey) -> impl Iterator<Item = (ObjectKey, Listed)> {
        let has_vanished = self.has_vanished();
        self.moved.sort_by_key(|it| it.has_vanished);
        let mut first_writes = BTreeMap::new();
        let mut moved = BTreeMap::new();
        for Listed { entry, has_vanished } in self.moved {
            let Version::Known(put) = entry.into_version() else { continue };
            let is_repeated = *first_writes.entry(put.hash).or_insert(put.modified) != put.modified;
            // A copy with its content does not show that it has arrived.
            if is_repeated && has_vanished {
                continue;
            }
            let time = is_repeated.then(|| {
                put.attributes.get(MTIME_ATTRIBUTE).map_or_else(|| put.modified.to_string(), moves::time_digits)
            });
            let second_key = ObjectKey::new(moves::second_key(key.as_str(), &put.hash, time.as_deref()));
            let Ok(key) = second_key.or_else(|_| ObjectKey::new(put.hash.to_string())) else { continue };
            let entry = Encoded::new(&CatalogEntry::Put(Put { key: key.clone(), ..put }));
            moved.entry(key).or_insert(Listed { entry, has_vanished });
        }
        moved.into_iter().chain(self.latest.map(|entry| (key, Listed { entry, has_vanished })))
    }
}

pub struct Page {
    versions: BTreeMap<ObjectKey, Versions>,
    /// The first key of the next replay.
    pub next: Option<ObjectKey>,
}

impl Page {
    pub fn into_versions(self) -> impl ExactSizeIterator<Item = (ObjectKey, Version)> {
        let entries: Vec<_> = self.versions.into_iter().flat_map(|(key, versions)| versions.into_list(key)).collect();
        entries.into_iter().map(|(key, listed)| (key, listed.into_version()))
    }
}

pub struct Replay {
    from: Option<ObjectKey>,
    /// Keys from this one on did not fit.
    ceiling: Option<ObjectKey>,
    max_bytes: usize,
    versions: BTreeMap<ObjectKey, Versions>,
    /// The footprint of `versions`.
    bytes: usize,
    scopes: Vec<Option<String>>,
    /// The paths that the author could not inspect in this epoch.
    hidden: BTreeSet<String>,
    has_ended: bool,
    incomplete: Option<Incomplete>,
}

impl Replay {
    /// It keeps one key even if that exceeds `max_bytes`.
    pub fn new(from: Option<ObjectKey>, max_bytes: usize) -> Self {
        Self {
            from,
            ceiling: None,
            max_bytes,
            versions: BTreeMap::new(),
            bytes: 0,
            scopes: Vec::new(),
            hidden: BTreeSet::new(),
            has_ended: false,
            incomplete: Some(Incomplete::TooEarly),
        }
    }

    pub fn begin_epoch(&mut self) {
        self.scopes.push(None);
        self.hidden.clear();
        self.has_ended = false;
    }

    /// The rest of the epoch is missing.
    pub fn skip_epoch(&mut self) {
        self.incomplete = Some(Incomplete::Gap);
    }

    /// Applies the epoch's next entry.
    pub fn apply(&mut self, entry: &CatalogEntry, is_wanted: impl Fn(&ObjectKey) -> bool) {
        match (entry, ScopeMark::of(entry)) {
            (_, Some(ScopeMark::Begin(scope))) => {
                self.scopes.last_mut().into_iter().for_each(|it| *it = Some(scope.into()))
            }
            (_, Some(ScopeMark::End(scope))) => self.end_listing(Some(scope)),
            (CatalogEntry::Complete, _) => self.end_listing(None),
            (CatalogEntry::Unread(unread), _) if unread.place().is_some() => {
                self.hidden.extend(unread.place().map(str::to_owned));
            }
            _ if !entry.key().is_some_and(is_wanted) => {}
            (CatalogEntry::Delete(key), _) => self.replace(key, None),
            // A moved object still exists, at the subscribers.
            (CatalogEntry::Unread(unread), _) if moves::marked(entry).is_some() => {
                let proof = if moves::is_presumed(unread) { Proof::Vanished } else { Proof::Stored };
                if let Some(versions) = self.versions.get_mut(&unread.key) {
                    versions.is_moved = true;
                    versions.proof = versions.proof.max(proof);
                }
            }
            (CatalogEntry::Put(put), _) => self.replace(&put.key, Some(Encoded::new(entry))),
            (CatalogEntry::Unread(unread), _) => self.replace(&unread.key, Some(Encoded::new(entry))),
        }
    }

    fn replace(&mut self, key: &ObjectKey, latest: Option<Encoded>) {
        if self.from.as_ref().is_some_and(|from| key < from) || self.ceiling.as_ref().is_some_and(|it| key >= it) {
            return;
        }
        let epoch = self.scopes.len().saturating_sub(1);
        let before = self.versions.remove(key).unwrap_or_default();
        self.bytes -= before.footprint(key);
        // The end of an earlier epoch, with the mark, may be missing.
        let is_move_epoch =
            |at: usize| self.scopes.get(at).and_then(Option::as_deref).is_some_and(moves::is_move_scope);
        let has_moved =
            before.is_moved || before.epoch != epoch && [before.epoch, epoch].into_iter().any(is_move_epoch);
        let has_vanished = before.has_vanished();
        let is_repeated = latest == before.latest;
        let proof = if is_repeated { before.proof } else { Proof::None };
        let mut moved = before.moved;
        moved.extend(before.latest.filter(|_| has_moved && !is_repeated).map(|entry| Listed { entry, has_vanished }));
        let versions = Versions { latest, epoch, is_moved: false, proof, moved };
        self.bytes += versions.footprint(key);
        self.versions.extend((!versions.is_empty()).then(|| (key.clone(), versions)));
        while self.bytes > self.max_bytes
            && self.versions.len() > 1
            && let Some((last, latest)) = self.versions.pop_last()
        {
            self.bytes -= latest.footprint(&last);
            self.ceiling = Some(last);
        }
    }

    /// Drops the keys that the epoch deletes by leaving them out. Only its first end has that effect.
    fn end_listing(&mut self, scope: Option<&str>) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        let Self { versions, scopes, hidden, .. } = self;
        let is_hidden = |key: &str| {
            hidden.contains(key)
                || key.match_indices('/').any(|(end, _)| key.get(..end).is_some_and(|it| hidden.contains(it)))
        };
        versions.retain(|key, it| {
            let last = scopes.get(it.epoch).and_then(Option::as_deref);
            if it.epoch + 1 < scopes.len() && moves::is_deleted_by_omission(last, scope) && !is_hidden(key.as_str()) {
                it.latest = None;
            }
            !it.is_empty()
        });
        self.bytes = self.versions.iter().map(|(key, latest)| latest.footprint(key)).sum();
        self.incomplete = None;
    }

    pub fn finish(self) -> Result<Page, Incomplete> {
        self.incomplete.map_or(Ok(Page { versions: self.versions, next: self.ceiling }), Err)
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::BlobHash;
    use rhio_core::object::Attributes;

    use super::*;

    fn put(key: &ObjectKey, size: u64) -> CatalogEntry {
        let hash = BlobHash::from_bytes([size as u8; 32]);
        let attributes = Attributes::default();
        CatalogEntry::Put(Put { key: key.clone(), hash, size, modified: 0, etag: String::new(), attributes })
    }

    /// The size under each key, from as many replays as it takes. `None` begins an epoch.
    fn restored(log: &[Option<CatalogEntry>], max_bytes: usize) -> Result<BTreeMap<ObjectKey, u64>, Incomplete> {
        let mut sizes = BTreeMap::new();
        let mut from = None;
        loop {
            let mut replay = Replay::new(from, max_bytes);
            for entry in log {
                match entry {
                    Some(entry) => replay.apply(entry, |_| true),
                    None => replay.begin_epoch(),
                }
            }
            let page = replay.finish()?;
            from = page.next.clone();
            for (key, version) in page.into_versions() {
                let Version::Known(put) = version else { panic!("{version:?}") };
                assert_eq!(sizes.insert(key, put.size), None);
            }
            if from.is_none() {
                return Ok(sizes);
            }
        }
    }

    #[test]
    fn every_instant_of_a_seeded_history_equals_the_model() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut model = BTreeMap::new();
            let mut log = vec![None, Some(CatalogEntry::Complete)];
            for step in 0..100 {
                let key = ObjectKey::new(rng.u8(..12).to_string()).unwrap();
                match rng.u8(..10) {
                    0 => {
                        model.remove(&key);
                        log.push(None);
                        log.extend(model.iter().map(|(key, size)| Some(put(key, *size))));
                        log.push(Some(CatalogEntry::Complete));
                    }
                    1..4 => {
                        model.remove(&key);
                        log.push(Some(CatalogEntry::Delete(key)));
                    }
                    _ => {
                        log.push(Some(put(&key, step)));
                        model.insert(key, step);
                    }
                }
                assert_eq!(restored(&log, rng.usize(..2_000)), Ok(model.clone()), "seed {seed}, step {step}");
            }
        }
    }

    #[test]
    fn long_keys_make_short_pages() {
        let page_len = |key_len: usize| {
            let mut replay = Replay::new(None, 20_000);
            replay.begin_epoch();
            for number in 0..100 {
                replay.apply(&put(&ObjectKey::new(format!("{number:0key_len$}")).unwrap(), 1), |_| true);
            }
            replay.apply(&CatalogEntry::Complete, |_| true);
            replay.finish().unwrap().into_versions().len()
        };
        assert_eq!([page_len(2), page_len(1_000)], [100, 9]);
    }

    #[test]
    fn a_moved_object_stays_in_every_later_epoch() {
        let key = ObjectKey::new("a").unwrap();
        let moving = [ScopeMark::Begin("move:x").entry(), put(&key, 1), moves::mark(key.clone())];
        let log: Vec<_> =
            [None].into_iter().chain(moving.map(Some)).chain([None, Some(CatalogEntry::Complete)]).collect();
        assert_eq!(restored(&log, 1_000), Ok(BTreeMap::from([(key, 1)])));
    }

    #[test]
    fn a_moved_object_outlasts_later_versions_of_its_key() {
        let key = ObjectKey::new("a").unwrap();
        let entries = [
            ScopeMark::Begin("move:x").entry(),
            ScopeMark::End("move:x:end").entry(),
            put(&key, 1),
            moves::mark(key.clone()),
            put(&key, 2),
            put(&key, 3),
            CatalogEntry::Delete(key.clone()),
        ];
        let log: Vec<_> = [None].into_iter().chain(entries.map(Some)).collect();
        let second = ObjectKey::new("a.~0101010101010101~").unwrap();
        assert_eq!(restored(&log[..7], 1), Ok(BTreeMap::from([(key, 3), (second.clone(), 1)])));
        assert_eq!(restored(&log, 1), Ok(BTreeMap::from([(second, 1)])));
    }

    #[test]
    fn a_version_has_only_vanished_unless_its_copies_were_confirmed() {
        let key = ObjectKey::new("a").unwrap();
        let have_vanished = |entries: &[CatalogEntry]| {
            let mut replay = Replay::new(None, 10_000);
            replay.begin_epoch();
            entries.iter().chain([&CatalogEntry::Complete]).for_each(|entry| replay.apply(entry, |_| true));
            let versions = replay.finish().unwrap().into_versions();
            versions.map(|(_, version)| matches!(version, Version::Vanished(_))).collect::<Vec<_>>()
        };
        let moved = || moves::mark(key.clone());
        let gone = || moves::presumed_mark(key.clone());
        assert_eq!(have_vanished(&[put(&key, 1), gone()]), [true]);
        assert_eq!(have_vanished(&[put(&key, 1), gone(), put(&key, 1)]), [false]);
        assert_eq!(have_vanished(&[put(&key, 1), moved(), put(&key, 1), gone()]), [false]);
        assert_eq!(have_vanished(&[put(&key, 1), moved(), put(&key, 2), gone()]), [false, true]);
        assert_eq!(have_vanished(&[put(&key, 1), gone(), put(&key, 2), moved()]), [true, false]);
        let again = [put(&key, 1), moved(), put(&key, 2), put(&key, 1), gone(), put(&key, 3)];
        assert_eq!(have_vanished(&again), [false, false]);
    }

    #[test]
    fn only_a_whole_epoch_describes_the_bucket() {
        assert_eq!(restored(&[None], 1), Err(Incomplete::TooEarly));
        let mut replay = Replay::new(None, 1);
        replay.begin_epoch();
        replay.apply(&CatalogEntry::Complete, |_| true);
        replay.skip_epoch();
        assert_eq!(replay.finish().err(), Some(Incomplete::Gap));
    }
}
