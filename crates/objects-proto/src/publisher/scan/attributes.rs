//! Logs a change of an object's metadata or tags without reading the object again.

use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::Attributes;

use super::{ScanScheduler, ScannedObject};
use crate::publisher::inventory::Inventory;

impl ScanScheduler {
    /// Logs a put if size and ETag match this or an older epoch, but the attributes differ. Returns whether it did.
    pub(super) fn update_attributes(
        &mut self,
        inventory: &Inventory,
        seen: &ScannedObject,
        attributes: Attributes,
    ) -> bool {
        let key = &seen.key;
        let known = self.known(inventory, seen).filter(|_| !inventory.is_unread(key));
        let Some(put) = known.map(|known| known.put(key.clone())).filter(|put| put.attributes != attributes) else {
            return false;
        };
        // A changed mtime is left to the next listing, or after a notification to another HEAD.
        if put.modified != seen.modified && self.notifications.contains(key) {
            self.hinted.insert(key.clone());
        }
        let put = Put { attributes, ..put };
        if inventory.holds(key) {
            self.resolve(key);
            self.queue_entry(inventory, CatalogEntry::Put(put));
        } else {
            self.accept(inventory, put);
        }
        true
    }
}
