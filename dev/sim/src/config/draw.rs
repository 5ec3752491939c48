//! Draws each scenario's run from its seed.

use rhio_core::jetstream::capabilities::{StreamCapabilities, WriteOptions};
use rhio_core::subject::Filter;
use rhio_messages_proto::publisher::signer::MAX_CLOSED;

use super::{Buckets, Cluster, Config, Destination, Discontinuity, Faults, Indexes, Node, Queue, Replicas, Workers};
use crate::base::{MS, SECOND};
use crate::rng::Rng;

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

    /// Draws a run whose subscribers look for existing copies and peaks. `docs/design/simulation.md` says under "Known failures" why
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
        let drawn = Self::draw_comparing(rng);
        let mean = rng.between(1, 8) * SECOND;
        // An author signs its whole stream again when it has too many closed logs.
        let max_closed = if rng.chance(500) { 1 } else { drawn.max_closed };
        Self { discontinuity: Some(Discontinuity::ClockSteps { mean }), max_closed, ..drawn }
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
        Self { nodes, faults, replicas: Some(replicas), ..Self::draw(rng) }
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
            buckets.both = false;
            buckets.severed = (2..count).collect();
        }
        drawn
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

impl Destination {
    /// Pipelined with an acknowledgement for each message, although messages get lost: that leaves the most to recover.
    pub(super) const SHARED: Self = Self {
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

    /// A queue with slow workers, and applications of which the subscriber knows nothing yet.
    pub(super) const QUEUE: Self = Self {
        capabilities: StreamCapabilities { is_queue: true, ..Self::SHARED.capabilities },
        workers: Some(Workers { max_delay: 3 * SECOND, is_ordered: true }),
        is_known_shared: false,
        ..Self::SHARED
    };

    /// Draws streams whose capabilities are true of these faults.
    fn draw(rng: &mut Rng, faults: &Faults, has_apps: bool) -> Self {
        let max_buffered = rng.chance(400).then(|| rng.between(1, 6) as usize);
        // Half of the queues overflow without notice.
        let may_reject = has_apps && max_buffered.is_some_and(|max| max > 3);
        let may_drop = faults.lost_request > 0;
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
