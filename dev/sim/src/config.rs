//! What a run is made of.

use rhio_core::jetstream::capabilities::{StreamCapabilities, WriteOptions};
use rhio_core::subject::Filter;

use crate::base::NodeId;
use crate::broken::Broken;

mod draw;
mod provoking;

/// A node.
#[derive(Clone, Debug)]
pub struct Node {
    /// What it publishes of its stream.
    pub publishes: Option<Filter>,
    /// Whom it reads, and what of it.
    pub subscriptions: Vec<(NodeId, Filter)>,
}

/// How often what goes wrong. Rates are in thousandths; `mean_*` are mean times between faults, 0 for never.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Faults {
    /// A request to NATS is never carried out, the ones behind it are.
    pub lost_request: u64,
    /// A request is carried out and the answer lost.
    pub lost_answer: u64,
    /// When a connection to NATS breaks: one request is left out of the middle of those still carried out.
    pub hole: u64,
    /// The server declines a fast ingest batch.
    pub declined_batch: u64,
    /// A process is killed and started again.
    pub mean_kill: u64,
    /// A second process with the same key runs for a while.
    pub mean_twin: u64,
    /// The connections of a process to NATS break.
    pub mean_blip: u64,
    /// NATS is killed and started again; nothing is lost.
    pub mean_restart: u64,
    /// A cluster loses power: process and NATS, and the end of its streams.
    pub mean_cut: u64,
    /// Most changes that a power cut takes from a stream.
    pub cut_depth: u64,
    /// A stream is deleted and created again.
    pub mean_recreate: u64,
    /// A stream is edited or restored, perhaps from an older backup, and reports another `Created` time.
    pub mean_restore: u64,
    /// Connections between nodes break.
    pub mean_break: u64,
    /// Two nodes can't reach each other for a while.
    pub mean_part: u64,
    /// A message is deleted, or the oldest expire.
    pub mean_remove: u64,
}

/// What a run about buckets is made of. Means are between events, 0 for never.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Buckets {
    /// The first two nodes publish one bucket each, and subscribe the other's into it.
    pub both: bool,
    /// Deletes are followed.
    pub follow: bool,
    /// Different keys.
    pub keys: u64,
    /// Objects in a page of a listing.
    pub page: usize,
    /// Time between two listings.
    pub poll: u64,
    /// Objects that a subscriber brings here at once.
    pub parallel: usize,
    /// How long an object must have been still before it is read, in milliseconds.
    pub settle: u64,
    /// Of a thousand pages, those that leave a key out.
    pub left_out: u64,
    pub mean_change: u64,
    pub mean_clear: u64,
    pub mean_tamper: u64,
    pub mean_hide: u64,
    pub mean_lose: u64,
    /// Readers that never have a way to the author, but to the second node, which holds what it has.
    pub severed: Vec<NodeId>,
}

/// The indexes of buckets. Rates are in thousandths of the files that are opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct Indexes {
    /// The seed of the disks' faults.
    pub seed: u64,
    /// The size of the row cache.
    pub cache_rows: usize,
    /// The shortest time between two saves.
    pub save_interval: u64,
    /// The time between a standby's rounds; 0 for no standby.
    pub follow_interval: u64,
    /// The file is gone.
    pub deleted: u64,
    /// The file holds an earlier commit, perhaps of the other volume.
    pub rolled_back: u64,
    /// Reads, writes or commits will fail.
    pub failing: u64,
}

/// The forwarding scenario: the first node publishes, and the others subscribe, also through each other.
#[derive(Clone, Debug)]
pub struct Replicas {
    /// How long others may forward what the author publishes without hearing from it.
    pub valid_for: u64,
    /// Readers that never have a way to the author.
    pub severed: Vec<NodeId>,
    /// The author is gone for good when the faults end.
    pub author_leaves: bool,
    /// Mean time between changes of who may read; 0 for never.
    pub mean_revoke: u64,
    /// A replica that sends false frames.
    pub liar: Option<NodeId>,
}

/// The first node's stream as a work queue. Rates are in thousandths.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Queue {
    /// The consumer's filter.
    pub filter: Filter,
    pub ack_wait: u64,
    pub max_ack_pending: usize,
    pub lost_delivery: u64,
    pub lost_ack: u64,
    /// Every nth message cannot be replicated; 0 for none.
    pub rejected: usize,
    /// Subscribers have `missing: skip`.
    pub skips_missing: bool,
}

impl Queue {
    /// Whether the consumer delivers a subject.
    pub fn matches(&self, subject: &str) -> bool {
        self.filter.matches(subject.as_bytes())
    }

    /// Whether the message with this number cannot be replicated.
    pub fn rejects(&self, id: usize) -> bool {
        (id + 1).is_multiple_of(self.rejected)
    }
}

