//! Objects in few bytes: a node may have to remember millions of them.

mod file_etag;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use crate::id::BlobHash;
use crate::log::catalog::Put;
use crate::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use file_etag::FileEtag;

/// What a catalog says about an object, without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    hash: BlobHash,
    size: u64,
    modified: u64,
    etag: Tag,
    labels: Labels,
}

impl Known {
    pub(super) fn new(put: &Put, pool: &mut Pool) -> Self {
        Self {
            hash: put.hash,
            size: put.size,
            modified: put.modified,
            etag: Tag::new(&put.etag),
            labels: pool.share(&put.attributes),
        }
    }

    /// The hash of its content.
    pub fn hash(&self) -> BlobHash {
        self.hash
    }

    /// Bytes of content.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// When the author's bucket had it written, in milliseconds since the Unix epoch.
    pub fn modified(&self) -> u64 {
        self.modified
    }

    /// The author's bucket's name for this version.
    pub fn etag(&self) -> Cow<'_, str> {
        match &self.etag {
            Tag::Md5(bytes) => hex::encode(bytes).into(),
            Tag::File(packed) => packed.unpack().into(),
            Tag::Text(text) => (&**text).into(),
        }
    }

    /// What travels with it.
    pub fn attributes(&self) -> Attributes {
        self.labels.unpack()
    }

    /// Whether a listing that says this means the same version.
    pub fn is_version(&self, size: u64, modified: u64, etag: &str) -> bool {
        self.modified == modified && self.is_version_at_any_time(size, etag)
    }

    /// The same, whatever the time is.
    pub fn is_version_at_any_time(&self, size: u64, etag: &str) -> bool {
        self.size == size && self.etag.is(etag)
    }

    /// Whether a local bucket with an object of this size and version name has other content. Most servers call a version by
    /// the MD5 of its content; where one of the two does not, nobody can tell by the name.
    pub fn differs(&self, size: u64, etag: &str) -> bool {
        let other = match &self.etag {
            Tag::Md5(own) => md5(etag).is_some_and(|sum| sum != *own),
            Tag::File(_) | Tag::Text(_) => false,
        };
        self.size != size || other
    }

    /// Whether it is the same object but for when and under which name for its version the author's bucket had it
    /// written.
    pub fn is_like(&self, other: &Self) -> bool {
        self.hash == other.hash && self.size == other.size && self.labels == other.labels
    }

    /// As it was said.
    pub fn put(&self, key: ObjectKey) -> Put {
        let (hash, size, modified) = (self.hash, self.size, self.modified);
        Put { key, hash, size, modified, etag: self.etag().into_owned(), attributes: self.attributes() }
    }
}

/// An ETag. Nearly all are MD5 sums in hex or those of files, which fit in without an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Tag {
    Md5([u8; 16]),
    File(FileEtag),
    Text(Box<str>),
}

impl Tag {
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
    // Upper case is another text.
    if text.len() != 32 || text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    let mut bytes = [0; 16];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

/// Attributes as one text, `name \n value \n`…, which all objects with the same ones share. Neither names nor values
/// have line ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Labels {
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

impl Labels {
    fn unpack(&self) -> Attributes {
        let mut parts = self.text.split_terminator('\n').map(str::to_owned);
        let pairs = std::iter::from_fn(|| parts.next().zip(parts.next())).map(|(name, value)| {
            let mtime = self.mtime.filter(|_| name == MTIME_ATTRIBUTE);
            (name, mtime.map_or(value, format_mtime))
        });
        // They were checked when they were packed: nothing is left out here.
        Attributes::keep(pairs)
    }
}

/// Every text of attributes that is in use, once.
#[derive(Debug, Default)]
pub(super) struct Pool {
    texts: BTreeSet<Arc<Box<str>>>,
    sweep_at: usize,
}

impl Pool {
    /// Below this many a sweep is not worth it.
    const FEW: usize = 1024;

    pub fn share(&mut self, attributes: &Attributes) -> Labels {
        let mtime = attributes.get(MTIME_ATTRIBUTE).and_then(parse_mtime);
        let mut text = String::new();
        for (name, value) in attributes.iter() {
            let value = if mtime.is_some() && name == MTIME_ATTRIBUTE { "" } else { value };
            text.extend([name, "\n", value, "\n"]);
        }
        let text = text.into_boxed_str();
        if let Some(shared) = self.texts.get(&text) {
            return Labels { text: Arc::clone(shared), mtime };
        }
        if self.texts.len() >= self.sweep_at.max(Self::FEW) {
            self.texts.retain(|text| Arc::strong_count(text) > 1);
            self.sweep_at = self.texts.len() * 2;
        }
        let text = Arc::new(text);
        self.texts.insert(Arc::clone(&text));
        Labels { text, mtime }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(pairs: &[(&str, &str)]) -> Attributes {
        Attributes::all(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()).unwrap()
    }

    #[test]
    fn what_was_put_is_put_again_unchanged() {
        let etags =
            ["d41d8cd98f00b204e9800998ecf8427e", "D41D8CD98F00B204E9800998ECF8427E", "d41d-2", "1-2-3-4", "", "é"];
        let sets = [
            attributes(&[]),
            attributes(&[("content-type", "")]),
            attributes(&[("cache-control", ""), ("content-type", "a/b; c"), ("x-amz-meta-m", "")]),
        ];
        let mut pool = Pool::default();
        for (etag, attributes) in etags.iter().flat_map(|etag| sets.iter().map(move |set| (etag, set))) {
            let key = ObjectKey::new("k").unwrap();
            let hash = BlobHash::from_bytes([7; 32]);
            let (etag, attributes) = ((*etag).to_owned(), attributes.clone());
            let put = Put { key: key.clone(), hash, size: 1, modified: 2, etag, attributes };
            let known = Known::new(&put, &mut pool);
            assert_eq!(known.put(key), put);
            assert!(known.is_version(1, 2, &put.etag));
            assert!(!known.is_version(1, 2, "d41d8cd98f00b204e9800998ecf8427f"));
        }
        assert_eq!(pool.texts.len(), sets.len());
    }

    #[test]
    fn modification_times_round_trip_and_share_one_text() {
        let mut pool = Pool::default();
        let mut share = |time: &str| {
            let attributes = attributes(&[("content-type", "a/b"), (MTIME_ATTRIBUTE, time)]);
            let labels = pool.share(&attributes);
            assert_eq!(labels.unpack(), attributes);
            labels
        };
        let (first, second) = (share("1546300800"), share("1546300800.025"));
        assert!(first != second && Arc::ptr_eq(&first.text, &second.text));
        for odd in ["", "0", "-0.25", "+1", "1.50", "1.", "01", "1.0123456789", "99999999999", "2019-01-01T00:00:00Z"] {
            assert_eq!(share(odd).mtime, None, "{odd}");
        }
    }

    #[test]
    fn attributes_that_nobody_has_any_more_are_forgotten() {
        let mut pool = Pool::default();
        let kept = pool.share(&attributes(&[("content-type", "kept")]));
        for n in 0..Pool::FEW * 20 {
            pool.share(&attributes(&[("content-type", &n.to_string())]));
        }
        assert!(pool.texts.len() <= Pool::FEW + 1, "{}", pool.texts.len());
        assert!(Arc::ptr_eq(&pool.share(&attributes(&[("content-type", "kept")])).text, &kept.text));
    }
}
