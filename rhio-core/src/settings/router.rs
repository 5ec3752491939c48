//! Settings of the data path: peers, publications, subscriptions and the object store.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::nats::Leaf;
use super::net::NodeEndpoint;
pub use super::patterns::Selector;
pub use super::streams::{ConsumerPatterns, CreateStream, SharedConsumers};
use crate::id::PublicKey;
pub use crate::jetstream::capabilities::WriteOptions;
pub use crate::object::deletes::Deletes;
pub use crate::object::keys::{KeyFilter, KeyPatterns};
use crate::peers::access::{Access, AllowedPeers};
use crate::secret::Secret;
use crate::settings::overlap;
pub use crate::settings::overlap::Conflict;
pub use crate::settings::start::Start;
use crate::signed::Signatures;
use crate::subject::Filter;
use crate::subject::map::SubjectMap;

/// Region that S3 requests are signed for, unless set.
pub const DEFAULT_S3_REGION: &str = "eu-central-1";

/// How long others may forward what this node publishes, unless set.
pub const DEFAULT_VALID_FOR: Duration = Duration::from_secs(7 * 86_400);

/// The settings that are fixed for the life of a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Nodes with another id never connect.
    pub network_id: String,
    /// Whether peers advertise the logs that they hold.
    pub gossip: bool,
    /// Whether peers exchange addresses.
    pub discovery: bool,
    /// Whether peers are discovered with mDNS.
    pub mdns: bool,
    /// This node's external addresses.
    pub addresses: Vec<NodeEndpoint>,
    /// Whether and how long logs are forwarded.
    pub forwarding: Forwarding,
    /// The local object store, if there is one.
    pub s3: Option<S3>,
    /// Where mirrors are fed.
    pub leaf: Option<Leaf>,
    pub import: Import,
}

/// The peers and entries that a router reconciles to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredEntries {
    /// This node's own name.
    pub name: Option<String>,
    pub nodes: Vec<Node>,
    pub access: Access,
    pub publish: Publish,
    pub subscribe: Subscribe,
    /// Streams whose missing messages a layer above recovers from other peers. A loss there does not degrade health.
    pub repaired_streams: Vec<String>,
}

impl DesiredEntries {
    /// The peers that may read a publication. Names that are not among `nodes` are ignored.
    pub fn readers(&self, nodes: &[Node], allow: Option<&[PeerRef]>) -> AllowedPeers {
        let allow: Option<Vec<PublicKey>> =
            allow.map(|peers| peers.iter().filter_map(|peer| peer.resolve(nodes)).collect());
        AllowedPeers::of(self.access, &nodes.iter().map(|node| node.public_key).collect(), allow.as_deref())
    }

    pub fn has_stream_patterns(&self) -> bool {
        !self.publish.streams.is_empty() || !self.subscribe.streams.is_empty()
    }

    /// Whether an entry under `nats_subjects` uses this local stream.
    pub fn lists_stream(&self, stream: &str) -> bool {
        let mut subscribed = self.subscribe.nats_subjects.iter().chain(&self.subscribe.subject_patterns);
        subscribed.any(|entry| entry.stream == stream)
            || self.publish.nats_subjects.iter().any(|it| it.stream == stream)
    }

    pub fn has_bucket_patterns(&self) -> bool {
        !self.publish.bucket_patterns.is_empty() || !self.subscribe.bucket_patterns.is_empty()
    }

    /// Whether it selects streams or buckets by pattern.
    pub fn has_source_patterns(&self) -> bool {
        self.has_stream_patterns() || self.has_bucket_patterns()
    }
}

/// Checks the name of a node or an entry. A valid one needs no escaping in URLs, shells, subjects and labels, and is not a
/// mistyped or shortened public key.
///
/// # Errors
/// What is wrong with it, as the predicate of a sentence: "is empty".
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let hex_run = name.split(|c: char| !c.is_ascii_hexdigit()).map(str::len).max().unwrap_or_default();
    if name.is_empty() {
        Err("is empty")
    } else if hex_run >= 16 || hex_run >= 8 && hex_run == name.len() {
        Err("looks like a public key or a part of one")
    } else if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b)) {
        Err("has a character other than ASCII letters, digits, '-' and '_'")
    } else if name.starts_with(['-', '_']) {
        Err("does not start with a letter or a digit")
    } else if name.len() > 40 {
        Err("is longer than 40 characters")
    } else {
        Ok(())
    }
}

