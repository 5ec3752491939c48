//! What became of objects: what apps put where, what authors signed, and what rhio wrote and removed. Written by the fake
//! servers. What must hold at every moment is checked here, as it happens.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::PublicKey;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use crate::base::{NodeId, name};
use crate::excuse::{Excuse, ExcuseCounts};
use crate::invariant::{Invariant, Problem};
use crate::model::bucket::{Object, Version};
use crate::model::catalogs::CatalogHistory;
use crate::model::stream::Message;

/// What became of a version in the bucket where an app put it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Made {
    /// An object under its key was removed, or replaced by one from elsewhere, after it was put.
    ended: bool,
    /// It was signed.
    signed: bool,
}

/// One key of one author's.
#[derive(Clone, Debug, Default)]
struct Line {
    /// Every version that an app put, in order. Contents are never used twice for one key.
    versions: Vec<(Version, Made)>,
}

/// The latest version of an author's that rhio wrote under a key.
#[derive(Clone, Copy, Debug)]
struct Level {
    author: NodeId,
    /// Its place among the versions that were put.
    place: usize,
    /// The state stream has lost entries of the key since.
    is_forgotten: bool,
}

/// Everything that happened to objects.
#[derive(Clone, Debug, Default)]
pub struct ObjectHistory {
    lines: BTreeMap<(NodeId, ObjectKey), Line>,
    authors: BTreeMap<PublicKey, NodeId>,
    levels: BTreeMap<(NodeId, ObjectKey), Level>,
    /// Keys whose entries a subscriber's state stream has lost, with the versions that it has listed since. A key leaves
    /// once one of those is written.
    doubted: BTreeMap<(NodeId, ObjectKey), BTreeSet<Version>>,
    /// How often the journal of each subscriber and author was written.
    pub journal_versions: BTreeMap<(NodeId, NodeId), u64>,
    /// What apps removed or replaced at a node, of their own and of what rhio wrote.
    taken: BTreeMap<(NodeId, ObjectKey), BTreeSet<Version>>,
    /// The entries of all catalogs.
    pub catalogs: CatalogHistory,
    /// What must never happen and did.
    pub failures: Vec<Problem>,
    /// The anomalies that were accepted as they happened.
    pub excuses: ExcuseCounts,
}

impl ObjectHistory {
    /// Nothing has happened.
    pub fn new(authors: BTreeMap<PublicKey, NodeId>) -> Self {
        Self { authors, ..Self::default() }
    }

    fn fail(&mut self, invariant: Invariant, detail: String) {
        self.failures.push(invariant.violated(detail));
    }

    /// Records the problem, if a check of the catalogs finds one.
    pub fn check(&mut self, check: impl FnOnce(&CatalogHistory) -> Option<Problem>) {
        self.failures.extend(check(&self.catalogs));
    }

    /// An app put an object into its bucket, over what was there.
    pub fn put(&mut self, site: NodeId, key: &ObjectKey, version: Version, before: Option<&Object>) {
        self.lines.entry((site, key.clone())).or_default().versions.push((version, Made::default()));
        self.catalogs.written(site, key, version.hash());
        self.take(site, key, before);
    }

    /// What an app put last under a key.
    pub fn last(&self, site: NodeId, key: &ObjectKey) -> Option<Version> {
        self.lines.get(&(site, key.clone()))?.versions.last().map(|(version, _)| *version)
    }

    /// An app put the same object once more: who took it away elsewhere wants it back.
    pub fn put_again(&mut self, key: &ObjectKey, version: Version) {
        for (_, versions) in self.taken.iter_mut().filter(|((_, taken), _)| taken == key) {
            versions.remove(&version);
        }
    }

    /// An app removed an object from its bucket.
    pub fn deleted(&mut self, site: NodeId, key: &ObjectKey, object: &Object) {
        self.end(site, key);
        self.take(site, key, Some(object));
    }

    /// An app took away what was here, brought by rhio or the same as what it would have brought: that does not come back.
    fn take(&mut self, site: NodeId, key: &ObjectKey, object: Option<&Object>) {
        if let Some(object) = object {
            self.taken.entry((site, key.clone())).or_default().insert(object.version);
        }
    }

    /// Whether an app took just this version away.
    pub fn is_taken(&self, site: NodeId, key: &ObjectKey, version: Version) -> bool {
        self.taken.get(&(site, key.clone())).is_some_and(|versions| versions.contains(&version))
    }

    /// A node's state stream has nothing any more.
    pub fn all_forgotten(&mut self, site: NodeId) {
        let keys: Vec<_> = self.levels.keys().filter(|(at, _)| *at == site).cloned().collect();
        keys.into_iter().for_each(|place| self.doubt(place));
    }

    fn doubt(&mut self, place: (NodeId, ObjectKey)) {
        if let Some(level) = self.levels.get_mut(&place) {
            level.is_forgotten = true;
        }
        self.doubted.insert(place, BTreeSet::new());
    }

