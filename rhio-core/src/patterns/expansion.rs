//! The result of expanding all patterns.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Input, Record, SourceId};
use super::listing::{
    Cause, Inventory, ListedSubject, Listing, MAX_NAME_LEN, MAX_SOURCES, Mirrors, Omission, ReadablePatterns, Source,
    SourceKind,
};
use super::report::Report;
use crate::id::PublicKey;
use crate::peers::grant::Offer;
use crate::readiness::settings::StreamSettings;
use crate::settings::patterns::matches;
use crate::settings::router::{DesiredEntries, Node, PeerRef, Publish, SubscribeBucket, SubscribeSubject};
use crate::settings::streams::{PublishMirror, SubscribeMirror};
use crate::subject::Filter;
use crate::text::plain;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The configured entries, followed by the expanded ones.
    pub entries: DesiredEntries,
    /// By stream.
    pub published_mirrors: BTreeMap<String, PublishMirror>,
    /// The subscribed ones, by stream.
    pub mirrors: BTreeMap<String, SubscribeMirror>,
    /// The local streams that refuse producers.
    pub demoted: BTreeSet<String>,
    /// The copies that only a wildcard publishes. Their author has chosen their subjects, so what they capture here is
    /// withheld until a promotion.
    pub standby_copies: BTreeSet<String>,
    pub reports: Vec<Report>,
    /// The peers whose listings are needed.
    pub authors: BTreeSet<PublicKey>,
    /// The records that should be stored, and no others.
    pub records: BTreeMap<SourceId, Record>,
    /// The created streams that lack a subject of their source or its order, each with all that it should capture.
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
    /// Everything that a publishing pattern selects.
    pub(super) selected: BTreeMap<(SourceKind, String), Selected>,
    /// Those of `whole_streams`.
    pub(super) settings: BTreeMap<String, StreamSettings>,
    /// What the publishing patterns lack.
    pub(super) unlisted: BTreeSet<Input>,
}

/// What a pattern's reader learns about a stream or bucket that is not published to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selected {
    pub cause: Cause,
    pub copy_of: Option<PublicKey>,
    /// The local streams from which NATS could fill it again, if that would lose nothing.
    pub upstreams: Option<Vec<String>>,
}

impl Expansion {
    /// Whether a pattern may publish this once a listing that has failed, or not run yet, succeeds.
    pub fn may_publish_later(&self, offer: &Offer) -> bool {
        let Publish { streams, bucket_patterns, .. } = &self.entries.publish;
        match offer {
            Offer::Messages { stream, filter } => {
                (self.unlisted.contains(&Input::Streams) && *filter == Filter::all())
                    && streams.iter().any(|entry| !entry.mirror && entry.selector.selects(stream))
            }
            Offer::Bucket(name) => {
                !self.has_listed_buckets() && bucket_patterns.iter().any(|it| matches(&it.bucket, name))
            }
        }
    }

    pub fn has_listed_buckets(&self) -> bool {
        !self.unlisted.contains(&Input::Buckets)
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
        let streams: Vec<_> = publish.streams.iter().filter(|it| admits(&it.allow)).collect();
        let patterns =
            |mirror: bool| streams.iter().filter(move |it| it.mirror == mirror).map(|it| &it.selector.pattern);
        let mirrored = self.published_mirrors.values().filter(|it| it.readers.admit(peer));
        listing.mirrors = Mirrors {
            streams: mirrored.map(|it| it.stream.clone()).collect(),
            patterns: patterns(true).cloned().collect(),
        };
        let buckets: Vec<_> =
            publish.bucket_patterns.iter().filter(|it| admits(&it.allow)).map(|it| it.bucket.clone()).collect();
        self.add_inventory(&mut listing, |kind, name| match kind {
            SourceKind::Stream => streams.iter().any(|entry| entry.selector.selects(name)),
            SourceKind::Bucket => buckets.iter().any(|pattern| matches(pattern, name)),
        });
        let streams = patterns(false).cloned().collect();
        Listing { patterns: ReadablePatterns { streams, buckets }, ..listing }
    }

    fn add_inventory(&self, listing: &mut Listing, is_readable: impl Fn(SourceKind, &str) -> bool) {
        let listed: BTreeSet<_> = [SourceKind::Stream, SourceKind::Bucket]
            .into_iter()
            .flat_map(|kind| listing.sources(kind).iter().map(move |source| (kind, source.name.clone())))
            .collect();
        let is_listed = |stream: &String| listed.contains(&(SourceKind::Stream, stream.clone()));
        let mut inventory = Inventory { settings: self.settings.clone(), ..Inventory::default() };
        inventory.settings.retain(|stream, _| is_listed(stream));
        for (id, selected) in self.selected.iter().filter(|(id, _)| !listed.contains(*id) && is_readable(id.0, &id.1)) {
            let (kind, name) = id;
            let upstreams = selected.upstreams.as_ref().filter(|all| all.iter().all(is_listed));
            if let Some(upstreams) = upstreams.filter(|_| inventory.derived.len() < MAX_SOURCES) {
                inventory.derived.insert(name.clone(), upstreams.clone());
            } else if listing.omitted.len() < MAX_SOURCES {
                let name = plain(name).chars().take(MAX_NAME_LEN).collect();
                listing.omitted.push(Omission { kind: *kind, name, cause: selected.cause, copy_of: selected.copy_of });
            } else {
                listing.has_all_streams &= *kind != SourceKind::Stream;
                listing.has_all_buckets &= *kind != SourceKind::Bucket;
            }
        }
        listing.inventory = inventory;
    }
}