/// A peer as an entry refers to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRef {
    Key(PublicKey),
    /// By the name of a configured or joined peer. It may not have joined yet.
    Name(String),
}

impl PeerRef {
    /// Its key, if that is given or among these nodes.
    pub fn resolve(&self, nodes: &[Node]) -> Option<PublicKey> {
        match self {
            Self::Key(key) => Some(*key),
            Self::Name(name) => nodes.iter().find(|node| node.name.as_ref() == Some(name)).map(|node| node.public_key),
        }
    }
}

impl fmt::Display for PeerRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => key.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// A local label for it.
    pub name: Option<String>,
    pub public_key: PublicKey,
    /// Where to reach it; empty when only it dials us, or a relay leads there.
    pub endpoints: Vec<NodeEndpoint>,
    /// The send rate limit in bytes per second; `None` for unlimited.
    pub max_rate: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publish {
    /// Local buckets.
    pub s3_buckets: Vec<PublishBucket>,
    /// Subjects of local streams. On one stream, no two of them are the same or overlap in part.
    pub nats_subjects: Vec<PublishSubject>,
    pub streams: Vec<PublishStreams>,
    /// The configured `s3_buckets` whose `bucket` is a pattern.
    pub bucket_patterns: Vec<PublishBucket>,
}

/// Whole streams, KV buckets and object stores. The other fields are as in [`PublishSubject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishStreams {
    pub name: Option<String>,
    pub selector: Selector,
    pub allow: Option<Vec<PeerRef>>,
    pub consumers: ConsumerPatterns,
    /// They are published for mirrors, and not for copies.
    pub mirror: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishBucket {
    /// A label for commands and status.
    pub name: Option<String>,
    /// The name of the pattern that it was expanded from.
    pub pattern: Option<String>,
    pub bucket: String,
    pub filter: KeyFilter,
    /// Keys that are signed only after the data written before them. `None`: those of Spark, Delta and Iceberg.
    pub commit_markers: Option<KeyPatterns>,
    /// Who may read it; `None`: as `access` says.
    pub allow: Option<Vec<PeerRef>>,
    /// Maximum subscribers that this node serves itself; further ones are redirected to them.
    pub max_direct: u32,
    /// When its originals are deleted. `None`: never.
    pub moves: Option<MoveRule>,
    /// No application writes a key while rhio writes or moves it.
    pub exclusive: bool,
}

