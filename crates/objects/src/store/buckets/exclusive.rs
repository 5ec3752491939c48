//! The keys that rhio may change on a server without conditional requests, because no application writes them meanwhile.

use parking_lot::RwLock;
use rhio_blobs::bucket::WriteKind;
use rhio_blobs::bucket::s3::ExclusiveKeys;
use rhio_core::object::ObjectKey;
use rhio_core::objects::succession::SiteRole;
use rhio_core::settings::router::{PublishBucket, SubscribeBucket};

/// A bucket and a key prefix.
type Scope = (String, String);

#[derive(Debug, Default)]
pub struct ExclusiveScopes(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    /// The entries with `exclusive`, and the folders of backups.
    declared: Vec<Scope>,
    /// The destinations with `mirror`.
    mirrored: Vec<Scope>,
    role: SiteRole,
}

impl ExclusiveScopes {
    pub fn set_entries(&self, published: &[PublishBucket], subscribed: &[SubscribeBucket]) {
        let sources = published.iter().filter(|entry| entry.exclusive);
        let sources = sources.map(|entry| (entry.bucket.clone(), entry.filter.prefix.clone()));
        let destinations = subscribed.iter().filter(|entry| entry.exclusive).filter_map(SubscribeBucket::destination);
        let backups = subscribed.iter().filter_map(SubscribeBucket::backups);
        let mut state = self.0.write();
        state.declared = sources.chain(destinations).chain(backups).collect();
        state.mirrored =
            subscribed.iter().filter(|entry| entry.mirror).filter_map(SubscribeBucket::destination).collect();
    }

    pub fn set_role(&self, role: SiteRole) {
        self.0.write().role = role;
    }
}

impl ExclusiveKeys for ExclusiveScopes {
    fn contains(&self, bucket: &str, key: &ObjectKey, kind: WriteKind) -> Option<bool> {
        let state = self.0.read();
        let has_key = |(name, prefix): &Scope| name == bucket && key.as_str().starts_with(prefix);
        if state.declared.iter().any(has_key) {
            return Some(true);
        }
        if kind != WriteKind::Delete || !state.mirrored.iter().any(has_key) {
            return Some(false);
        }
        // A standby must follow the active site's deletes to stay ready. Its role says that the applications run there.
        match state.role {
            SiteRole::Standby | SiteRole::Drill => Some(true),
            SiteRole::Active | SiteRole::Equal => Some(false),
            SiteRole::Loading | SiteRole::Unlisted | SiteRole::Demoted => None,
        }
    }
}
