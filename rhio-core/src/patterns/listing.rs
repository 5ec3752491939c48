//! What an author publishes to one peer. It travels as JSON, and unknown fields are ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::PublicKey;
use crate::readiness::settings::StreamSettings;
use crate::settings::patterns::{is_bucket_name, overlap};
use crate::settings::streams::is_jetstream_name;
use crate::subject::Filter;
use crate::text::plain;

/// The most whole streams in a listing, and the most buckets and omissions.
pub const MAX_SOURCES: usize = 4096;
/// The most subjects of all its whole streams. It bounds the work of finding overlaps.
pub const MAX_SUBJECTS: usize = 8192;
/// The most bytes in the subjects of one stream, so that its record fits into a message.
pub const MAX_SUBJECT_BYTES: usize = 32 * 1024;
/// The most characters in the name of an omission.
pub const MAX_NAME_LEN: usize = 255;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Listing {
    pub streams: Vec<Source>,
    pub subjects: Vec<ListedSubject>,
    pub buckets: Vec<Source>,
    /// `false` while the author cannot list its streams, so that a missing one may still exist.
    pub has_all_streams: bool,
    pub has_all_buckets: bool,
    pub omitted: Vec<Omission>,
    pub patterns: ReadablePatterns,
    pub inventory: Inventory,
    pub mirrors: Mirrors,
}

/// What the peer may mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Mirrors {
    pub streams: Vec<String>,
    /// As in [`ReadablePatterns`].
    pub patterns: Vec<String>,
}

impl Mirrors {
    /// Like [`Listing::denies`].
    pub fn denies(&self, pattern: &str) -> bool {
        !self.patterns.iter().any(|it| overlap(it, pattern))
    }

    fn is_valid(&self) -> bool {
        self.streams.len() <= MAX_SOURCES && self.streams.iter().all(|name| is_jetstream_name(name))
    }
}

/// With this, a listing names everything that the author's readable patterns select: as a source, in `omitted`, or in
/// `derived`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// Those of each whole stream.
    pub settings: BTreeMap<String, StreamSettings>,
    /// The streams that NATS can fill again from whole streams, each with the names of those.
    pub derived: BTreeMap<String, Vec<String>>,
}

impl Inventory {
    fn is_valid(&self) -> bool {
        self.settings.len().max(self.derived.len()) <= MAX_SOURCES
            && self.settings.values().all(StreamSettings::is_valid)
            && self.derived.keys().chain(self.derived.values().flatten()).all(|name| is_jetstream_name(name))
    }
}

/// The author's patterns that the peer may read, whether or not they match anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadablePatterns {
    pub streams: Vec<String>,
    pub buckets: Vec<String>,
}

/// A stream or bucket that one of those patterns selects, but does not publish to the peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Omission {
    pub kind: SourceKind,
    /// Only for display and matching. It may be invalid as the name of a stream or bucket.
    pub name: String,
    pub cause: Cause,
    /// As in [`Source`].
    pub copy_of: Option<PublicKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    Queue,
    Derived,
    Mirror,
    Reserved,
    /// An entry that names it decides its readers.
    Named,
    /// The author stores other nodes' objects in it, which a mirror would lack.
    Collected,
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ListedSubject {
    pub subject: Filter,
    pub stream: String,
}

/// A whole stream or a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub name: String,
    /// If a pattern created it as a copy: the node that has the original.
    pub copy_of: Option<PublicKey>,
    pub subjects: Vec<Filter>,
    /// It has work-queue or interest retention.
    pub is_queue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SourceKind {
    Stream,
    Bucket,
}

pub fn subject_bytes(subjects: &[Filter]) -> usize {
    subjects.iter().map(|subject| subject.as_str().len()).sum()
}

impl Listing {
    /// Whether it is within the limits, and its names are safe in API subjects, paths and messages.
    pub fn is_valid(&self) -> bool {
        let is_stream = |stream: &Source| {
            is_jetstream_name(&stream.name) && (1..=MAX_SUBJECT_BYTES).contains(&subject_bytes(&stream.subjects))
        };
        self.streams.len().max(self.buckets.len()).max(self.omitted.len()) <= MAX_SOURCES
            && self.omitted.iter().all(|it| it.name.chars().count() <= MAX_NAME_LEN && plain(&it.name) == it.name)
            && self.streams.iter().map(|stream| stream.subjects.len()).sum::<usize>() <= MAX_SUBJECTS
            && self.streams.iter().all(is_stream)
            && self.subjects.iter().all(|entry| is_jetstream_name(&entry.stream))
            && self.buckets.iter().all(|bucket| is_bucket_name(&bucket.name) && bucket.subjects.is_empty())
            && self.inventory.is_valid()
            && self.mirrors.is_valid()
    }

    pub fn sources(&self, kind: SourceKind) -> &[Source] {
        match kind {
            SourceKind::Stream => &self.streams,
            SourceKind::Bucket => &self.buckets,
        }
    }

    pub fn readable_patterns(&self, kind: SourceKind) -> &[String] {
        match kind {
            SourceKind::Stream => &self.patterns.streams,
            SourceKind::Bucket => &self.patterns.buckets,
        }
    }

    /// Whether the peer may read nothing that matches a pattern, not even a source that is created later.
    pub fn denies(&self, kind: SourceKind, pattern: &str) -> bool {
        let names = self.sources(kind).iter().map(|source| &source.name);
        !self.readable_patterns(kind).iter().chain(names).any(|it| overlap(it, pattern))
    }

    pub fn has_all(&self, kind: SourceKind) -> bool {
        match kind {
            SourceKind::Stream => self.has_all_streams,
            SourceKind::Bucket => self.has_all_buckets,
        }
    }
}
