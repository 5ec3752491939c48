//! What a run is made of, drawn from its seed.

use rhio_core::messages::publisher::signer::MAX_CLOSED;
use rhio_core::messages::subscriber::write_strategy::{StreamCapabilities, WriteOptions};
use rhio_core::subject::Filter;

use crate::base::{MS, NodeId, SECOND};
use crate::broken::Broken;
use crate::rng::Rng;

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

impl Indexes {
    fn draw(rng: &mut Rng) -> Self {
        let rate = |rng: &mut Rng, max| if rng.chance(600) { rng.between(1, max) } else { 0 };
        let max_rows = 1 << rng.below(8);
        Self {
            seed: rng.bits(),
            cache_rows: rng.between(1, max_rows) as usize,
            save_interval: if rng.chance(500) { 0 } else { rng.below(3 * SECOND) },
            follow_interval: if rng.chance(300) { rng.between(5, 30) * SECOND / 10 } else { 0 },
            deleted: rate(rng, 200),
            rolled_back: rate(rng, 800),
            failing: rate(rng, 800),
        }
    }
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
    /// Pipelined with an acknowledgement for each message, although messages get lost: that leaves the most to recover.
    const SHARED: Self = Self {
        capabilities: StreamCapabilities {
            acks: true,
            deletes: true,
            is_queue: false,
            is_short_lived: false,
            may_drop: false,
            may_reject: false,
        },
        options: WriteOptions { exclusive: false, deduplicate: false, strict_order: false },
        allows_batches: false,
        workers: None,
        has_apps: true,
        is_known_shared: true,
        max_buffered: None,
        max_payload: None,
    };

    /// Draws streams whose capabilities are true of these faults.
    fn draw(rng: &mut Rng, faults: &Faults, has_apps: bool) -> Self {
        let max_buffered = rng.chance(400).then(|| rng.between(1, 6) as usize);
        // Without other writers the sequence numbers reveal a rejection.
        let (may_drop, may_reject) = (faults.lost_request > 0, has_apps && max_buffered.is_some());
        let capabilities = StreamCapabilities { may_drop, may_reject, ..Self::SHARED.capabilities };
        let max_payload = rng.chance(400).then(|| rng.between(22, 26) as usize);
        Self { capabilities, has_apps, is_known_shared: false, max_buffered, max_payload, ..Self::SHARED }
    }

    /// Draws the write mode, and whether the streams are queues.
    fn draw_mode(&mut self, rng: &mut Rng) {
        let mode = rng.below(3);
        self.options = WriteOptions { exclusive: mode == 1, deduplicate: mode == 2, strict_order: rng.chance(150) };
        self.allows_batches = rng.chance(500);
        self.is_known_shared = self.has_apps && rng.chance(500);
        let max_delay = [MS, 50 * MS, 3 * SECOND][rng.below(3) as usize];
        self.workers = rng.chance(600).then(|| Workers { max_delay, is_ordered: rng.chance(500) });
        self.capabilities.is_queue = self.workers.is_some();
    }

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
    /// Subscribers look for twins and peaks only in runs that have one.
    pub discontinuity: Option<Discontinuity>,
    /// The rule that is broken.
    pub broken: Option<Broken>,
}

