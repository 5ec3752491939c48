//! Logs the paths that a listing could not enter.

use rhio_core::log::catalog::{CatalogEntry, Unread};
use rhio_core::object::SIDE_FILE_FOLDER;

use super::ScanScheduler;
use crate::hidden::REASON_NOT_A_FOLDER;
use crate::publisher::inventory::Inventory;

/// The logged reason for an inaccessible path.
pub(super) const REASON_INACCESSIBLE: &str = "its author can't look behind this name";

impl ScanScheduler {
    /// Records a path that the listing could not enter. Subscribers may hold objects below it from older epochs, so the
    /// path is logged before `Complete`, which then does not delete them. A later one is logged too, so that no listing
    /// of the catalog passes for complete.
    pub fn hide(&mut self, inventory: &mut Inventory, name: &str) {
        self.log_path(inventory, name, true);
    }

    /// Like [`hide`](Self::hide), and records whether the path may be a folder. Only then are listings of the catalog
    /// incomplete. A link whose target changes between a file and a folder is logged again.
    pub fn hide_path(&mut self, inventory: &mut Inventory, name: &str, may_be_folder: bool) {
        self.log_path(inventory, name, may_be_folder);
    }

    fn log_path(&mut self, inventory: &mut Inventory, name: &str, may_be_folder: bool) {
        let is_side_folder = SIDE_FILE_FOLDER.strip_suffix('/') == Some(name);
        let reason = if may_be_folder || is_side_folder { REASON_INACCESSIBLE } else { REASON_NOT_A_FOLDER };
        let Some(unread) = Unread::hidden(name, reason) else { return };
        let key = &unread.key;
        let is_logged = inventory.see_unread(key);
        let is_needed = match is_side_folder {
            // Side files are never published, so their folder matters only to `Complete`.
            true => !is_logged && !self.complete,
            false => !is_logged || inventory.is_hidden_folder(key) != may_be_folder,
        };
        if is_needed && !self.busy.contains(key) {
            self.queue_entry(inventory, CatalogEntry::Unread(unread));
        }
    }
}
