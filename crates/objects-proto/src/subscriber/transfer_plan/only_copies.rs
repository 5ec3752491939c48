//! Stops tracking a version that the author may have [moved](crate::moves), and thus keeps it from being replaced.
//!
//! The plan tracks a version only as long as the log shows that it has not moved. So a task may discard the
//! [tracked](super::TransferPlan::tracked) version, and no other. A plan that is lost or behind tracks less, which discards nothing.

use rhio_core::log::catalog::CatalogEntry;

use super::catalog::CatalogState;
use super::kept::KeptObjects;
use super::objects::Objects;
use crate::ObjectVersion;

/// The slot of the version that this entry supersedes, if that may have moved without a mark in this epoch. A version that
/// the entry repeats from an earlier epoch is remembered in `kept`.
pub fn find_moved(
    objects: &Objects,
    catalog: &CatalogState,
    kept: &mut KeptObjects,
    entry: &CatalogEntry,
) -> Option<usize> {
    let key = entry.key().filter(|_| catalog.has_scopes())?;
    let slot = objects.slot(key)?;
    let object = objects.object(slot)?;
    let stored = object.stored.as_ref()?;
    if !catalog.is_move_epoch(catalog.epoch()) && !catalog.is_move_epoch(object.epoch) {
        return None;
    }
    let hash = stored.hash();
    // The end of the earlier epoch, with the mark, may be missing.
    let is_inherited = object.epoch != catalog.epoch();
    let has_moved = match entry {
        CatalogEntry::Put(put) if ObjectVersion::new(put) == *stored => {
            if is_inherited {
                kept.keep(key, &hash);
            }
            false
        }
        // A version that is published again after its mark can still be hit by a late DELETE.
        CatalogEntry::Put(_) | CatalogEntry::Unread(_) => is_inherited || kept.content(key) == Some(hash),
        CatalogEntry::Delete(_) | CatalogEntry::Complete => is_inherited,
    };
    has_moved.then_some(slot)
}