fn filter(text: &str) -> Filter {
    Filter::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

impl Config {
    /// Draws a run.
    pub fn draw(rng: &mut Rng) -> Self {
        let both = rng.chance(400);
        let own = if rng.chance(700) { "a.>" } else { ">" };
        let a =
            Node { publishes: Some(filter(own)), subscriptions: if both { vec![(1, filter("a.>"))] } else { vec![] } };
        let b = Node { publishes: both.then(|| filter("a.>")), subscriptions: vec![(0, filter(own))] };
        let c = Node { publishes: None, subscriptions: vec![(0, filter("a.x"))] };
        let mut nodes = vec![a, b];
        if rng.chance(600) {
            nodes.push(c);
        }
        Self {
            nodes,
            faults: Faults::draw(rng),
            messages: rng.between(15, 70),
            active: rng.between(3, 25) * SECOND,
            fetch: rng.between(1, 8) as usize,
            prune: rng.chance(500),
            max_closed: if rng.chance(800) { MAX_CLOSED } else { rng.between(2, 6) as usize },
            buckets: None,
            indexes: Indexes::default(),
            replicas: None,
            queue: None,
            destination: Destination::SHARED,
            cluster: None,
            discontinuity: None,
            broken: None,
        }
    }

    /// Draws a run about messages whose streams are restored and edited.
    pub fn draw_restores(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw(rng);
        // Where power cuts strike too, the world helps the author to identify its stream: see `node::identity::source_id`.
        drawn.faults.mean_restore = rng.between(5, 60) * SECOND / 10;
        drawn
    }

    /// Draws a run in which only the first node publishes.
    fn draw_one_way(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw(rng);
        drawn.nodes[0].subscriptions.clear();
        drawn.nodes[1].publishes = None;
        drawn
    }

    /// Draws a run whose subscribers look for twins and peaks. `docs/design/simulation.md` says under "Known failures" why
    /// these runs leave some faults out.
    fn draw_comparing(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw_one_way(rng);
        drawn.faults.mean_recreate = 0;
        drawn
    }

    /// Draws a run whose destinations start from a backup of the source.
    pub fn draw_backups(rng: &mut Rng) -> Self {
        let drawn = Self::draw_comparing(rng);
        Self { discontinuity: Some(Discontinuity::Backup { after: rng.below(drawn.active) }), ..drawn }
    }

    /// Draws a run in which the author gets a new key.
    pub fn draw_key_changes(rng: &mut Rng) -> Self {
        let drawn = Self::draw_comparing(rng);
        Self { discontinuity: Some(Discontinuity::KeyChange { after: rng.below(drawn.active) }), ..drawn }
    }

    /// Draws a run in which the source's clock goes back.
    pub fn draw_clock_steps(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw_comparing(rng);
        // The third node has a narrower filter.
        drawn.nodes.truncate(2);
        let faults = Faults { lost_request: 0, hole: 0, mean_remove: 0, ..drawn.faults };
        let mean = rng.between(1, 8) * SECOND;
        // An author signs its whole stream again when it has too many closed logs.
        let max_closed = if rng.chance(500) { 1 } else { drawn.max_closed };
        Self { discontinuity: Some(Discontinuity::ClockSteps { mean }), faults, max_closed, ..drawn }
    }

    /// Draws a run about a work queue, with one subscriber, two that split its subjects, or a wide one and a narrower replica.
    pub fn draw_queues(rng: &mut Rng) -> Self {
        let has_replicas = rng.chance(400);
        let (own, wanted): (_, &[&str]) = match rng.below(3) {
            _ if has_replicas => ("a.>", &["a.x", "a.>"]),
            0 => (">", &[">"]),
            1 => ("a.>", &["a.>"]),
            _ => ("a.>", &["a.x", "a.y"]),
        };
        let mut nodes = vec![Node { publishes: Some(filter(own)), subscriptions: vec![] }];
        nodes.extend(wanted.iter().map(|wanted| Node { publishes: None, subscriptions: vec![(0, filter(wanted))] }));
        let rate = |rng: &mut Rng| if rng.chance(700) { rng.between(1, 300) } else { 0 };
        let skips_missing = has_replicas && rng.chance(700);
        let queue = Queue {
            skips_missing,
            filter: filter(own),
            ack_wait: rng.between(1, 50) * SECOND / 10,
            // Skipped messages fill a small consumer until an operator removes them, and the model has no operator.
            max_ack_pending: if !has_replicas && rng.chance(500) { rng.between(2, 12) as usize } else { 1000 },
            lost_delivery: rate(rng),
            lost_ack: rate(rng),
            rejected: if rng.chance(300) { rng.between(3, 12) as usize } else { 0 },
        };
        let common = Self::draw(rng);
        // A limit of the model: its checker expects a destination to get back what it loses, and counts every gap in the
        // queue as a false loss. An acknowledged message has no other copy, so neither holds once a stream loses data.
        let faults = Faults { mean_cut: 0, mean_recreate: 0, mean_remove: 0, ..common.faults.clone() };
        let mut destination = Destination::draw(rng, &faults, false);
        // A replica serves from its destination, so that must not be a queue.
        if !has_replicas && rng.chance(500) {
            destination.draw_mode(rng);
        }
        let replicas = has_replicas.then(|| Replicas {
            valid_for: 10_000 * SECOND,
            severed: Vec::new(),
            author_leaves: false,
            mean_revoke: 0,
            liar: None,
        });
        Self { nodes, faults, replicas, queue: Some(queue), destination, max_closed: MAX_CLOSED, ..common }
    }

    /// Draws a run about write strategies, and destinations with limits.
    pub fn draw_destinations(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw(rng);
        let has_apps = rng.chance(500);
        // Without applications at the destinations, the second node has nothing to publish.
        if !has_apps {
            drawn.nodes[0].subscriptions.clear();
            drawn.nodes[1].publishes = None;
        }
        drawn.destination = Destination::draw(rng, &drawn.faults, has_apps);
        drawn
    }

    /// Draws a run about fast ingest, `exclusive`, `deduplicate`, `strict_order` and destination queues.
    pub fn draw_write_modes(rng: &mut Rng) -> Self {
        // A queue cannot be published and consumed by workers at once, so messages flow in one direction.
        let mut drawn = Self::draw_one_way(rng);
        // These runs are short and write in few bursts, so single writes fail more often.
        drawn.faults.lost_request *= 3;
        drawn.faults.lost_answer *= 3;
        drawn.faults.declined_batch = if rng.chance(200) { rng.between(1, 300) } else { 0 };
        let has_apps = rng.chance(350);
        drawn.destination = Destination::draw(rng, &drawn.faults, has_apps);
        drawn.destination.draw_mode(rng);
        drawn
    }

    /// Draws the same on replicated streams, with leader changes and stale leaders.
    pub fn draw_clusters(rng: &mut Rng) -> Self {
        let mut drawn = Self::draw_write_modes(rng);
        let mut some = |low, high| if rng.chance(600) { rng.between(low, high) } else { 0 };
        drawn.cluster = Some(Cluster {
            mean_election: some(1, 10) * SECOND,
            mean_partition: some(4, 20) * SECOND,
            election_at_write: some(10, 200),
            partition_at_write: some(5, 50),
            staggered: some(0, 500),
        });
        drawn.destination.capabilities.may_drop = true;
        // A partition lasts up to 20 s, and other faults must strike during and after it.
        drawn.active *= 2;
        drawn
    }

    /// Draws a run with forwarding replicas.
    pub fn draw_replicas(rng: &mut Rng) -> Self {
        let own = if rng.chance(700) { "a.>" } else { ">" };
        let count = rng.between(3, 7) as usize;
        let mut nodes = vec![Node { publishes: Some(filter(own)), subscriptions: vec![] }];
        for reader in 1..count {
            // One at least reads all of it, has a way to the author, and does not lie.
            let wanted = if reader > 1 && rng.chance(300) { "a.x" } else { own };
            nodes.push(Node { publishes: None, subscriptions: vec![(0, filter(wanted))] });
        }
        let author_leaves = rng.chance(300);
        let replicas = Replicas {
            // An author that has left can neither renew a grant nor readmit a reader. Forwarding then stops by design, and the
            // checker would have nothing to demand.
            valid_for: if author_leaves { 10_000 * SECOND } else { rng.between(1, 8) * SECOND },
            severed: (2..count).filter(|_| rng.chance(600)).collect(),
            author_leaves,
            mean_revoke: if !author_leaves && rng.chance(500) { rng.between(5, 60) * SECOND / 10 } else { 0 },
            liar: (count > 3 && rng.chance(400)).then_some(count - 1),
        };
        let drawn = Faults::draw(rng);
        // Limit of the model: without the author, the checker demands that all readers end up with the same messages. These
        // faults can leave a gap that no replica fills and no grant excuses, where subscribers wait by design.
        let lossless = Faults { mean_cut: 0, mean_recreate: 0, mean_remove: 0, ..drawn.clone() };
        let faults = if author_leaves { lossless } else { drawn };
        let (replicas, common) = (Some(replicas), Self::draw(rng));
        Self { nodes, faults, replicas, ..common }
    }

    /// Draws a run about buckets.
    pub fn draw_buckets(rng: &mut Rng) -> Self {
        let both = rng.chance(300);
        let count = if both || rng.chance(500) { 2 } else { 3 };
        let mean = |rng: &mut Rng, chance, low: u64, high: u64| {
            if rng.chance(chance) { rng.between(low, high) * SECOND / 10 } else { 0 }
        };
        let drawn = Faults::draw(rng);
        let left_out = if rng.chance(300) { rng.between(1, 200) } else { 0 };
        // With a loss of the author's state, either fault gives the same catalog as a delete. A subscriber that only reaches
        // replicas has nothing else to go by, and the checker also demands that it follows deletes. So `ObjectHistory::removed` lets
        // that subscriber delete the object until the next listing.
        let hides = rng.chance(400);
        // These two strike the message stream, which a run about buckets does not use.
        let faults = Faults { mean_recreate: 0, mean_remove: 0, ..drawn };
        let buckets = Buckets {
            both,
            follow: rng.chance(600),
            keys: if rng.chance(700) { rng.between(2, 8) } else { rng.between(12, 40) },
            page: rng.between(1, 6) as usize,
            poll: rng.between(1, 10) * SECOND / 10,
            parallel: rng.between(1, 5) as usize,
            settle: if rng.chance(300) { rng.between(100, 3_000) } else { 0 },
            left_out,
            mean_change: rng.between(1, 20) * SECOND / 10,
            mean_clear: mean(rng, 300, 30, 150),
            mean_tamper: mean(rng, 400, 5, 40),
            mean_hide: if hides { rng.between(10, 60) * SECOND / 10 } else { 0 },
            mean_lose: mean(rng, 250, 30, 150),
            severed: Vec::new(),
        };
        Self {
            nodes: vec![Node { publishes: None, subscriptions: vec![] }; count],
            faults,
            messages: 0,
            active: rng.between(3, 25) * SECOND,
            fetch: 1,
            prune: false,
            max_closed: MAX_CLOSED,
            buckets: Some(buckets),
            indexes: Indexes::draw(rng),
            replicas: None,
            queue: None,
            destination: Destination::SHARED,
            cluster: None,
            discontinuity: None,
            broken: None,
        }
    }

    /// Draws a run about buckets in which all readers but one have a way to that one alone.
    pub fn draw_replica_buckets(rng: &mut Rng) -> Self {
        let count = rng.between(3, 5) as usize;
        let mut drawn = Self::draw_buckets(rng);
        drawn.nodes = vec![Node { publishes: None, subscriptions: vec![] }; count];
        if let Some(buckets) = &mut drawn.buckets {
            // The second node is the replica here, so it publishes nothing itself.
            (buckets.both, buckets.severed) = (false, (2..count).collect());
        }
        drawn
    }

    /// Makes the faults more likely that expose a broken rule.
    #[must_use]
    pub fn provoking(mut self, rule: Option<Broken>) -> Self {
        match (rule, &mut self.buckets) {
            (Some(Broken::ActBeforeStored), Some(buckets)) => {
                // An object is stored and its entry is not. The author deletes it before the entry is sent again.
                buckets.follow = true;
                buckets.mean_change = SECOND / 5;
                self.faults.lost_request = 150;
            }
            (Some(Broken::UnreadIsGone), Some(buckets)) => {
                // A listing must omit the unreadable object, so that the author sends a HEAD for it.
                buckets.follow = true;
                buckets.left_out = 200;
                buckets.mean_change = SECOND / 5;
            }
            (Some(Broken::PipelineLossy), _) => {
                // An application's message must take the sequence of a dropped one.
                self.faults.lost_request = 30;
                self.destination.capabilities.may_drop = true;
            }
            (Some(Broken::AllowBatchGaps | Broken::SkipBatch), _) => {
                // A write in the middle of a burst must be dropped.
                self.destination.allows_batches = true;
                self.destination.options = WriteOptions::default();
                self.destination.capabilities.may_drop = true;
                self.faults.lost_request = 60;
            }
            (Some(Broken::DeleteOldestFirst), _) => {
                // Writes must reach a re-created stream before the history, and a power cut undo a part of their deletion.
                self.faults = Faults { mean_recreate: SECOND, mean_cut: SECOND, cut_depth: 15, ..Faults::default() };
                self.messages = 70;
            }
            (Some(Broken::TrustRefilledSequence), _) => {
                // One power cut must rewind the checkpoint, and another undo that.
                self.faults =
                    Faults { mean_cut: 3 * SECOND / 2, cut_depth: 8, mean_remove: SECOND, ..Faults::default() };
            }
            (Some(Broken::SkipPastIncarnations), _) => {
                // The destination must lose messages of a log that the author no longer lists.
                self.faults =
                    Faults { mean_cut: SECOND, cut_depth: 15, mean_recreate: 2 * SECOND, ..Faults::default() };
                self.max_closed = 2;
            }
            (Some(Broken::PipelineFirstWrite), _) => {
                // The first write must be dropped, every checkpoint lost, and an earlier message removed.
                self.destination = Destination::SHARED;
                let mean_remove = SECOND / 4;
                self.faults =
                    Faults { lost_request: 60, mean_cut: SECOND, cut_depth: 15, mean_remove, ..Faults::default() };
            }
            (Some(Broken::DropPendingLosses), _) => {
                // A rejection must interrupt an operation of which the source has lost a part.
                self.destination.max_buffered = Some(2);
                self.destination.capabilities.may_reject = true;
                self.faults = Faults { mean_remove: SECOND / 5, mean_part: SECOND, ..Faults::default() };
                self.fetch = 8;
            }
            (Some(Broken::IgnoreSkips | Broken::TrustPosition), _) => {
                // A subscriber must skip messages while a replica serves it.
                self.destination.max_payload = None;
                self.faults.mean_part = SECOND;
            }
            (Some(Broken::SkipFreshnessCheck), Some(buckets)) => {
                // One process must be behind the other while a key is deleted and put again.
                buckets.follow = true;
                buckets.keys = 2;
                buckets.mean_change = SECOND / 10;
                self.faults.mean_twin = SECOND;
            }
            (Some(Broken::SignFromFailedIndex | Broken::IgnoreIndexFailure), Some(buckets)) => {
                // The store must fail while a compaction or a task reads from it.
                buckets.mean_change = SECOND / 10;
                self.indexes = Indexes { cache_rows: 1, failing: 1000, ..self.indexes };
            }
            (Some(Broken::SkipHeadCheck), Some(buckets)) => {
                // A short copy must be lost and stored again at other sequences, before an old index comes back.
                *buckets = Buckets { keys: 2, mean_change: 3 * SECOND, mean_lose: 2 * SECOND, ..buckets.clone() };
                self.faults = Faults { mean_kill: SECOND / 2, ..Faults::default() };
                self.indexes = Indexes { save_interval: 0, deleted: 0, rolled_back: 700, failing: 0, ..self.indexes };
                self.active = 5 * SECOND;
            }
            (Some(Broken::SkipProbe | Broken::IgnoreLease | Broken::SkipLeaderGate), _) => {
                // Only a leader change may cause the failure.
                self.faults = Faults { mean_kill: 2 * SECOND, ..Faults::default() };
                self.cluster = self.cluster.map(|cluster| Cluster { staggered: 0, ..cluster });
            }
            (Some(Broken::SkipQuorum), _) => {
                // A deposed leader must be behind while its lease lasts.
                self.faults = Faults::default();
                self.cluster =
                    self.cluster.map(|cluster| Cluster { partition_at_write: 100, staggered: 1000, ..cluster });
            }
            _ => {}
        }
        self
    }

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

impl Faults {
    /// Each kind is in some of the runs only, and at any rate: what always happens hides what follows from its absence.
    fn draw(rng: &mut Rng) -> Self {
        let rate = |rng: &mut Rng, max| if rng.chance(500) { rng.between(1, max) } else { 0 };
        let mean = |rng: &mut Rng, chance, low: u64, high: u64| {
            if rng.chance(chance) { rng.between(low, high) * SECOND / 10 } else { 0 }
        };
        Self {
            lost_request: rate(rng, 15),
            lost_answer: rate(rng, 15),
            hole: rate(rng, 500),
            declined_batch: 0,
            mean_kill: mean(rng, 600, 5, 60),
            mean_twin: mean(rng, 250, 20, 100),
            mean_blip: mean(rng, 400, 5, 60),
            mean_restart: mean(rng, 400, 10, 100),
            mean_cut: mean(rng, 500, 15, 100),
            cut_depth: rng.between(1, 15),
            mean_recreate: mean(rng, 200, 30, 150),
            // Limit of the model: only the author's and the subscriber's drivers resolve stream ids, not the forwarder's or the
            // queue's. See `Config::draw_restores`.
            mean_restore: 0,
            mean_break: mean(rng, 500, 5, 60),
            mean_part: mean(rng, 300, 10, 100),
            mean_remove: mean(rng, 400, 5, 40),
        }
    }
}
