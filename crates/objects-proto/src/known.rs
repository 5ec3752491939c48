//! A compact representation of object versions. An index stores one for each object.

mod file_etag;

use std::borrow::Cow;

use file_etag::FileEtag;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};
use serde::{Deserialize, Serialize};

use crate::index::repr::Repr;

/// One version of an object: a compact [`Put`] without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectVersion {
    hash: BlobHash,
    size: u64,
    modified: u64,
    etag: Etag,
    attributes: PackedAttributes,
}

impl ObjectVersion {
    pub(super) fn new(put: &Put) -> Self {
        let attributes = PackedAttributes::new(&put.attributes);
        Self { hash: put.hash, size: put.size, modified: put.modified, etag: Etag::new(&put.etag), attributes }
    }

    /// The content hash.
    pub fn hash(&self) -> BlobHash {
        self.hash
    }

    /// The size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The modification time in the author's bucket, in milliseconds since the Unix epoch.
    pub fn modified(&self) -> u64 {
        self.modified
    }

    /// The ETag in the author's bucket.
    pub fn etag(&self) -> Cow<'_, str> {
        self.etag.text()
    }

    /// The replicated metadata and tags.
    pub fn attributes(&self) -> Attributes {
        self.attributes.unpack()
    }

    /// Whether size, modification time and ETag all match.
    pub fn is_version(&self, size: u64, modified: u64, etag: &str) -> bool {
        self.modified == modified && self.is_version_at_any_time(size, etag)
    }

    /// Whether size and ETag match.
    pub fn is_version_at_any_time(&self, size: u64, etag: &str) -> bool {
        self.size == size && self.etag.is(etag)
    }

    /// Whether a destination object with this size and ETag has different content. ETags are compared only if both have
    /// the form of an MD5 sum, as they do on most servers.
    pub fn differs(&self, size: u64, etag: &str) -> bool {
        self.size != size || matches!(&self.etag, Etag::Md5(own) if md5(etag).is_some_and(|sum| sum != *own))
    }

    /// Whether content and attributes are equal, ignoring modification time and ETag.
    pub fn is_like(&self, other: &Self) -> bool {
        self.hash == other.hash && self.size == other.size && self.attributes == other.attributes
    }

    /// Whether this content was written before the other's. Files are compared by their mtime, which a backup keeps.
    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        match self.file_mtime().zip(other.file_mtime()) {
            Some((mtime, other_mtime)) => mtime < other_mtime,
            // A HEAD has whole seconds, where a listing may have more.
            None if self.modified.is_multiple_of(1000) => self.modified / 1000 < other.modified / 1000,
            None => self.modified < other.modified,
        }
    }

    /// The time that a backup keeps, in the unit of its storage.
    pub(super) fn written(&self) -> u64 {
        self.file_mtime().unwrap_or(self.modified)
    }

    /// In nanoseconds. A file's ETag is its size, mtime, inode and ctime.
    fn file_mtime(&self) -> Option<u64> {
        let etag = self.etag();
        let fields: Vec<_> = etag.split('-').map(|field| u64::from_str_radix(field, 16).ok()).collect::<Option<_>>()?;
        let [_, mtime, _, _] = fields[..] else { return None };
        Some(mtime)
    }

    /// Reconstructs the catalog entry.
    pub fn put(&self, key: ObjectKey) -> Put {
        let hash = self.hash;
        let size = self.size;
        let modified = self.modified;
        Put { key, hash, size, modified, etag: self.etag().into_owned(), attributes: self.attributes() }
    }
}

impl Repr for ObjectVersion {
    type Stored = StoredVersion;

    fn to_stored(&self) -> StoredVersion {
        StoredVersion(self.hash.to_stored(), self.size, self.modified, self.etag.clone(), self.attributes.clone())
    }

    fn from_stored(stored: StoredVersion) -> Option<Self> {
        let StoredVersion(hash, size, modified, etag, attributes) = stored;
        Some(Self { hash: BlobHash::from_bytes(hash), size, modified, etag, attributes })
    }
}

#[derive(Serialize, Deserialize)]
pub struct StoredVersion([u8; 32], u64, u64, Etag, PackedAttributes);

impl Repr for Put {
    type Stored = (String, StoredVersion);

    fn to_stored(&self) -> Self::Stored {
        (self.key.to_stored(), ObjectVersion::new(self).to_stored())
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        Some(ObjectVersion::from_stored(stored.1)?.put(ObjectKey::from_stored(stored.0)?))
    }
}

/// A packed ETag. MD5 sums and the ETags of files, which are nearly all, take half the space of their text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Etag {
    Md5([u8; 16]),
    File(FileEtag),
    Text(Box<str>),
}

impl Etag {
    pub fn new(text: &str) -> Self {
        let packed = md5(text).map(Self::Md5).or_else(|| FileEtag::pack(text).map(Self::File));
        packed.unwrap_or_else(|| Self::Text(text.into()))
    }

    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Md5(bytes) => hex::encode(bytes).into(),
            Self::File(packed) => packed.unpack().into(),
            Self::Text(text) => (&**text).into(),
        }
    }

    pub fn is(&self, text: &str) -> bool {
        match self {
            Self::Md5(bytes) => md5(text).as_ref() == Some(bytes),
            Self::File(packed) => FileEtag::pack(text).as_ref() == Some(packed),
            Self::Text(own) => **own == *text,
        }
    }
}

fn md5(text: &str) -> Option<[u8; 16]> {
    // Upper case would not round-trip.
    if text.len() != 32 || text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    let mut bytes = [0; 16];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

/// Attributes packed into one string, `name \n value \n`…. Names and values contain no line breaks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PackedAttributes(Box<str>);

impl PackedAttributes {
    fn new(attributes: &Attributes) -> Self {
        Self(attributes.iter().flat_map(|(name, value)| [name, "\n", value, "\n"]).collect())
    }

    fn unpack(&self) -> Attributes {
        let mut parts = self.0.split_terminator('\n').map(str::to_owned);
        // The attributes were validated before packing, so `keep` drops none.
        Attributes::keep(std::iter::from_fn(|| parts.next().zip(parts.next())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> Attributes {
        Attributes::all(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()).unwrap()
    }

    #[test]
    fn puts_round_trip() {
        let etags =
            ["d41d8cd98f00b204e9800998ecf8427e", "D41D8CD98F00B204E9800998ECF8427E", "d41d-2", "1-2-3-4", "", "é"];
        let sets = [
            attributes(&[]),
            attributes(&[("content-type", "")]),
            attributes(&[("cache-control", ""), ("content-type", "a/b; c"), ("x-amz-meta-m", "")]),
        ];
        for (etag, attributes) in etags.iter().flat_map(|etag| sets.iter().map(move |set| (etag, set))) {
            let key = ObjectKey::new("k").unwrap();
            let hash = BlobHash::from_bytes([7; 32]);
            let (etag, attributes) = ((*etag).to_owned(), attributes.clone());
            let put = Put { key: key.clone(), hash, size: 1, modified: 2, etag, attributes };
            let known = ObjectVersion::from_stored(ObjectVersion::new(&put).to_stored()).unwrap();
            assert_eq!(known.put(key), put);
            assert!(known.is_version(1, 2, &put.etag));
            assert!(!known.is_version(1, 2, "d41d8cd98f00b204e9800998ecf8427f"));
        }
    }
}