/// An original is deleted once `copies` of `nodes` store it, and it is older than `min_age`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRule {
    pub nodes: Vec<PeerRef>,
    pub copies: usize,
    pub min_age: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishSubject {
    /// A label for commands and status.
    pub name: Option<String>,
    /// The name of the pattern that it was expanded from.
    pub pattern: Option<String>,
    pub subject: Filter,
    /// The local stream that captures it.
    pub stream: String,
    /// Who may read it; `None`: as `access` says.
    pub allow: Option<Vec<PeerRef>>,
    /// Maximum subscribers that this node serves itself while replicas exist. Default 8.
    pub max_direct: u32,
    /// The requirement on application signatures. Default check.
    pub signatures: Signatures,
    pub consumers: SharedConsumers,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscribe {
    /// Other nodes' buckets. No two go into the same local bucket.
    pub s3_buckets: Vec<SubscribeBucket>,
    /// Other nodes' subjects. No two of one author into one local stream overlap.
    pub nats_subjects: Vec<SubscribeSubject>,
    pub streams: Vec<SubscribeStreams>,
    /// The configured `nats_subjects` whose author's name is a pattern. Their variables are not replaced yet.
    pub subject_patterns: Vec<SubscribeSubject>,
    /// The configured `s3_buckets` whose author's name or `remote_bucket` is a pattern, likewise.
    pub bucket_patterns: Vec<SubscribeBucket>,
}

/// Other nodes' whole streams, each into a stream of the same name. The other fields are as in [`SubscribeSubject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeStreams {
    pub name: Option<String>,
    /// A name may be a pattern.
    pub author: PeerRef,
    pub selector: Selector,
    /// The most streams that it replicates, including the copies whose source is gone.
    pub max_streams: usize,
    /// Only its overrides apply.
    pub create: CreateStream,
    pub writes: WriteOptions,
    pub consumers: ConsumerPatterns,
    pub paused: bool,
    /// The local streams are mirrors, and not copies.
    pub mirror: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeBucket {
    /// A label for commands and status.
    pub name: Option<String>,
    /// The name of the pattern that it was expanded from.
    pub pattern: Option<String>,
    /// Its name at the author.
    pub remote_bucket: String,
    /// The local bucket for its objects. `None` only with [`Fetch::OnDemand`].
    pub local_bucket: Option<String>,
    /// A missing local bucket is created.
    pub create: bool,
    /// Which objects it stores.
    pub fetch: Fetch,
    pub author: PeerRef,
    /// Whether the author's deletes are replicated.
    pub deletes: Deletes,
    /// What the entry states about mass overwrites. [`holds_overwrites`](Self::holds_overwrites) adds the default.
    pub hold_overwrites: Option<bool>,
    /// Edits and deletes of copies reach the originals, in both directions.
    pub mirror: bool,
    /// No application writes a key while rhio writes or deletes it.
    pub exclusive: bool,
    /// Only the author's keys that start with it are replicated.
    pub prefix: String,
    /// The local key is this, followed by the author's whole key.
    pub local_prefix: String,
    /// Replaced and deleted replicas are kept under it. It starts at the local bucket's root and ends in `/`.
    pub backup_prefix: Option<String>,
    /// Only content whose verdict is valid is stored.
    pub requires_valid: bool,
    /// New versions reuse the unchanged blocks of stored ones.
    pub delta: bool,
    /// Keys that are stored only after the data written before them. `None`: those of Spark, Delta and Iceberg.
    pub commit_markers: Option<KeyPatterns>,
    /// It is paused, whatever the stored requests say.
    pub paused: bool,
}

impl SubscribeBucket {
    /// Whether a mass overwrite waits for confirmation.
    pub fn holds_overwrites(&self) -> bool {
        self.hold_overwrites.unwrap_or(self.mirror || self.backup_prefix.is_some())
    }

    /// Whether each change waits for confirmation once the source has gone back in time, because nothing else would
    /// keep the copies that it destroys.
    pub fn holds_rollbacks(&self) -> bool {
        let destroys_copies = self.backup_prefix.is_none() && (self.mirror || self.deletes == Deletes::Follow);
        destroys_copies && self.hold_overwrites != Some(false)
    }

    /// Whether it moves the old parts aside when a job overwrites its folder.
    pub fn sets_replaced_parts_aside(&self) -> bool {
        self.deletes == Deletes::Keep && self.commit_markers.as_ref().is_none_or(|patterns| !patterns.is_empty())
    }

    /// The local bucket, and what all of the subscription's keys in it start with.
    pub fn destination(&self) -> Option<(String, String)> {
        Some((self.local_bucket.clone()?, format!("{}{}", self.local_prefix, self.prefix)))
    }

    /// The local bucket, and what the keys of the subscription's backups start with.
    pub fn backups(&self) -> Option<(String, String)> {
        self.local_bucket.clone().zip(self.backup_prefix.clone())
    }
}

/// Which objects a subscription stores. It always follows the whole catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Fetch {
    #[default]
    All,
    /// Those under a pinned prefix.
    OnDemand,
    /// Its share of a group's copies.
    Shard {
        /// The group. A node that is not in it has no share.
        among: Vec<PeerRef>,
        /// How many members store each object.
        copies: usize,
    },
}

