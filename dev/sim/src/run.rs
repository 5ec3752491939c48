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

/// How long a run about messages may take to come to rest once nothing goes wrong any more.
const PATIENCE: u64 = 120 * SECOND;
/// The same for buckets: an object that somebody else's was in the way of is tried again after five minutes.
const PATIENCE_FOR_BUCKETS: u64 = 700 * SECOND;
/// The same where messages go through several hands, each of which may rest for a minute after failures.
const PATIENCE_FOR_HOLDERS: u64 = 400 * SECOND;
/// How long it must then stay at rest.
const REST: u64 = 4 * SECOND;

/// What a run is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// Messages of streams.
    Messages,
    /// Objects of buckets.
    Buckets,
    /// Messages that readers have from each other too.
    Holders,
    /// Objects that most readers have from another one.
    HeldBuckets,
    /// Messages of streams that are restored and edited.
    Restores,
    /// Messages of a work queue.
    Queues,
    /// Messages for streams that drop, reject or limit them.
    Destinations,
}

impl About {
    /// Every scenario.
    pub const ALL: [Self; 7] = [
        Self::Messages,
        Self::Buckets,
        Self::Holders,
        Self::HeldBuckets,
        Self::Restores,
        Self::Queues,
        Self::Destinations,
    ];

    /// The scenario's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Buckets => "buckets",
            Self::Holders => "holders",
            Self::HeldBuckets => "held-buckets",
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
pub fn run(about: About, seed: u64, broken: Option<Broken>, traced: bool) -> Verdict {
    let mut rng = Rng::new(seed);
    let (drawn, patience) = match about {
        About::Messages => (Config::draw(&mut rng), PATIENCE),
        About::Restores => (Config::draw_restores(&mut rng), PATIENCE),
        About::Queues => (Config::draw_queues(&mut rng), PATIENCE),
        About::Destinations => (Config::draw_destinations(&mut rng), PATIENCE),
        About::Buckets => (Config::draw_buckets(&mut rng), PATIENCE_FOR_BUCKETS),
        About::HeldBuckets => (Config::draw_held_buckets(&mut rng), PATIENCE_FOR_BUCKETS),
        About::Holders => (Config::draw_holders(&mut rng), PATIENCE_FOR_HOLDERS),
    };
    let config = Config { broken, ..drawn }.provoked();
    let end = config.active;
    let mut world = World::new(config, rng, traced);
    world.note_config();
    let start = world.now;
    world.begin();
    let mut sim = Sim::new(world, |cx| Box::pin(node::run(cx)));
    let failed = |w: &mut World| !w.history.failures.is_empty() || !w.goods.failures.is_empty();
    sim.run(start + end, failed);
    // Looked at now and then, because looking takes longer than most events.
    let mut at = start + end + SECOND / 4;
    while at < start + end + patience {
        sim.run(at, failed);
        if sim.with(|w| w.history.published.len() as u64 == w.config.messages && problems(w).is_empty()) {
            break;
        }
        at += SECOND / 4;
    }
    sim.run(at + REST, failed);
    sim.with(|w| Verdict { problems: problems(w), trace: w.trace.take().unwrap_or_default() })
}
