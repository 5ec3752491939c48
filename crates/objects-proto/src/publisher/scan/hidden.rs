//! Decides which of the paths that a listing could not enter are logged.

use rhio_core::log::catalog::Unread;
use rhio_core::object::SIDE_FILE_FOLDER;

use crate::hidden::REASON_NOT_A_FOLDER;
use crate::publisher::inventory::Inventory;

/// The logged reason for an inaccessible path.
pub(super) const REASON_INACCESSIBLE: &str = "its author can't look behind this name";

/// Records that the listing has found such a path. Returns the entry for it, if the log needs one.
pub(super) fn see_path(
    inventory: &mut Inventory,
    name: &str,
    may_be_folder: bool,
    is_complete: bool,
) -> Option<Unread> {
    let is_side_folder = SIDE_FILE_FOLDER.strip_suffix('/') == Some(name);
    let reason = if may_be_folder || is_side_folder { REASON_INACCESSIBLE } else { REASON_NOT_A_FOLDER };
    let unread = Unread::hidden(name, reason)?;
    let key = &unread.key;
    let is_logged = inventory.see_unread(key);
    let is_needed = match is_side_folder {
        // Side files are never published, so their folder matters only to `Complete`.
        true => !is_logged && !is_complete,
        false => !is_logged || inventory.is_hidden_folder(key) != may_be_folder,
    };
    is_needed.then_some(unread)
}
