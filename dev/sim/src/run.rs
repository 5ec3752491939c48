//! One run, from its seed to its verdict.

use crate::base::SECOND;
use crate::broken::Broken;
use crate::bucket;
use crate::checker;
use crate::config::Config;
use crate::excuse::{ExcuseCounts, Findings};
use crate::exec::Sim;
use crate::invariant::Problem;
use crate::model::disk::IndexCounts;
use crate::node;
use crate::rng::Rng;
use crate::world::World;

/// How long a run about messages may take to converge after the last fault.
const TIMEOUT: u64 = 120 * SECOND;
/// The same for buckets: a put that conflicts with an application's object is retried after five minutes.
const BUCKET_TIMEOUT: u64 = 700 * SECOND;
/// The same where messages pass through several replicas, each of which may back off for a minute after failures.
const REPLICA_TIMEOUT: u64 = 400 * SECOND;
/// How long it must then stay converged.
const STABLE_FOR: u64 = 4 * SECOND;

/// A kind of run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Messages of streams.
    Messages,
    /// Objects of buckets.
    Buckets,
    /// Messages that readers have from each other too.
    Replicas,
    /// Objects that most readers have from another one.
    ReplicaBuckets,
    /// Messages of streams that are restored and edited.
    Restores,
    /// Messages of a work queue.
    Queues,
    /// Messages for streams that drop, reject or limit them.
    Destinations,
    /// Fast ingest, `exclusive`, `deduplicate`, `strict_order` and destination queues.
    WriteModes,
    /// The same on replicated streams, with leader changes and stale leaders.
    Clusters,
    /// Destinations that start from a backup of the source.
    Backups,
    /// An author that gets a new key.
    KeyChanges,
    /// A source whose clock goes back.
    ClockSteps,
}

impl Scenario {
    /// Every scenario.
    pub const ALL: [Self; 12] = [
        Self::Messages,
        Self::Buckets,
        Self::Replicas,
        Self::ReplicaBuckets,
        Self::Restores,
        Self::Queues,
        Self::Destinations,
        Self::WriteModes,
        Self::Clusters,
        Self::Backups,
        Self::KeyChanges,
        Self::ClockSteps,
    ];

    /// The scenario's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Buckets => "buckets",
            Self::Replicas => "replicas",
            Self::ReplicaBuckets => "replica-buckets",
            Self::Restores => "restores",
            Self::Queues => "queues",
            Self::Destinations => "destinations",
            Self::WriteModes => "write-modes",
            Self::Clusters => "clusters",
            Self::Backups => "backups",
            Self::KeyChanges => "key-changes",
            Self::ClockSteps => "clock-steps",
        }
    }

    fn draw(self, rng: &mut Rng) -> Config {
        match self {
            Self::Messages => Config::draw(rng),
            Self::Buckets => Config::draw_buckets(rng),
            Self::Replicas => Config::draw_replicas(rng),
            Self::ReplicaBuckets => Config::draw_replica_buckets(rng),
            Self::Restores => Config::draw_restores(rng),
            Self::Queues => Config::draw_queues(rng),
            Self::Destinations => Config::draw_destinations(rng),
            Self::WriteModes => Config::draw_write_modes(rng),
            Self::Clusters => Config::draw_clusters(rng),
            Self::Backups => Config::draw_backups(rng),
            Self::KeyChanges => Config::draw_key_changes(rng),
            Self::ClockSteps => Config::draw_clock_steps(rng),
        }
    }

    fn timeout(self) -> u64 {
        match self {
            Self::Buckets | Self::ReplicaBuckets => BUCKET_TIMEOUT,
            Self::Replicas => REPLICA_TIMEOUT,
            _ => TIMEOUT,
        }
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The violated invariants.
    pub problems: Vec<Problem>,
    /// The anomalies that the checker has accepted.
    pub excuses: ExcuseCounts,
    /// The event log, when it was wanted.
    pub trace: Vec<String>,
    /// What became of the indexes of buckets.
    pub indexes: IndexCounts,
}

fn check(world: &World) -> Findings {
    let mut findings = Findings::default();
    checker::check_messages(world, &mut findings);
    bucket::checker::check_objects(world, &mut findings);
    findings
}

/// Runs a seed.
pub fn run(scenario: Scenario, seed: u64, broken: Option<Broken>, traced: bool) -> Verdict {
    let mut rng = Rng::new(seed);
    let config = Config { broken, ..scenario.draw(&mut rng).provoking(broken) };
    simulate(config, rng, scenario.timeout(), traced)
}

/// Runs a seed with the faults that expose a rule, and without breaking it.
pub fn run_control(scenario: Scenario, seed: u64, rule: Broken) -> Verdict {
    let mut rng = Rng::new(seed);
    let config = scenario.draw(&mut rng).provoking(Some(rule));
    simulate(config, rng, scenario.timeout(), false)
}

fn simulate(config: Config, rng: Rng, timeout: u64, traced: bool) -> Verdict {
    let end = config.active;
    let mut world = World::new(config, rng, traced);
    world.note_config();
    let start = world.now;
    world.begin();
    let mut sim = Sim::new(world, |cx| Box::pin(node::run(cx)));
    let failed = |w: &mut World| !w.history.failures.is_empty() || !w.objects.failures.is_empty();
    sim.run(start + end, failed);
    // Checked periodically, because a check takes longer than most events.
    let mut at = start + end + SECOND / 4;
    while at < start + end + timeout {
        sim.run(at, failed);
        if sim.with(|w| w.history.published.len() as u64 == w.config.messages && check(w).problems.is_empty()) {
            break;
        }
        at += SECOND / 4;
    }
    sim.run(at + STABLE_FOR, failed);
    let indexes = sim.with(|w| w.disks.with_counts(|counts| *counts));
    let Findings { problems, excuses } = sim.with(|w| check(w));
    sim.with(|w| Verdict { problems, excuses, trace: w.trace.take().unwrap_or_default(), indexes })
}