/// The leader changes of replicated streams. Rates are in thousandths; `mean_*` are mean times between faults, 0 for never.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// A leader steps down or crashes.
    pub mean_election: u64,
    /// A leader is cut off from its followers.
    pub mean_partition: u64,
    /// The rate of writes to a destination at which an election starts.
    pub election_at_write: u64,
    /// The rate of writes at which a partition starts.
    pub partition_at_write: u64,
    /// The rate of partitions in which a successor is elected before the old leader's lease ends.
    pub staggered: u64,
}

/// The consumers of a destination queue.
#[derive(Clone, Copy, Debug)]
pub struct Workers {
    /// The longest time until a message is consumed.
    pub max_delay: u64,
    /// Messages are consumed in stream order.
    pub is_ordered: bool,
}

/// The subscribers' streams. Their limits are lifted when the faults end.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    /// What subscribers know of them.
    pub capabilities: StreamCapabilities,
    /// The subscriptions' `exclusive`, `deduplicate` and `strict_order`.
    pub options: WriteOptions,
    /// The streams have `allow_batched`.
    pub allows_batches: bool,
    /// Their consumers, if they are work queues.
    pub workers: Option<Workers>,
    /// Applications publish to them too.
    pub has_apps: bool,
    /// Subscribers know that from the start.
    pub is_known_shared: bool,
    /// A message is rejected while so many requests wait behind it.
    pub max_buffered: Option<usize>,
    /// The largest payload.
    pub max_payload: Option<usize>,
}

impl Destination {
    /// Whether no write can overtake a dropped one.
    pub fn enforces_order(&self) -> bool {
        self.allows_batches || self.options.exclusive || self.options.strict_order
    }
}

/// What happens to the first node's messages apart from faults. Durations are from the start of the run.
#[derive(Clone, Copy, Debug)]
pub enum Discontinuity {
    /// The subscribers restore a backup of the source, and only then subscribe.
    Backup { after: u64 },
    /// The author gets a new key, and signs its stream again.
    KeyChange { after: u64 },
    /// The source's clock goes back, with this mean time between two steps.
    ClockSteps { mean: u64 },
}

/// A run.
#[derive(Clone, Debug)]
pub struct Config {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// What goes wrong.
    pub faults: Faults,
    /// Messages that are published, all together.
    pub messages: u64,
    /// How long messages are published and faults strike.
    pub active: u64,
    /// Largest number of messages that a consumer hands over at once.
    pub fetch: usize,
    /// Whether authors prune their logs.
    pub prune: bool,
    /// Closed logs that authors keep.
    pub max_closed: usize,
    /// What it has of buckets, if it is about those.
    pub buckets: Option<Buckets>,
    /// The indexes of those buckets.
    pub indexes: Indexes,
    /// What readers do for each other, if it is about that.
    pub replicas: Option<Replicas>,
    /// The source, if it is a work queue.
    pub queue: Option<Queue>,
    /// The streams that subscribers write to.
    pub destination: Destination,
    /// The leader changes, if the streams are replicated.
    pub cluster: Option<Cluster>,
    /// Subscribers look for existing copies and peaks only in runs that have one.
    pub discontinuity: Option<Discontinuity>,
    /// The rule that is broken.
    pub broken: Option<Broken>,
}

impl Config {
    /// Whom a reader asks for an author's bucket.
    pub fn catalog_provider(&self, reader: NodeId, author: NodeId) -> NodeId {
        if self.is_severed([reader, author]) { 1 } else { author }
    }

    /// Who publishes a bucket.
    pub fn catalog_authors(&self) -> Vec<NodeId> {
        match &self.buckets {
            Some(buckets) if buckets.both => vec![0, 1],
            Some(_) => vec![0],
            None => Vec::new(),
        }
    }

    /// Who subscribes whose bucket.
    pub fn catalog_readers(&self) -> Vec<(NodeId, NodeId)> {
        match &self.buckets {
            Some(buckets) if buckets.both => vec![(0, 1), (1, 0)],
            Some(_) => (1..self.nodes.len()).map(|reader| (reader, 0)).collect(),
            None => Vec::new(),
        }
    }

    /// Whether two nodes never have a way to each other.
    pub fn is_severed(&self, pair: [NodeId; 2]) -> bool {
        let of_messages = self.replicas.iter().flat_map(|replicas| &replicas.severed);
        let of_buckets = self.buckets.iter().flat_map(|buckets| &buckets.severed);
        of_messages.chain(of_buckets).any(|reader| pair == [0, *reader] || pair == [*reader, 0])
    }

    /// Who reads what this node publishes.
    pub fn readers(&self, author: NodeId) -> Vec<NodeId> {
        let reads = |node: &Node| node.subscriptions.iter().any(|(of, _)| *of == author);
        (0..self.nodes.len()).filter(|node| reads(&self.nodes[*node])).collect()
    }

    /// What a node wants of an author.
    pub fn wanted(&self, node: NodeId, author: NodeId) -> Option<&Filter> {
        self.nodes[node].subscriptions.iter().find(|(of, _)| *of == author).map(|(_, filter)| filter)
    }
}
