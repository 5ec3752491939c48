//! Replays an author's catalogs up to a time, for `rhio restore`.
//!
//! A replay keeps a bounded number of keys, the lowest of its range. Another one continues with the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::moves;
use crate::log::catalog::scope::ScopeMark;
use crate::log::catalog::{CatalogEntry, Put};
use crate::object::ObjectKey;

/// What the author had published under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Version {
    Known(Put),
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

pub struct Page {
    pub versions: Vec<(ObjectKey, Version)>,
    /// The first key of the next replay.
    pub next: Option<ObjectKey>,
}

pub struct Replay {
    from: Option<ObjectKey>,
    /// Keys from this one on did not fit.
    ceiling: Option<ObjectKey>,
    max_keys: usize,
    /// Each with the index of the last epoch that had it.
    versions: BTreeMap<ObjectKey, (Version, usize)>,
    scopes: Vec<Option<String>>,
    /// The paths that the author could not inspect in this epoch.
    hidden: BTreeSet<String>,
    has_ended: bool,
    incomplete: Option<Incomplete>,
}

impl Replay {
    pub fn new(from: Option<ObjectKey>, max_keys: usize) -> Self {
        Self {
            from,
            ceiling: None,
            max_keys: max_keys.max(1),
            versions: BTreeMap::new(),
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
            (CatalogEntry::Delete(key), _) => drop(self.versions.remove(key)),
            // A moved object still exists, at the subscribers.
            _ if moves::marked(entry).is_some() || !entry.key().is_some_and(is_wanted) => {}
            (CatalogEntry::Put(put), _) => self.insert(&put.key, || Version::Known(put.clone())),
            (CatalogEntry::Unread(unread), _) => {
                self.insert(&unread.key, || Version::Unreadable(unread.reason.clone()))
            }
        }
    }

    fn insert(&mut self, key: &ObjectKey, version: impl FnOnce() -> Version) {
        if self.from.as_ref().is_some_and(|from| key < from) || self.ceiling.as_ref().is_some_and(|it| key >= it) {
            return;
        }
        self.versions.insert(key.clone(), (version(), self.scopes.len().saturating_sub(1)));
        if self.versions.len() > self.max_keys {
            self.ceiling = self.versions.pop_last().map(|(key, _)| key);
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
        versions.retain(|key, (_, epoch)| {
            let last = scopes.get(*epoch).and_then(Option::as_deref);
            *epoch + 1 == scopes.len() || !moves::is_deleted_by_omission(last, scope) || is_hidden(key.as_str())
        });
        self.incomplete = None;
    }

    pub fn finish(self) -> Result<Page, Incomplete> {
        let versions = self.versions.into_iter().map(|(key, (version, _))| (key, version)).collect();
        self.incomplete.map_or(Ok(Page { versions, next: self.ceiling }), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::BlobHash;
    use crate::object::Attributes;

    fn put(key: &ObjectKey, size: u64) -> CatalogEntry {
        let hash = BlobHash::from_bytes([size as u8; 32]);
        let attributes = Attributes::default();
        CatalogEntry::Put(Put { key: key.clone(), hash, size, modified: 0, etag: String::new(), attributes })
    }

    /// The size under each key, from as many replays as it takes. `None` begins an epoch.
    fn restored(log: &[Option<CatalogEntry>], max_keys: usize) -> Result<BTreeMap<ObjectKey, u64>, Incomplete> {
        let mut sizes = BTreeMap::new();
        let mut from = None;
        loop {
            let mut replay = Replay::new(from, max_keys);
            for entry in log {
                match entry {
                    Some(entry) => replay.apply(entry, |_| true),
                    None => replay.begin_epoch(),
                }
            }
            let page = replay.finish()?;
            assert!(page.versions.len() <= max_keys);
            for (key, version) in page.versions {
                let Version::Known(put) = version else { panic!("{version:?}") };
                assert_eq!(sizes.insert(key, put.size), None);
            }
            from = page.next;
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
                assert_eq!(restored(&log, rng.usize(1..14)), Ok(model.clone()), "seed {seed}, step {step}");
            }
        }
    }

    #[test]
    fn a_moved_object_stays_in_every_later_epoch() {
        let key = ObjectKey::new("a").unwrap();
        let moving = [ScopeMark::Begin("move:x").entry(), put(&key, 1), moves::mark(key.clone())];
        let log: Vec<_> =
            [None].into_iter().chain(moving.map(Some)).chain([None, Some(CatalogEntry::Complete)]).collect();
        assert_eq!(restored(&log, 5), Ok(BTreeMap::from([(key, 1)])));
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
