//! What an expansion depends on besides the configuration.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::listing::{Inventory, Listing, Omission, Source, SourceKind};
use crate::id::PublicKey;
use crate::mirrors::names::KEPT_PREFIX;
use crate::readiness::settings::StreamSettings;
use crate::settings::patterns::{is_pattern, matches};
use crate::settings::router::{DesiredEntries, Node, PeerRef};
use crate::subject::Filter;

/// The streams of a collection.
const DELTAS_PREFIX: &str = "RHIO_DELTAS_";
const INDEX_PREFIX: &str = "RHIO_INDEX_";
const VIEW_PREFIX: &str = "KV_rhio_";
/// The streams of NATS's MQTT sessions.
const MQTT_PREFIX: &str = "$MQTT_";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub state_stream: String,
    pub inbox_prefix: String,
    /// `None` until they have been listed.
    pub streams: Option<BTreeMap<String, LocalStream>>,
    pub buckets: Option<BTreeSet<String>>,
    /// The last listing of each author.
    pub listings: BTreeMap<PublicKey, Listing>,
    /// The stored records. A subscription starts only once it has one.
    pub records: BTreeMap<SourceId, Record>,
    /// The inputs whose last refresh failed. Their earlier values still apply.
    pub stale: BTreeSet<Input>,
}

/// Something that a pattern needs in order to expand.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Input {
    Streams,
    Buckets,
    Records,
    /// The update of a copy's subjects.
    Subjects,
    Listing(PublicKey),
    /// The key of a peer that has not joined.
    Node(String),
    /// Permission from the author with this name to read anything that the pattern selects.
    Access(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalStream {
    pub kind: StreamKind,
    pub subjects: Vec<Filter>,
    /// Its `Created` time; `None` while it is offline.
    pub created_at: Option<String>,
    pub settings: StreamSettings,
    /// The subjects on which NATS publishes its messages again.
    pub republished: Option<Filter>,
    /// The streams that NATS fills it from. `None` stands for one in another account or domain.
    pub upstreams: Vec<Option<String>>,
    /// Whether it is known to have no durable consumer. Only a stream with upstreams is checked.
    pub has_no_consumers: bool,
    /// It holds every message that it has ever stored.
    pub has_whole_history: bool,
    /// The author, if it is a mirror that rhio feeds.
    pub mirror_of: Option<PublicKey>,
    /// It refuses producers since a demotion. The other fields describe it without that fence.
    pub is_demoted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamKind {
    #[default]
    Plain,
    /// It has work-queue or interest retention.
    Queue,
    Mirror,
    /// It has sources or a subject transform, so it stores subjects that it does not capture.
    Derived,
    /// NATS reports only its name, as for a stream whose servers are down.
    Offline,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceId {
    pub kind: SourceKind,
    pub author: PublicKey,
    pub name: String,
}

/// A source that a pattern has accepted. It is stored, so that the subscription starts while the author is away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub kind: SourceKind,
    pub author: PublicKey,
    /// The author's local name, which survives a rotation of its key.
    pub node: Option<String>,
    pub source: Source,
    /// Its local stream or bucket is created for this source.
    pub is_created: bool,
    /// That stream's `Created` time, once it has been listed.
    pub created_at: Option<String>,
    /// The author no longer lists it.
    pub is_gone: bool,
    /// The subjects that the source no longer has, and that its copy still captures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<Filter>,
}

impl Record {
    pub fn id(&self) -> SourceId {
        SourceId { kind: self.kind, author: self.author, name: self.source.name.clone() }
    }

    /// The node that has the original.
    pub fn origin(&self) -> PublicKey {
        self.source.copy_of.unwrap_or(self.author)
    }
}

/// A peer that a pattern subscribes to.
#[derive(Clone, Copy)]
pub(super) struct Author<'a> {
    pub key: PublicKey,
    pub name: Option<&'a str>,
}

impl Author<'_> {
    pub fn title(&self) -> String {
        self.name.map_or_else(|| self.key.short(), str::to_owned)
    }
}

pub(super) struct Context<'a> {
    pub configured: &'a DesiredEntries,
    pub nodes: &'a [Node],
    pub me: PublicKey,
    pub facts: &'a Facts,
}

