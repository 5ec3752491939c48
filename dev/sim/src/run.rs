//! One run, from its seed to its verdict.

use crate::base::SECOND;
use crate::bucket;
use crate::checker;
use crate::config::{Broken, Config};
use crate::exec::Sim;
use crate::invariant::Problem;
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

/// What a run is about.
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
}

impl Scenario {
    /// Every scenario.
    pub const ALL: [Self; 7] = [
        Self::Messages,
        Self::Buckets,
        Self::Replicas,
        Self::ReplicaBuckets,
        Self::Restores,
        Self::Queues,
        Self::Destinations,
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
        }
    }
}

/// What came of a run.
#[derive(Debug)]
pub struct Verdict {
    /// Everything that is not as it must be.
    pub problems: Vec<Problem>,
    /// The event log, when it was wanted.
    pub trace: Vec<String>,
}

/// Everything that is not as it must be.
fn problems(world: &World) -> Vec<Problem> {
    [checker::problems(world), bucket::checker::problems(world)].concat()
}

/// Runs a seed.
pub fn run(scenario: Scenario, seed: u64, broken: Option<Broken>, traced: bool) -> Verdict {
    let mut rng = Rng::new(seed);
    let (drawn, timeout) = match scenario {
        Scenario::Messages => (Config::draw(&mut rng), TIMEOUT),
        Scenario::Restores => (Config::draw_restores(&mut rng), TIMEOUT),
        Scenario::Queues => (Config::draw_queues(&mut rng), TIMEOUT),
        Scenario::Destinations => (Config::draw_destinations(&mut rng), TIMEOUT),
        Scenario::Buckets => (Config::draw_buckets(&mut rng), BUCKET_TIMEOUT),
        Scenario::ReplicaBuckets => (Config::draw_replica_buckets(&mut rng), BUCKET_TIMEOUT),
        Scenario::Replicas => (Config::draw_replicas(&mut rng), REPLICA_TIMEOUT),
    };
    let config = Config { broken, ..drawn }.provoked();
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
        if sim.with(|w| w.history.published.len() as u64 == w.config.messages && problems(w).is_empty()) {
            break;
        }
        at += SECOND / 4;
    }
    sim.run(at + STABLE_FOR, failed);
    sim.with(|w| Verdict { problems: problems(w), trace: w.trace.take().unwrap_or_default() })
}
