//! Starts all sites, runs until nothing changes, and measures.

use super::fleet::{Fleet, START_WINDOW};
use super::gossip::{Gossip, Traffic};
use super::limits::{ADVERTISE_INTERVAL, REDIRECT_INTERVAL, STEP};
use super::topology::{Detail, Topology};

/// A run has converged once nothing has changed for this long, which covers every author's next redirect check.
const QUIET: u64 = REDIRECT_INTERVAL + 2 * STEP;
/// Steady gossip is counted over this long.
const WINDOW: u64 = 2 * ADVERTISE_INTERVAL;
const MAX_TIME: u64 = 180_000;

/// What a run has measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Connections of the median site.
    pub median_connections: usize,
    /// Connections of the busiest site.
    pub max_connections: usize,
    /// Subscriptions whose reader has no connection with the author, because of the connection limit.
    pub unconnected: usize,
    /// `None` if only connections were simulated.
    pub replication: Option<Replication>,
}

/// Gossip and the fan-out of streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// Milliseconds from the first site's start until every subscription has its final provider and every peer record has
    /// arrived; `None` if that takes more than three minutes.
    pub converged_ms: Option<u64>,
    /// The longest that a subscription went without new data after its first.
    pub longest_gap_ms: u64,
    /// What the busiest site has sent until it converged.
    pub startup: Traffic,
    /// What the busiest site sends per second afterwards, while every log grows.
    pub steady: Traffic,
    /// The most hops from an author to a reader.
    pub depth: usize,
    /// The readers that site 0 serves itself: its egress, in copies of its stream.
    pub author_copies: usize,
    /// The most readers that one replica of that stream serves.
    pub replica_copies: usize,
}

/// Simulates `sites` sites. The same arguments give the same outcome.
pub fn run(topology: Topology, sites: usize, detail: Detail, seed: u64) -> Outcome {
    let mut fleet = Fleet::new(topology, sites, detail, seed);
    let replication = if detail == Detail::Connections {
        while fleet.now <= START_WINDOW {
            dial_all(&mut fleet);
            fleet.now += STEP;
        }
        None
    } else {
        Some(replicate(&mut fleet))
    };
    let pairs = (0..sites).flat_map(|reader| (0..sites).map(move |author| (reader, author)));
    let unconnected = pairs.filter(|(a, b)| topology.subscribes(*a, *b) && !fleet.connections.exists(*a, *b)).count();
    let mut counts = fleet.connections.counts;
    counts.sort_unstable();
    Outcome { median_connections: counts[sites / 2], max_connections: counts[sites - 1], unconnected, replication }
}

/// Lets every running site dial, and returns these sites.
fn dial_all(fleet: &mut Fleet) -> Vec<usize> {
    let up: Vec<_> = (0..fleet.sites.len()).filter(|site| fleet.is_up(*site)).collect();
    up.iter().for_each(|site| fleet.dial(*site));
    up
}

fn replicate(fleet: &mut Fleet) -> Replication {
    let sites = fleet.sites.len();
    let subscriptions: Vec<_> = (0..sites)
        .flat_map(|reader| fleet.sites[reader].subscriptions.keys().map(move |author| (reader, *author)))
        .collect();
    let mut gossip = Gossip::new(sites);
    // What each site had sent, after each step.
    let mut history: Vec<Vec<Traffic>> = Vec::new();
    let (mut changed_at, mut longest_gap_ms) = (0, 0);
    while fleet.now <= (changed_at + QUIET).min(MAX_TIME) {
        dial_all(fleet).into_iter().for_each(|site| fleet.advertise(site));
        gossip.step(fleet);
        let mut is_changing = gossip.is_flooding() || !(0..sites).all(|site| fleet.has_discovered(site));
        for &(reader, author) in &subscriptions {
            is_changing |= fleet.replicate(reader, author, &mut gossip.sent[author]);
            let gap = fleet.sites[reader].subscriptions[&author].fed_at.map(|at| fleet.now - at);
            is_changing |= gap != Some(0);
            longest_gap_ms = longest_gap_ms.max(gap.unwrap_or(0));
        }
        changed_at = if is_changing { fleet.now } else { changed_at };
        history.push(gossip.sent.clone());
        fleet.now += STEP;
    }
    let busiest = |all: &[Traffic]| all.iter().copied().max_by_key(|sent| sent.bytes).unwrap_or_default();
    let per_second = |(before, after): (&Traffic, &Traffic)| Traffic {
        frames: (after.frames - before.frames) * 1000 / WINDOW,
        bytes: (after.bytes - before.bytes) * 1000 / WINDOW,
    };
    let window_start = &history[history.len() - 1 - (WINDOW / STEP) as usize];
    let steady: Vec<_> = window_start.iter().zip(&gossip.sent).map(per_second).collect();
    let mut copies = vec![0; sites];
    fleet.sites.iter().filter_map(|site| site.subscriptions.get(&0)?.provider).for_each(|by| copies[by] += 1);
    Replication {
        converged_ms: (changed_at + QUIET <= MAX_TIME).then_some(changed_at),
        longest_gap_ms,
        startup: busiest(&history[(changed_at / STEP) as usize]),
        steady: busiest(&steady),
        depth: subscriptions.iter().filter_map(|(reader, author)| fleet.depth(*reader, *author)).max().unwrap_or(0),
        author_copies: copies[0],
        replica_copies: copies[1..].iter().copied().max().unwrap_or(0),
    }
}