    /// Whether a subscriber has lost entries of the key, and has not written it from a later entry.
    pub fn has_lost_entries(&self, site: NodeId, key: &ObjectKey) -> bool {
        self.doubted.contains_key(&(site, key.clone()))
    }

    /// Whatever an author had under a key is gone.
    fn end(&mut self, site: NodeId, key: &ObjectKey) {
        if let Some(line) = self.lines.get_mut(&(site, key.clone())) {
            line.versions.iter_mut().for_each(|(_, made)| made.ended = true);
        }
    }

    /// A catalog's entries were stored in a state stream: its author's, or a copy.
    pub fn signed(&mut self, site: NodeId, message: &Message, author: PublicKey, entries: &[CatalogEntry]) {
        for entry in entries {
            let CatalogEntry::Put(put) = entry else { continue };
            let version = Version::of(put);
            if self.authors.get(&author) != Some(&site) {
                self.doubted.entry((site, put.key.clone())).and_modify(|listed| listed.extend(version));
                continue;
            }
            let line = self.lines.get_mut(&(site, put.key.clone()));
            let made = line.and_then(|line| line.versions.iter_mut().find(|(made, _)| Some(*made) == version));
            match made {
                Some((_, made)) => made.signed = true,
                None => {
                    let at = message.seq;
                    self.fail(
                        Invariant::NoEcho,
                        format!("{} signs {} as {version:?}, which no app put there ({at})", name(site), put.key),
                    );
                }
            }
        }
    }

    /// A node's state stream forgot entries that it had acted upon.
    pub fn forgotten(&mut self, site: NodeId, author: PublicKey, entries: &[CatalogEntry]) {
        if self.authors.get(&author) != Some(&site) {
            entries.iter().filter_map(CatalogEntry::key).for_each(|key| self.doubt((site, key.clone())));
        }
    }

    /// rhio wrote an object.
    pub fn landed(
        &mut self,
        site: NodeId,
        key: &ObjectKey,
        version: Version,
        author: PublicKey,
        before: Option<&Object>,
    ) {
        let to = name(site);
        self.catalogs.written(site, key, version.hash());
        // The same content that an app had put there is adopted: nothing is lost by that.
        let adopted = before.is_some_and(|object| object.version.content == version.content);
        if !adopted {
            if before.is_some_and(|object| object.origin.is_none()) {
                self.fail(Invariant::ForeignObjectKept, format!("{to} writes {key} over an object of somebody else's"));
            }
            // Both directions on one bucket: an own object gave way to it.
            self.end(site, key);
        }
        self.taken.remove(&(site, key.clone()));
        let of = self.authors.get(&author).copied().unwrap_or(usize::MAX);
        let line = self.lines.get(&(of, key.clone()));
        let place = line.and_then(|line| line.versions.iter().position(|(made, m)| *made == version && m.signed));
        let Some(place) = place else {
            return self.fail(
                Invariant::SignedContent,
                format!("{to} shows {key} as {version:?}, which its author did not sign"),
            );
        };
        if self.doubted.get(&(site, key.clone())).is_some_and(|listed| listed.contains(&version)) {
            self.doubted.remove(&(site, key.clone()));
        }
        if let Some(before) = self.levels.insert((site, key.clone()), Level { author: of, place, is_forgotten: false })
            && before.author == of
            && before.place > place
            && !self.excuses.accept(before.is_forgotten.then_some(Excuse::OlderObjectAfterStateLoss))
        {
            self.fail(
                Invariant::Ordered,
                format!("{to} replaces version {} of {key} by version {place}", before.place),
            );
        }
    }

    /// rhio removed an object.
    pub fn removed(&mut self, site: NodeId, key: &ObjectKey, object: &Object, follow: bool) {
        let at = name(site);
        let Some((_, author)) = object.origin else {
            return self.fail(Invariant::ForeignObjectKept, format!("{at} removes {key}, which is somebody else's"));
        };
        if !follow {
            self.fail(Invariant::DeletesIgnored, format!("{at} removes {key} although deletes are kept"));
        }
        let of = self.authors.get(&author).copied().unwrap_or(usize::MAX);
        let line = self.lines.get(&(of, key.clone()));
        let made = line.and_then(|line| line.versions.iter().find(|(made, _)| *made == object.version));
        let is_deleted = made.is_some_and(|(_, made)| made.ended);
        let has_earlier_delete = line.is_some_and(|line| line.versions.iter().any(|(_, made)| made.ended));
        // A copy of the catalog that lost its end may end with a delete, until the subscriber reaches the author again.
        // The object must still come back.
        let is_repeated = has_earlier_delete && self.has_lost_entries(site, key);
        let excuse = is_repeated.then_some(Excuse::DeleteRepeatedAfterStateLoss);
        if !is_deleted && !self.excuses.accept(excuse) {
            self.fail(Invariant::NoFalseDelete, format!("{at} removes {key}, which its author did not delete"));
        }
    }
}