impl Fetch {
    /// Its name in the configuration and the status.
    pub fn name(&self) -> &'static str {
        match self {
            Self::All => "all",
            Self::OnDemand => "on_demand",
            Self::Shard { .. } => "shard",
        }
    }

    /// The members of its shard group.
    pub fn members(&self) -> &[PeerRef] {
        if let Self::Shard { among, .. } = self { among } else { &[] }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeSubject {
    /// A label for commands and status.
    pub name: Option<String>,
    /// The name of the pattern that it was expanded from.
    pub pattern: Option<String>,
    pub subject: Filter,
    /// The only stream of the author that it reads; `None` for all that publish the subject.
    pub source_stream: Option<String>,
    /// The local stream that must capture it.
    pub stream: String,
    pub author: PeerRef,
    /// What to do when the author is offline and no replica has the next message.
    pub missing: OnMissingMessage,
    pub start: Start,
    /// How its subjects are mapped to local ones.
    pub subjects: SubjectMap,
    /// How it writes. All subscriptions into one stream agree on `exclusive`.
    pub writes: WriteOptions,
    /// How a missing stream is created; `None` leaves that to the user.
    pub create: Option<CreateStream>,
    /// The source's durable consumers that it follows.
    pub consumers: ConsumerPatterns,
    /// It is paused, whatever the stored requests say.
    pub paused: bool,
}

impl SubscribeSubject {
    /// Its subjects in the destination stream.
    pub fn local_subject(&self) -> Filter {
        self.subjects.filter_to_local(&self.subject).unwrap_or_else(|| self.subject.clone())
    }

    /// What keeps it from running beside another subscription to the same author into the same stream.
    pub fn conflict(&self, other: &Self) -> Option<Conflict> {
        self.overlap_entry().conflict(&other.overlap_entry())
    }

    /// The parts of it that decide whether it overlaps another subscription.
    pub fn overlap_entry(&self) -> overlap::Entry<'_> {
        overlap::Entry { filter: &self.subject, subjects: &self.subjects, start: self.start }
    }
}

/// Whether replicas serve the logs of other authors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// This node serves what it holds of other authors, as far as those allow. Default true.
    pub enabled: bool,
    /// The lifetime of this node's forwarding grants; zero forbids forwarding. Default 7 days.
    pub valid_for: Duration,
}

impl Default for Forwarding {
    fn default() -> Self {
        Self { enabled: true, valid_for: DEFAULT_VALID_FOR }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3 {
    /// Where it is. Default `http://localhost:9000`.
    pub endpoint: S3Endpoint,
    /// Region that requests are signed for. Default: `AWS_REGION`, else `eu-central-1`.
    pub region: String,
    /// Static keys. Default: the AWS credential chain, else unsigned requests.
    pub credentials: Option<S3Credentials>,
    /// The CA that signed the server's certificate, PEM. Default: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Buckets are named in the path of a request, not in the host name. Default true.
    pub path_style: bool,
    /// Time between two listings of a bucket, 100 ms to a day. `None`: it grows while nothing changes.
    pub poll_interval: Option<Duration>,
    /// How long an object must be unmodified before it is read, up to an hour. Default: see [`S3::settle`].
    pub settle: Option<Duration>,
    /// Subject under which the server's notifications of changes arrive. Default: none.
    pub events: Option<Filter>,
    /// The server-side encryption of written objects. Default: the bucket's.
    pub encryption: Option<String>,
    pub kms_key_id: Option<String>,
    /// The storage class of written objects. Default: the bucket's.
    pub storage_class: Option<String>,
    /// The part size of multipart uploads. Default: by the object's size.
    pub part_size: Option<u64>,
}

/// Where buckets are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum S3Endpoint {
    /// An S3 server: `http://` or `https://`, host and optional port.
    Server(String),
    /// A folder in which each bucket is a folder.
    Folder(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Credentials {
    pub access_key: String,
    pub secret_key: Secret,
    pub session_token: Option<Secret>,
}

/// What `rhio.import` may read, and where it puts it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// Files below these folders, and no others. Default: none.
    pub dirs: Vec<PathBuf>,
    /// The bucket for a request that names none. Default: the first published one.
    pub bucket: Option<String>,
}

/// What a subscription does when its author is offline and no replica has the next message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnMissingMessage {
    /// It waits: the author may have it.
    #[default]
    Wait,
    /// It counts that as lost and goes on: the author is gone for good.
    Skip,
}

impl Default for S3 {
    fn default() -> Self {
        Self {
            endpoint: S3Endpoint::Server("http://localhost:9000".into()),
            region: DEFAULT_S3_REGION.into(),
            credentials: None,
            ca: None,
            path_style: true,
            events: None,
            poll_interval: None,
            settle: None,
            encryption: None,
            kms_key_id: None,
            storage_class: None,
            part_size: None,
        }
    }
}

impl S3 {
    /// How long an object must be unmodified before it is read. The default is 2 s in a folder, where partly written files
    /// are visible, and zero on a server.
    pub fn settle(&self) -> Duration {
        let default = match self.endpoint {
            S3Endpoint::Server(_) => Duration::ZERO,
            S3Endpoint::Folder(_) => Duration::from_secs(2),
        };
        self.settle.unwrap_or(default)
    }
}