impl<'a> Context<'a> {
    /// The peers that an entry's `node` or `public_key` means.
    pub fn authors(&self, peer: &PeerRef) -> Vec<Author<'a>> {
        let others = self.nodes.iter().filter(|node| node.public_key != self.me);
        let mut known = others.map(|node| Author { key: node.public_key, name: node.name.as_deref() });
        match peer {
            PeerRef::Key(key) => vec![known.find(|node| node.key == *key).unwrap_or(Author { key: *key, name: None })],
            PeerRef::Name(name) => known.filter(|node| node.name.is_some_and(|it| matches(name, it))).collect(),
        }
    }

    /// The inputs that are lacking to know all of these peers' sources.
    pub fn missing_listings(&self, peer: &PeerRef, kind: SourceKind) -> Vec<Input> {
        let authors = self.authors(peer);
        if authors.is_empty() && !is_pattern(&peer.to_string()) {
            return vec![Input::Node(peer.to_string())];
        }
        let is_current = |key: &PublicKey| {
            self.facts.listings.get(key).is_some_and(|listing| listing.has_all(kind))
                && !self.facts.stale.contains(&Input::Listing(*key))
        };
        authors.iter().map(|author| author.key).filter(|key| !is_current(key)).map(Input::Listing).collect()
    }

    pub fn missing_access(&self, author: Author, kind: SourceKind, pattern: &str) -> Option<Input> {
        let is_current = !self.facts.stale.contains(&Input::Listing(author.key));
        let is_denied = self.facts.listings.get(&author.key)?.denies(kind, pattern);
        (is_current && is_denied).then(|| Input::Access(author.title()))
    }

    pub fn omissions(&self, author: Author, kind: SourceKind) -> Vec<&'a Omission> {
        let all = self.facts.listings.get(&author.key).into_iter().flat_map(|listing| &listing.omitted);
        all.filter(|omission| omission.kind == kind).collect()
    }

    pub fn inventory(&self, author: PublicKey) -> Option<&'a Inventory> {
        self.facts.listings.get(&author).map(|listing| &listing.inventory)
    }

    /// The selected sources of these peers, from their listings and the records. Those with a record come first, so
    /// that a new one cannot displace them.
    pub fn sources(
        &self,
        peer: &PeerRef,
        kind: SourceKind,
        selects: impl Fn(&str) -> bool,
    ) -> Vec<(Author<'a>, Record)> {
        let mut all = Vec::new();
        for author in self.authors(peer) {
            let listing = self.facts.listings.get(&author.key);
            let is_complete = listing.is_some_and(|listing| listing.has_all(kind));
            let mut by_name = BTreeMap::new();
            for stored in self.facts.records.values().filter(|it| it.kind == kind && it.author == author.key) {
                by_name
                    .insert(&stored.source.name, Record { is_gone: stored.is_gone || is_complete, ..stored.clone() });
            }
            for source in listing.into_iter().flat_map(|listing| listing.sources(kind)) {
                let record = Record {
                    kind,
                    author: author.key,
                    node: author.name.map(str::to_owned),
                    source: source.clone(),
                    is_created: by_name.get(&source.name).is_some_and(|stored| stored.is_created),
                    created_at: by_name.get(&source.name).and_then(|stored| stored.created_at.clone()),
                    is_gone: false,
                    dropped: Vec::new(),
                };
                by_name.insert(&source.name, record);
            }
            all.extend(by_name.into_values().filter(|it| selects(&it.source.name)).map(|record| (author, record)));
        }
        all.sort_by_cached_key(|(_, record)| !self.facts.records.contains_key(&record.id()));
        all
    }
}

impl Facts {
    /// The same without the records of the copies that another stream has replaced.
    pub(super) fn without_replaced(&self) -> Cow<'_, Self> {
        let mut facts = Cow::Borrowed(self);
        for (id, _) in self.records.iter().filter(|(_, record)| self.is_replaced(record)) {
            facts.to_mut().records.remove(id);
        }
        facts
    }

    /// A restore changes `Created` too. So a stream stays the copy if it has a subject of a source that still exists.
    fn is_replaced(&self, record: &Record) -> bool {
        let is_copy = record.kind == SourceKind::Stream && record.is_created;
        let Some(local) = self.stream(&record.source.name).filter(|_| is_copy) else { return false };
        let is_related = || local.subjects.iter().any(|one| record.source.subjects.iter().any(|it| it.overlaps(one)));
        let is_recreated = local.created_at.is_some() && local.created_at != record.created_at;
        is_recreated && (record.is_gone && record.created_at.is_some() || !is_related())
    }

    /// The records for which local streams were created, by name.
    pub(super) fn copies(&self) -> BTreeMap<String, Record> {
        let copies = self.records.values().filter(|record| record.kind == SourceKind::Stream && record.is_created);
        copies.map(|record| (record.source.name.clone(), record.clone())).collect()
    }

    /// The listing of the local streams or buckets, unless it is current.
    pub(super) fn missing(&self, kind: SourceKind) -> Option<Input> {
        let (input, is_known) = match kind {
            SourceKind::Stream => (Input::Streams, self.streams.is_some()),
            SourceKind::Bucket => (Input::Buckets, self.buckets.is_some()),
        };
        (!is_known || self.stale.contains(&input)).then_some(input)
    }

    pub(super) fn stream(&self, name: &str) -> Option<&LocalStream> {
        self.streams.as_ref()?.get(name)
    }

    /// Whether a stream holds the state of a node or a collection, which no standby needs a copy of.
    pub(super) fn is_rhio_state(&self, name: &str) -> bool {
        let mut subjects = self.stream(name).into_iter().flat_map(|stream| &stream.subjects);
        let has_deltas = |collection: &str| self.stream(&format!("{DELTAS_PREFIX}{collection}")).is_some();
        name == self.state_stream
            || name.starts_with(DELTAS_PREFIX)
            || name.starts_with(INDEX_PREFIX)
            || name.starts_with(KEPT_PREFIX)
            || name.strip_prefix(VIEW_PREFIX).is_some_and(has_deltas)
            || subjects.any(|subject| subject.as_str().starts_with("$RHIO."))
    }

    /// Whether a name is reserved for the state of rhio or NATS.
    pub(super) fn is_internal(&self, name: &str) -> bool {
        self.is_rhio_state(name) || name.starts_with(VIEW_PREFIX) || name.starts_with(MQTT_PREFIX)
    }
}
