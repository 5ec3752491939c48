//! The objects of the unit tests.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::{Attributes, ObjectKey};

use super::request::ScannedObject;
use crate::publisher::inventory::Inventory;

pub fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

/// Version `version` of an object, written at that time.
pub fn seen(name: &str, version: u64) -> ScannedObject {
    ScannedObject { key: key(name), size: 1, modified: version, etag: format!("e{version}") }
}

pub fn put(seen: &ScannedObject) -> Put {
    let ScannedObject { key, size, modified, etag } = seen.clone();
    let hash = BlobHash::from_bytes([modified as u8; 32]);
    Put { key, hash, size, modified, etag, attributes: Attributes::default() }
}

/// The entry for version 1 of an object.
pub fn entry(name: &str) -> CatalogEntry {
    CatalogEntry::Put(put(&seen(name, 1)))
}

/// A catalog with version 1 of these objects.
pub fn inventory(names: &[&str]) -> Inventory {
    let mut inventory = Inventory::new();
    names.iter().for_each(|name| inventory.apply(&entry(name)));
    inventory
}
