//! The rules of buckets with `mirror`, which two sites publish to each other.
//!
//! An application's edit or delete of a copy succeeds the version that was copied, its predecessor. It replaces the
//! original if that is still the same version, and if the roles of both sites allow it.

use std::collections::VecDeque;

use rhio_core::object::deletes::is_mass_delete;
use serde::{Deserialize, Serialize};

use super::ObjectVersion;

/// How long an applied delete counts towards a mass delete.
const RECENT_MS: u64 = 60_000;

/// What a site's streams with `mirror` say about where its applications run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteRole {
    /// The recorded roles are not loaded, so a drill may be running.
    #[default]
    Loading,
    /// No drill is running, but the local streams are not listed.
    Unlisted,
    Active,
    Demoted,
    Standby,
    Drill,
    /// It has no such streams, or has both active ones and mirrors.
    Equal,
}

/// Which kinds of streams with `mirror` a site has, outside a drill.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteStreams {
    pub has_active: bool,
    pub has_demoted: bool,
    pub has_mirrors: bool,
}

impl SiteRole {
    pub fn of(streams: SiteStreams) -> Self {
        match streams {
            SiteStreams { has_active: true, has_mirrors: false, .. } => Self::Active,
            SiteStreams { has_active: false, has_mirrors: true, .. } => Self::Standby,
            SiteStreams { has_active: false, has_demoted: true, .. } => Self::Demoted,
            _ => Self::Equal,
        }
    }

    pub fn is_known(self) -> bool {
        !matches!(self, Self::Loading | Self::Unlisted)
    }

    /// Whether changes of its buckets enter their catalogs.
    pub fn publishes(self) -> bool {
        !matches!(self, Self::Loading | Self::Drill)
    }

    /// Whether its changes of copies may replace the other site's originals. A demoted site's last changes still count.
    pub fn sends_successors(self) -> bool {
        matches!(self, Self::Active | Self::Demoted | Self::Equal)
    }

    /// Whether the other site's changes may replace its originals.
    pub fn takes_successors(self) -> bool {
        matches!(self, Self::Standby | Self::Demoted | Self::Equal)
    }
}

/// One write of an object, as a HEAD in its author's bucket identifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionId {
    pub size: u64,
    /// In milliseconds since the Unix epoch.
    pub modified: u64,
    pub etag: String,
}

impl From<&ObjectVersion> for VersionId {
    fn from(version: &ObjectVersion) -> Self {
        Self { size: version.size(), modified: version.modified(), etag: version.etag().into_owned() }
    }
}

/// Whether a change of metadata alone may replace an original with the same content.
///
/// Two equal originals each count as the copy of the other. The times break that tie, whatever the clocks' skew.
/// Otherwise both would become replicas, and both would be deleted.
pub fn may_update_metadata(original_modified: u64, successor_modified: u64) -> bool {
    successor_modified > original_modified
}

/// Holds a mass delete of originals until it is confirmed, by the same measure as one of replicas.
#[derive(Debug, Default)]
pub struct OriginalsGuard {
    /// The unconfirmed deletes that were applied, by time.
    recent: VecDeque<(u64, usize)>,
    held: Option<usize>,
    confirmed: usize,
}

impl OriginalsGuard {
    /// Whether `batch` deletes may proceed. `remaining` counts them and the later ones, and `objects` the whole bucket.
    pub fn admit(&mut self, batch: usize, remaining: usize, objects: usize, now_ms: u64) -> bool {
        self.recent.retain(|(at, _)| now_ms.saturating_sub(*at) < RECENT_MS);
        self.confirmed = self.confirmed.min(remaining);
        let applied: usize = self.recent.iter().map(|(_, count)| count).sum();
        let unconfirmed = remaining - self.confirmed;
        if batch > self.confirmed && is_mass_delete(unconfirmed.saturating_add(applied), objects + applied) {
            self.held = Some(remaining);
            return false;
        }
        self.held = None;
        self.recent.extend((batch > self.confirmed).then(|| (now_ms, batch - self.confirmed)));
        self.confirmed = self.confirmed.saturating_sub(batch);
        true
    }

    pub fn held(&self) -> Option<usize> {
        self.held
    }

    /// Confirms as many deletes as are held now.
    pub fn confirm(&mut self) {
        if let Some(count) = self.held.take() {
            self.confirmed = count;
            self.recent.clear();
        }
    }

    /// The other site no longer asks for any delete.
    pub fn withdraw(&mut self) {
        self.held = None;
        self.confirmed = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::SiteRole::*;
    use super::*;

    #[test]
    fn no_change_at_a_standby_or_in_a_drill_replaces_an_original() {
        let flows = |from: SiteRole, to: SiteRole| from.sends_successors() && to.takes_successors();
        for other in [Loading, Unlisted, Active, Demoted, Standby, Drill, Equal] {
            assert!(!flows(Standby, other) && !flows(Drill, other) && !flows(other, Active), "{other:?}");
            assert!(other.is_known() || !flows(other, Standby) && !flows(Active, other), "{other:?}");
        }
        assert!(flows(Active, Standby) && flows(Demoted, Standby) && flows(Active, Demoted) && flows(Equal, Equal));
    }

    #[test]
    fn the_streams_decide_the_role() {
        let role =
            |has_active, has_demoted, has_mirrors| SiteRole::of(SiteStreams { has_active, has_demoted, has_mirrors });
        assert_eq!([role(true, true, false), role(false, true, false)], [Active, Demoted]);
        assert_eq!(
            [role(false, true, true), role(true, false, true), role(false, false, false)],
            [Standby, Equal, Equal]
        );
    }

    #[test]
    fn a_confirmation_covers_only_the_deletes_that_were_held() {
        let mut guard = OriginalsGuard::default();
        assert!(!guard.admit(20, 30, 100, 0));
        assert_eq!(guard.held(), Some(30));
        guard.confirm();
        assert!(guard.admit(20, 60, 100, 1));
        assert!(!guard.admit(20, 40, 80, 2));
        guard.confirm();
        guard.withdraw();
        assert!(!guard.admit(20, 40, 80, 3));
    }

    #[test]
    fn small_deletes_add_up_within_a_minute() {
        let mut guard = OriginalsGuard::default();
        assert!(guard.admit(8, 8, 30, 0));
        assert!(!guard.admit(8, 8, 22, RECENT_MS - 1));
        assert!(guard.admit(8, 8, 22, RECENT_MS));
        assert_eq!(guard.held(), None);
    }
}
