//! What a subscription with `mirror` needs of its plan: the copies that applications may have changed, and the deletes
//! that only follow from such a change.

use rhio_core::object::ObjectKey;

use super::catalog::CatalogState;
use super::object::Object;
use super::objects::Objects;
use crate::ObjectVersion;

/// An object that was stored, and that replication has not touched since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettledCopy {
    pub key: ObjectKey,
    pub version: ObjectVersion,
    /// The number of its entry in the current catalog.
    pub entry: u64,
}

pub fn settled_copy(catalog: &CatalogState, key: &ObjectKey, object: &Object) -> Option<SettledCopy> {
    let is_settled = object.is_idle() && object.is_certain(catalog.is_replaying()) && object.epoch == catalog.epoch();
    let version = object.counted().filter(|_| is_settled)?.clone();
    Some(SettledCopy { key: key.clone(), version, entry: object.entry? })
}

pub fn settled_copies(
    objects: &Objects,
    catalog: &CatalogState,
    from: usize,
    max: usize,
) -> (Vec<SettledCopy>, Option<usize>) {
    let mut copies = Vec::new();
    let mut next = None;
    for row in objects.rows().scan_slots(from).take(max) {
        copies.extend(settled_copy(catalog, &row.key, &row.value));
        next = Some(row.slot + 1);
    }
    (copies, next)
}

pub fn unconfirmed_deletes(objects: &Objects, from: usize, max: usize) -> (Vec<(ObjectKey, u64)>, Option<usize>) {
    let slots: Vec<usize> = objects.busy().iter_from(from).take(max).collect();
    let unconfirmed = |slot: &usize| {
        let row = objects.rows().view_slot(*slot)?;
        let change = row.value.change().filter(|change| change.is_unconfirmed_delete())?;
        Some((row.key.clone(), change.entry))
    };
    (slots.iter().filter_map(unconfirmed).collect(), slots.last().map(|last| last + 1))
}
