//! Logs the paths that a listing could not enter.

use super::ScanScheduler;
use crate::log::catalog::{CatalogEntry, Unread};
use crate::object::SIDE_FILE_FOLDER;
use crate::objects::publisher::inventory::Inventory;

/// The logged reason for an inaccessible path.
pub(super) const REASON_INACCESSIBLE: &str = "its author can't look behind this name";

impl ScanScheduler {
    /// Records a path that the listing could not enter. Subscribers may hold objects below it from older epochs, so the
    /// path is logged before `Complete`, which then does not delete them. A later one is logged too, so that no listing
    /// of the catalog passes for complete.
    pub fn hide(&mut self, inventory: &mut Inventory, name: &str) {
        let Some(unread) = Unread::hidden(name, REASON_INACCESSIBLE) else { return };
        // Side files are never published, so their folder matters only to `Complete`.
        let is_needed = !self.complete || unread.key.as_str() != SIDE_FILE_FOLDER;
        if !inventory.see_unread(&unread.key) && is_needed && !self.busy.contains(&unread.key) {
            self.queue_entry(inventory, CatalogEntry::Unread(unread));
        }
    }

    /// Like [`hide`](Self::hide), and records whether the path may be a folder. Only then are listings of the catalog
    /// incomplete. A link whose target changes between a file and a folder is logged again.
    #[cfg(feature = "unstable")]
    pub fn hide_path(&mut self, inventory: &mut Inventory, name: &str, may_be_folder: bool) {
        let reason = if may_be_folder { REASON_INACCESSIBLE } else { crate::objects::hidden::REASON_NOT_A_FOLDER };
        let unread = Unread::hidden(name, reason).filter(|unread| unread.key.as_str() != SIDE_FILE_FOLDER);
        let Some(unread) = unread else { return self.hide(inventory, name) };
        let key = &unread.key;
        let is_logged = inventory.see_unread(key) && inventory.hidden().contains(key.as_str()) == may_be_folder;
        if !is_logged && !self.busy.contains(key) {
            self.queue_entry(inventory, CatalogEntry::Unread(unread));
        }
    }
}
