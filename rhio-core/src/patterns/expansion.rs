//! The result of expanding all patterns.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Input, Record, SourceId};
use super::listing::{
    Cause, ListedSubject, Listing, MAX_NAME_LEN, MAX_SOURCES, Omission, ReadablePatterns, Source, SourceKind,
};
use super::report::Report;
use crate::id::PublicKey;
use crate::peers::grant::Offer;
use crate::settings::patterns::matches;
use crate::settings::router::{DesiredEntries, Node, PeerRef, Publish, SubscribeBucket, SubscribeSubject};
use crate::subject::Filter;
use crate::text::plain;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The configured entries, followed by the expanded ones.
    pub entries: DesiredEntries,
    pub reports: Vec<Report>,
    /// The peers whose listings are needed.
    pub authors: BTreeSet<PublicKey>,
    /// The records that should be stored, and no others.
    pub records: BTreeMap<SourceId, Record>,
    /// The created streams that lack a subject of their source, each with all that it should capture.
    pub new_subjects: BTreeMap<String, Vec<Filter>>,
    /// The copies with a subject that has moved to another source, each with what it should capture once it has caught up.
    pub releases: BTreeMap<String, Vec<Filter>>,
    /// The former entries of the streams that are gone, each with its author.
    pub retired_streams: Vec<(SubscribeSubject, PublicKey)>,
    pub retired_buckets: Vec<SubscribeBucket>,
    /// The streams that are published whole.
    pub(super) whole_streams: BTreeMap<String, Source>,
    /// The origin of each local bucket that is a copy.
    pub(super) bucket_origins: BTreeMap<String, PublicKey>,
    /// The sources with data of their own that a pattern selects but does not publish.
    pub(super) omitted: BTreeMap<(SourceKind, String), Cause>,
    /// What the publishing patterns lack.
    pub(super) unlisted: BTreeSet<Input>,
}

impl Expansion {
    /// Whether a pattern may publish this once a listing that has failed, or not run yet, succeeds.
    pub fn may_publish_later(&self, offer: &Offer) -> bool {
        let Publish { streams, bucket_patterns, .. } = &self.entries.publish;
        match offer {
            Offer::Messages { stream, filter } => {
                (self.unlisted.contains(&Input::Streams) && *filter == Filter::all())
                    && streams.iter().any(|entry| entry.selector.selects(stream))
            }
            Offer::Bucket(name) => {
                self.unlisted.contains(&Input::Buckets) && bucket_patterns.iter().any(|it| matches(&it.bucket, name))
            }
        }
    }

    /// What a peer may read.
    pub fn listing(&self, nodes: &[Node], peer: &PublicKey) -> Listing {
        let DesiredEntries { publish, repaired_streams, .. } = &self.entries;
        let admits = |allow: &Option<Vec<PeerRef>>| self.entries.readers(nodes, allow.as_deref()).admit(peer);
        let mut listing = Listing {
            has_all_streams: !self.unlisted.contains(&Input::Streams),
            has_all_buckets: !self.unlisted.contains(&Input::Buckets),
            ..Listing::default()
        };
        for entry in
            publish.nats_subjects.iter().filter(|it| admits(&it.allow) && !repaired_streams.contains(&it.stream))
        {
            match self.whole_streams.get(&entry.stream).filter(|_| entry.subject == Filter::all()) {
                Some(source) => listing.streams.push(source.clone()),
                None => listing
                    .subjects
                    .push(ListedSubject { subject: entry.subject.clone(), stream: entry.stream.clone() }),
            }
        }
        for entry in publish.s3_buckets.iter().filter(|entry| admits(&entry.allow)) {
            let copy_of = self.bucket_origins.get(&entry.bucket).copied();
            listing.buckets.push(Source { name: entry.bucket.clone(), copy_of, ..Source::default() });
        }
        let streams: Vec<_> = publish.streams.iter().filter(|it| admits(&it.allow)).map(|it| &it.selector).collect();
        let buckets: Vec<_> =
            publish.bucket_patterns.iter().filter(|it| admits(&it.allow)).map(|it| it.bucket.clone()).collect();
        self.add_omissions(&mut listing, |kind, name| match kind {
            SourceKind::Stream => streams.iter().any(|selector| selector.selects(name)),
            SourceKind::Bucket => buckets.iter().any(|pattern| matches(pattern, name)),
        });
        let streams = streams.iter().map(|selector| selector.pattern.clone()).collect();
        Listing { patterns: Some(ReadablePatterns { streams, buckets }), ..listing }
    }

    fn add_omissions(&self, listing: &mut Listing, is_readable: impl Fn(SourceKind, &str) -> bool) {
        for (&(kind, ref name), &cause) in &self.omitted {
            if !is_readable(kind, name) || listing.sources(kind).iter().any(|source| source.name == *name) {
                continue;
            }
            if listing.omitted.len() < MAX_SOURCES {
                listing.omitted.push(Omission { kind, name: plain(name).chars().take(MAX_NAME_LEN).collect(), cause });
            } else {
                listing.has_all_streams &= kind != SourceKind::Stream;
                listing.has_all_buckets &= kind != SourceKind::Bucket;
            }
        }
    }
}
