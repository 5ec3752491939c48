//! What an author publishes to one peer. It travels as JSON, and unknown fields are ignored.

use serde::{Deserialize, Serialize};

use crate::id::PublicKey;
use crate::settings::patterns::is_bucket_name;
use crate::settings::streams::is_jetstream_name;
use crate::subject::Filter;

/// The most whole streams in a listing, and the most buckets.
pub const MAX_SOURCES: usize = 4096;
/// The most subjects of all its whole streams. It bounds the work of finding overlaps.
pub const MAX_SUBJECTS: usize = 8192;
/// The most bytes in the subjects of one stream, so that its record fits into a message.
pub const MAX_SUBJECT_BYTES: usize = 32 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Listing {
    pub streams: Vec<Source>,
    pub subjects: Vec<ListedSubject>,
    pub buckets: Vec<Source>,
    /// `false` while the author cannot list its streams, so that a missing one may still exist.
    pub has_all_streams: bool,
    pub has_all_buckets: bool,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
        self.streams.len().max(self.buckets.len()) <= MAX_SOURCES
            && self.streams.iter().map(|stream| stream.subjects.len()).sum::<usize>() <= MAX_SUBJECTS
            && self.streams.iter().all(is_stream)
            && self.subjects.iter().all(|entry| is_jetstream_name(&entry.stream))
            && self.buckets.iter().all(|bucket| is_bucket_name(&bucket.name) && bucket.subjects.is_empty())
    }

    pub fn sources(&self, kind: SourceKind) -> &[Source] {
        match kind {
            SourceKind::Stream => &self.streams,
            SourceKind::Bucket => &self.buckets,
        }
    }

    pub fn has_all(&self, kind: SourceKind) -> bool {
        match kind {
            SourceKind::Stream => self.has_all_streams,
            SourceKind::Bucket => self.has_all_buckets,
        }
    }
}
