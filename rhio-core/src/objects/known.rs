//! A compact representation of object versions. A node may hold millions in memory.

mod file_etag;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use crate::id::BlobHash;
use crate::log::catalog::Put;
use crate::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use file_etag::FileEtag;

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
    pub(super) fn new(put: &Put, pool: &mut AttributePool) -> Self {
        let attributes = pool.intern(&put.attributes);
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
        match &self.etag {
            Etag::Md5(bytes) => hex::encode(bytes).into(),
            Etag::File(packed) => packed.unpack().into(),
            Etag::Text(text) => (&**text).into(),
        }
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

    /// Reconstructs the catalog entry.
    pub fn put(&self, key: ObjectKey) -> Put {
        let hash = self.hash;
        let size = self.size;
        let modified = self.modified;
        Put { key, hash, size, modified, etag: self.etag().into_owned(), attributes: self.attributes() }
    }
}

/// A packed ETag. MD5 sums and the ETags of files, which are nearly all, need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// Attributes packed into one interned string, `name \n value \n`…. Names and values contain no line breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PackedAttributes {
    /// A thin pointer, since there is one for each object.
    text: Arc<Box<str>>,
    /// The modification time in nanoseconds, whose value in `text` is then empty. It differs for each file, so a text
    /// with it could not be shared.
    mtime: Option<NonZeroU64>,
}

const NANOS_PER_SECOND: u64 = 1_000_000_000;

fn format_mtime(nanos: NonZeroU64) -> String {
    let text = format!("{}.{:09}", nanos.get() / NANOS_PER_SECOND, nanos.get() % NANOS_PER_SECOND);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `None` unless [`format_mtime`] reproduces the text.
fn parse_mtime(text: &str) -> Option<NonZeroU64> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    format!("{seconds}{fraction:0<9}").parse().ok().filter(|nanos| format_mtime(*nanos) == text)
}

impl PackedAttributes {
    fn unpack(&self) -> Attributes {
        let mut parts = self.text.split_terminator('\n').map(str::to_owned);
        let pairs = std::iter::from_fn(|| parts.next().zip(parts.next())).map(|(name, value)| {
            let mtime = self.mtime.filter(|_| name == MTIME_ATTRIBUTE);
            (name, mtime.map_or(value, format_mtime))
        });
        // The attributes were validated before packing, so `keep` drops none.
        Attributes::keep(pairs)
    }
}

/// Interns the strings of packed attributes.
#[derive(Debug, Default)]
pub(super) struct AttributePool {
    texts: BTreeSet<Arc<Box<str>>>,
    sweep_at: usize,
}

impl AttributePool {
    /// The smallest pool that is swept for unused strings.
    const MIN_SWEEP_LEN: usize = 1024;

    pub fn intern(&mut self, attributes: &Attributes) -> PackedAttributes {
        let mtime = attributes.get(MTIME_ATTRIBUTE).and_then(parse_mtime);
        let mut text = String::new();
        for (name, value) in attributes.iter() {
            let value = if mtime.is_some() && name == MTIME_ATTRIBUTE { "" } else { value };
            text.extend([name, "\n", value, "\n"]);
        }
        let text = text.into_boxed_str();
        if let Some(shared) = self.texts.get(&text) {
            return PackedAttributes { text: Arc::clone(shared), mtime };
        }
        if self.texts.len() >= self.sweep_at.max(Self::MIN_SWEEP_LEN) {
            self.texts.retain(|text| Arc::strong_count(text) > 1);
            self.sweep_at = self.texts.len() * 2;
        }
        let text = Arc::new(text);
        self.texts.insert(Arc::clone(&text));
        PackedAttributes { text, mtime }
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
        let mut pool = AttributePool::default();
        for (etag, attributes) in etags.iter().flat_map(|etag| sets.iter().map(move |set| (etag, set))) {
            let key = ObjectKey::new("k").unwrap();
            let hash = BlobHash::from_bytes([7; 32]);
            let (etag, attributes) = ((*etag).to_owned(), attributes.clone());
            let put = Put { key: key.clone(), hash, size: 1, modified: 2, etag, attributes };
            let known = ObjectVersion::new(&put, &mut pool);
            assert_eq!(known.put(key), put);
            assert!(known.is_version(1, 2, &put.etag));
            assert!(!known.is_version(1, 2, "d41d8cd98f00b204e9800998ecf8427f"));
        }
        assert_eq!(pool.texts.len(), sets.len());
    }

    #[test]
    fn modification_times_round_trip_and_share_one_text() {
        let mut pool = AttributePool::default();
        let mut intern = |time: &str| {
            let attributes = attributes(&[("content-type", "a/b"), (MTIME_ATTRIBUTE, time)]);
            let packed = pool.intern(&attributes);
            assert_eq!(packed.unpack(), attributes);
            packed
        };
        let (first, second) = (intern("1546300800"), intern("1546300800.025"));
        assert!(first != second && Arc::ptr_eq(&first.text, &second.text));
        for odd in ["", "0", "-0.25", "+1", "1.50", "1.", "01", "1.0123456789", "99999999999", "2019-01-01T00:00:00Z"] {
            assert_eq!(intern(odd).mtime, None, "{odd}");
        }
    }

    #[test]
    fn unused_attributes_are_swept() {
        let mut pool = AttributePool::default();
        let kept = pool.intern(&attributes(&[("content-type", "kept")]));
        for n in 0..AttributePool::MIN_SWEEP_LEN * 20 {
            pool.intern(&attributes(&[("content-type", &n.to_string())]));
        }
        assert!(pool.texts.len() <= AttributePool::MIN_SWEEP_LEN + 1, "{}", pool.texts.len());
        assert!(Arc::ptr_eq(&pool.intern(&attributes(&[("content-type", "kept")])).text, &kept.text));
    }
}
