//! Catalogs: the logs of buckets. A catalog starts with a snapshot of the bucket that ends in
//! [`CatalogEntry::Complete`], and continues with changes. Each epoch starts with a new snapshot, so older epochs can
//! be dropped.
//!
//! The encoding of a catalog in an operation's [body](crate::log::body):
//!
//! | field | bytes |
//! | --- | --- |
//! | entry count, 1..=[`MAX_ENTRIES`] | varint |
//! | per entry: tag u8, then as below | |
//!
//! | tag | entry | fields |
//! | --- | --- | --- |
//! | 1 | Put | key string16, hash 32, size varint, modified varint (ms since the Unix epoch), etag string16, attribute count u8, per attribute in the order of names: name string16, value string16 |
//! | 2 | Delete | key string16 |
//! | 3 | Complete | |
//! | 4 | Unread | key string16, size varint, reason string16 |

pub mod progress;
pub mod scope;

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded, bounded_nonzero, put_string16, put_varint};
use crate::id::BlobHash;
use crate::log::total::Total;
use crate::object::{Attributes, MAX_ATTRIBUTES, MAX_ATTRIBUTES_LEN, MAX_ETAG_LEN, MAX_KEY_LEN, ObjectKey};

/// Maximum entries per operation.
pub const MAX_ENTRIES: usize = 1024;
/// The body size, in bytes, at which no more entries are added. Keeps an operation within its size limit.
pub const TARGET_LEN: usize = 32 * 1024;
/// Maximum object size in bytes. S3 allows 5 TiB; the headroom is for servers that allow more.
pub const MAX_OBJECT_SIZE: u64 = 1 << 50;

/// Maximum length of [`Unread::reason`], in bytes.
pub const MAX_REASON_LEN: usize = 200;

/// One version of an object in the author's bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The object key.
    pub key: ObjectKey,
    /// The content hash.
    pub hash: BlobHash,
    /// The size in bytes.
    pub size: u64,
    /// The modification time in the author's bucket, in milliseconds since the Unix epoch.
    pub modified: u64,
    /// The ETag in the author's bucket. It does not identify the version in other buckets.
    pub etag: String,
    /// The replicated metadata and tags.
    pub attributes: Attributes,
}

/// An object that exists but that the author cannot read: it is archived, access is denied, or it keeps changing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unread {
    /// The object key.
    pub key: ObjectKey,
    /// The listed size in bytes.
    pub size: u64,
    /// The cause, for display: at most [`MAX_REASON_LEN`] bytes without control characters.
    pub reason: String,
}

impl Unread {
    /// Creates an entry. Strips control characters from `reason`, and clamps it and `size` to their limits.
    pub fn new(key: ObjectKey, size: u64, reason: &str) -> Self {
        let printable = reason.replace(char::is_control, "");
        let reason = printable[..printable.floor_char_boundary(MAX_REASON_LEN)].to_owned();
        Self { key, size: size.min(MAX_OBJECT_SIZE), reason }
    }

    /// Creates an entry for a path that the author cannot inspect, including everything below it. The key is `name`
    /// with a trailing slash. Returns `None` if that key is too long.
    pub fn hidden(name: &str, reason: &str) -> Option<Self> {
        Some(Self::new(ObjectKey::new(format!("{name}/")).ok()?, 0, reason))
    }

    /// The inaccessible path, if this entry has the form that [`hidden`](Self::hidden) creates.
    pub fn place(&self) -> Option<&str> {
        self.key.as_str().strip_suffix('/').filter(|_| self.size == 0)
    }
}

/// One entry of a catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogEntry {
    /// The object was created or replaced.
    Put(Put),
    /// The object was deleted.
    Delete(ObjectKey),
    /// The object was created or replaced, but its content is unknown. Subscribers keep any earlier version. An entry
    /// of size 0 whose key ends with a slash covers [a whole path](Unread::place).
    Unread(Unread),
    /// Ends the epoch's snapshot. Keys of older epochs that were not repeated count as deleted, except under paths that
    /// the author cannot inspect.
    Complete,
}

impl CatalogEntry {
    /// The entry's contribution to the log's totals: one item, and for a put the object's size.
    pub fn amount(&self) -> Total {
        Total { items: 1, bytes: if let Self::Put(put) = self { put.size } else { 0 } }
    }

    /// The affected key; `None` for [`Complete`](Self::Complete).
    pub fn key(&self) -> Option<&ObjectKey> {
        match self {
            Self::Put(put) => Some(&put.key),
            Self::Delete(key) => Some(key),
            Self::Unread(unread) => Some(&unread.key),
            Self::Complete => None,
        }
    }
}

/// Consecutive entries of a catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    entries: Vec<CatalogEntry>,
}

impl Catalog {
    /// Wraps entries that are in log order.
    ///
    /// # Errors
    /// If `entries` is empty or longer than [`MAX_ENTRIES`].
    pub fn new(entries: Vec<CatalogEntry>) -> Result<Self, DecodeError> {
        bounded_nonzero(entries.len() as u64, MAX_ENTRIES, "entry count")?;
        Ok(Self { entries })
    }

