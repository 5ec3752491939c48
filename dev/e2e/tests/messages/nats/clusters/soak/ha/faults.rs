//! The faults. They come one at a time and only to a fully redundant site, so NATS keeps its quorum and its data.

use std::time::Duration;

use common::dice::Dice;
use common::ha::{self, FAILOVER, Site};
use testkit::eventually;
use tokio::time::sleep;

use super::collection;
use super::jetstream::{scale, until_current};
use super::messages::{KV, QUEUE, STREAM};

const MESSAGE_STREAMS: [&str; 4] = [STREAM, QUEUE, KV, "RHIO"];

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Kills the server that leads a stream, and restarts it after this time.
    KillNats(&'static str, Duration),
    /// Freezes that server.
    FreezeNats(&'static str, Duration),
    /// Kills or freezes the rhio leader for less than its lease.
    InterruptRhio(ha::Fault, Duration),
    /// Kills or freezes the rhio leader until the standby has taken over.
    FailOverRhio(ha::Fault),
    StepDown(&'static str),
    /// Scales a stream down to this many replicas, and back to three after this time.
    Scale(&'static str, usize, Duration),
}

impl Fault {
    /// Faults that cost an election timeout or a lease are rarer, because they dominate the run time.
    pub fn draw(dice: &mut Dice) -> Self {
        let streams: &[&'static str] = if dice.draw(6) == 0 { &collection::STREAMS } else { &MESSAGE_STREAMS };
        let stream = streams[dice.draw(streams.len() as u64) as usize];
        let short = dice.millis(100, 1_500);
        match dice.draw(100) {
            0..8 => Self::KillNats(stream, short),
            8..18 => Self::FreezeNats(stream, short),
            // Around the election timeout of 4 to 9 s.
            18..21 => Self::FreezeNats(stream, dice.millis(6_000, 11_000)),
            21..39 => Self::InterruptRhio(ha::Fault::Kill, short),
            39..47 => Self::InterruptRhio(ha::Fault::Freeze, short),
            47..50 => Self::FailOverRhio(ha::Fault::Kill),
            50..53 => Self::FailOverRhio(ha::Fault::Freeze),
            53..62 => Self::Scale(stream, 1 + dice.draw(2) as usize, short),
            _ => Self::StepDown(stream),
        }
    }

    /// Injects the fault and ends it. Each sleep is the length of the fault.
    pub async fn apply(self, site: &mut Site) {
        let cluster = &mut site.cluster;
        let client = cluster.client().await;
        match self {
            Self::KillNats(stream, length) => {
                let leader = eventually!(FAILOVER, "a stream leader", cluster.leader(&client, stream).await);
                cluster.server(leader).kill();
                sleep(length).await;
                cluster.server(leader).restart().await;
            }
            Self::FreezeNats(stream, length) => {
                let leader = eventually!(FAILOVER, "a stream leader", cluster.leader(&client, stream).await);
                cluster.server(leader).pause();
                sleep(length).await;
                cluster.server(leader).resume();
            }
            Self::InterruptRhio(fault, length) => {
                let leader = site.leader().await;
                site.replicas[leader].inject(fault).await;
                sleep(length).await;
                site.replicas[leader].recover().await;
            }
            Self::FailOverRhio(fault) => {
                let (old, _) = site.fail_over(fault).await;
                site.replicas[old].recover().await;
            }
            Self::StepDown(stream) => eventually!(FAILOVER, "a step-down", cluster.step_down(&client, stream).await),
            Self::Scale(stream, replicas, length) => {
                scale(cluster, &client, stream, replicas).await;
                sleep(length).await;
                scale(cluster, &client, stream, 3).await;
            }
        }
    }
}

/// Waits until every stream has three current replicas, and rhio has a leader and a standby.
pub async fn until_redundant(site: &mut Site) {
    let client = site.client().await;
    for stream in MESSAGE_STREAMS.into_iter().chain(collection::STREAMS) {
        until_current(&site.cluster, &client, stream, 3).await;
    }
    for replica in &mut site.replicas {
        assert!(replica.is_running(), "rhio {} has exited", replica.name());
    }
    site.standby().await;
}
