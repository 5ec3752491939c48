//! Lists an inventory in key order.

use std::ops::Bound;

use super::Inventory;
use crate::object::{MAX_KEY_LEN, ObjectKey};
use crate::objects::ObjectVersion;
use crate::objects::hidden::HiddenFolders;
use crate::objects::listing::Page;

impl Inventory {
    /// Adds the readable objects to a page.
    pub fn list<T>(&self, page: &mut Page<T>, describe: impl Fn(&ObjectKey, &ObjectVersion) -> T) {
        page.fill(
            |from| self.objects.iter_from_key(from).map(|(key, object)| (key.as_str(), (key, &object.known))),
            |(key, known)| Some(describe(key, known)),
        );
    }

    /// Adds the unreadable objects to a page. `describe` gets their sizes.
    pub fn list_unread<T>(&self, page: &mut Page<T>, describe: impl Fn(&ObjectKey, u64) -> T) {
        let seek = |from: &str| {
            let rest = self.unread.range::<ObjectKey, _>((lower_bound(from), Bound::Unbounded));
            let from = from.to_owned();
            let rest = rest.skip_while(move |(key, _)| key.as_str() < from.as_str());
            rest.map(|(key, unread)| (key.as_str(), (key, unread.size)))
        };
        let is_folder = |key: &ObjectKey, size: u64| size == 0 && key.as_str().ends_with('/');
        page.fill(seek, |(key, size)| (!is_folder(key, size)).then(|| describe(key, size)));
    }

    pub fn unread_size(&self, key: &ObjectKey) -> Option<u64> {
        self.unread.get(key).map(|unread| unread.size)
    }

    /// The folders that the catalog has as inaccessible.
    pub fn hidden(&self) -> &HiddenFolders {
        &self.hidden
    }
}

/// A bound at or just before `from`, which may be too short or too long for a key.
fn lower_bound(from: &str) -> Bound<ObjectKey> {
    ObjectKey::new(&from[..from.floor_char_boundary(MAX_KEY_LEN)]).map_or(Bound::Unbounded, Bound::Included)
}
