//! Lists an inventory in key order.

use rhio_core::object::ObjectKey;

use super::Inventory;
use crate::ObjectVersion;
use crate::hidden::HiddenFolders;
use crate::listing::Page;

impl Inventory {
    /// Adds the readable objects to a page.
    pub fn list<T>(&self, page: &mut Page<T>, describe: impl Fn(&ObjectKey, &ObjectVersion) -> T) {
        page.fill(
            |from| self.objects.scan(from).map(|row| (row.key.to_string(), row)),
            |row| Some(describe(&row.key, &row.value.known)),
        );
    }

    /// Adds the unreadable objects to a page. `describe` gets their sizes.
    pub fn list_unread<T>(&self, page: &mut Page<T>, describe: impl Fn(&ObjectKey, u64) -> T) {
        let is_folder = |key: &ObjectKey, size: u64| size == 0 && key.as_str().ends_with('/');
        page.fill(
            |from| self.unread.scan(from).map(|row| (row.key.to_string(), row)),
            |row| (!is_folder(&row.key, row.value.size)).then(|| describe(&row.key, row.value.size)),
        );
    }

    pub fn unread_size(&self, key: &ObjectKey) -> Option<u64> {
        self.unread.view(key).map(|unread| unread.value.size)
    }

    /// The folders that the catalog has as inaccessible.
    pub fn hidden(&self) -> &HiddenFolders {
        &self.hidden
    }
}
