//! The author and the catalog entries of the unit tests.

use p2panda_core::SigningKey;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::{Attributes, ObjectKey};

pub fn signer() -> SigningKey {
    SigningKey::from_bytes(&[1; 32])
}

pub fn author() -> PublicKey {
    signer().verifying_key().into()
}

/// An object of one byte.
pub fn put_entry(name: &str) -> CatalogEntry {
    let pairs = [("content-type", "text/plain"), ("x-amz-meta-colour", "rot, grün")];
    CatalogEntry::Put(Put {
        key: ObjectKey::new(name).unwrap(),
        hash: BlobHash::from_bytes([9; 32]),
        size: 1,
        modified: 1_700_000_000_456,
        etag: "d41d8cd98f00b204e9800998ecf8427e".to_owned(),
        attributes: Attributes::all(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()).unwrap(),
    })
}