    /// Pops as many entries as fit into one operation. Returns `None` if the queue is empty.
    pub fn take(waiting: &mut std::collections::VecDeque<CatalogEntry>) -> Option<Self> {
        let mut entries = Vec::new();
        let mut len = 0;
        while entries.len() < MAX_ENTRIES && len < TARGET_LEN {
            let Some(entry) = waiting.pop_front() else { break };
            len += encoded_len(&entry);
            entries.push(entry);
        }
        (!entries.is_empty()).then_some(Self { entries })
    }

    /// The entries; never empty.
    pub fn entries(&self) -> &[CatalogEntry] {
        &self.entries
    }

    /// The entries' contribution to the log's totals.
    pub fn amount(&self) -> Total {
        self.entries.iter().map(CatalogEntry::amount).fold(Total::default(), Total::plus)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.reserve(32 + self.entries.len() * 160);
        put_varint(out, self.entries.len() as u64);
        self.entries.iter().for_each(|entry| put_entry(out, entry));
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let count = bounded_nonzero(reader.varint("entry count")?, MAX_ENTRIES, "entry count")?;
        let entries = (0..count).map(|_| read_entry(reader)).collect::<Result<_, _>>()?;
        Ok(Self { entries })
    }
}

/// An upper bound on an entry's encoded size.
fn encoded_len(entry: &CatalogEntry) -> usize {
    match entry {
        CatalogEntry::Put(put) => {
            let attributes: usize = put.attributes.iter().map(|(name, value)| 4 + name.len() + value.len()).sum();
            64 + put.key.as_str().len() + put.etag.len() + attributes
        }
        CatalogEntry::Delete(key) => 3 + key.as_str().len(),
        CatalogEntry::Unread(unread) => 15 + unread.key.as_str().len() + unread.reason.len(),
        CatalogEntry::Complete => 1,
    }
}

pub fn put_entry(out: &mut BytesMut, entry: &CatalogEntry) {
    match entry {
        CatalogEntry::Put(put) => {
            out.put_u8(1);
            put_string16(out, put.key.as_str());
            out.put_slice(put.hash.as_bytes());
            put_varint(out, put.size);
            put_varint(out, put.modified);
            put_string16(out, &put.etag);
            out.put_u8(put.attributes.iter().len() as u8);
            for (name, value) in put.attributes.iter() {
                put_string16(out, name);
                put_string16(out, value);
            }
        }
        CatalogEntry::Delete(key) => {
            out.put_u8(2);
            put_string16(out, key.as_str());
        }
        CatalogEntry::Complete => out.put_u8(3),
        CatalogEntry::Unread(unread) => {
            out.put_u8(4);
            put_string16(out, unread.key.as_str());
            put_varint(out, unread.size);
            put_string16(out, &unread.reason);
        }
    }
}

pub fn read_entry(reader: &mut Decoder) -> Result<CatalogEntry, DecodeError> {
    match reader.u8("entry tag")? {
        1 => read_put(reader).map(CatalogEntry::Put),
        2 => read_key(reader).map(CatalogEntry::Delete),
        3 => Ok(CatalogEntry::Complete),
        4 => read_unread(reader).map(CatalogEntry::Unread),
        _ => Err(DecodeError::Invalid("entry tag")),
    }
}

fn read_key(reader: &mut Decoder) -> Result<ObjectKey, DecodeError> {
    ObjectKey::new(reader.string16(MAX_KEY_LEN, "key")?).map_err(|_| DecodeError::Invalid("key"))
}

fn read_size(reader: &mut Decoder) -> Result<u64, DecodeError> {
    match reader.varint("size")? {
        size if size > MAX_OBJECT_SIZE => Err(DecodeError::TooLarge { what: "size", got: size, max: MAX_OBJECT_SIZE }),
        size => Ok(size),
    }
}

fn read_unread(reader: &mut Decoder) -> Result<Unread, DecodeError> {
    let key = read_key(reader)?;
    let size = read_size(reader)?;
    let reason = reader.string16(MAX_REASON_LEN, "reason")?;
    if reason.chars().any(char::is_control) {
        return Err(DecodeError::Invalid("reason"));
    }
    Ok(Unread { key, size, reason })
}

fn read_put(reader: &mut Decoder) -> Result<Put, DecodeError> {
    let key = read_key(reader)?;
    let hash = BlobHash::from_bytes(reader.array32("hash")?);
    let size = read_size(reader)?;
    let modified = reader.varint("modified")?;
    let etag = reader.string16(MAX_ETAG_LEN, "etag")?;
    let count = bounded(reader.u8("attribute count")?, MAX_ATTRIBUTES, "attribute count")?;
    let mut pairs: BTreeMap<String, String> = BTreeMap::new();
    for _ in 0..count {
        let name = reader.string16(MAX_ATTRIBUTES_LEN, "attribute name")?;
        let value = reader.string16(MAX_ATTRIBUTES_LEN, "attribute value")?;
        // Sorted, unique names make the encoding canonical.
        if pairs.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(DecodeError::Invalid("attribute order"));
        }
        pairs.insert(name, value);
    }
    let attributes = Attributes::all(pairs).map_err(|_| DecodeError::Invalid("attributes"))?;
    Ok(Put { key, hash, size, modified, etag, attributes })
}

#[cfg(test)]
mod tests;
