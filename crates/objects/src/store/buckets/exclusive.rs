//! The keys that rhio may change on a server without conditional requests, because no application writes them meanwhile.

use parking_lot::RwLock;
use rhio_blobs::bucket::WriteKind;
use rhio_blobs::bucket::s3::{ExclusiveKeys, Exclusivity};
use rhio_core::object::ObjectKey;
use rhio_core::settings::router::{PublishBucket, SubscribeBucket};
use rhio_objects_proto::succession::SiteRole;

/// A bucket and a key prefix.
type Scope = (String, String);

#[derive(Debug, Default)]
pub struct ExclusiveScopes(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    /// The entries with `exclusive`, and the folders of backups.
    declared: Vec<Scope>,
    /// The targets of running restores.
    restores: Vec<Scope>,
    /// The destinations with `mirror`.
    mirrored: Vec<Scope>,
    /// The publications with `move`. Applications write there, whatever the site's role.
    moving: Vec<Scope>,
    role: SiteRole,
    /// How many commands are undoing a drill, whose applications have thus stopped.
    ending_drills: usize,
}

impl ExclusiveScopes {
    pub fn set_entries(&self, published: &[PublishBucket], subscribed: &[SubscribeBucket]) {
        let scope = |entry: &PublishBucket| (entry.bucket.clone(), entry.filter.prefix.clone());
        let sources = published.iter().filter(|entry| entry.exclusive).map(scope);
        let destinations = subscribed.iter().filter(|entry| entry.exclusive).filter_map(SubscribeBucket::destination);
        let backups = subscribed.iter().filter_map(SubscribeBucket::backups);
        let mut state = self.0.write();
        state.declared = sources.chain(destinations).chain(backups).collect();
        state.moving = published.iter().filter(|entry| entry.moves.is_some()).map(scope).collect();
        state.mirrored =
            subscribed.iter().filter(|entry| entry.mirror).filter_map(SubscribeBucket::destination).collect();
    }

    pub fn set_role(&self, role: SiteRole) {
        self.0.write().role = role;
    }

    /// Adds a restore's target until the result is dropped.
    pub fn add_restore(&self, bucket: &str, prefix: &str) -> RestoreScope<'_> {
        let scope = (bucket.to_owned(), prefix.to_owned());
        self.0.write().restores.push(scope.clone());
        RestoreScope { scopes: self, scope }
    }

    /// Treats a site in a drill as a standby until the result is dropped.
    pub fn end_drill(&self) -> EndingDrill<'_> {
        self.0.write().ending_drills += 1;
        EndingDrill(self)
    }
}

pub struct EndingDrill<'a>(&'a ExclusiveScopes);

impl Drop for EndingDrill<'_> {
    fn drop(&mut self) {
        self.0.0.write().ending_drills -= 1;
    }
}

pub struct RestoreScope<'a> {
    scopes: &'a ExclusiveScopes,
    scope: Scope,
}

impl Drop for RestoreScope<'_> {
    fn drop(&mut self) {
        let restores = &mut self.scopes.0.write().restores;
        if let Some(index) = restores.iter().position(|scope| *scope == self.scope) {
            restores.swap_remove(index);
        }
    }
}

impl ExclusiveKeys for ExclusiveScopes {
    fn exclusivity(&self, bucket: &str, key: &ObjectKey, kind: WriteKind) -> Exclusivity {
        let state = self.0.read();
        let has_key = |(name, prefix): &Scope| name == bucket && key.as_str().starts_with(prefix);
        if state.declared.iter().chain(&state.restores).any(has_key) {
            return Exclusivity::Stated;
        }
        if kind != WriteKind::Delete || !state.mirrored.iter().any(has_key) || state.moving.iter().any(has_key) {
            return Exclusivity::Shared;
        }
        // A standby must follow the active site's deletes to stay ready. Its role says that the applications run there.
        match state.role {
            SiteRole::Standby => Exclusivity::Presumed,
            SiteRole::Drill if state.ending_drills > 0 => Exclusivity::Presumed,
            SiteRole::Active | SiteRole::Equal | SiteRole::Drill => Exclusivity::Shared,
            SiteRole::Loading | SiteRole::Unlisted | SiteRole::Demoted => Exclusivity::Undecided,
        }
    }
}
