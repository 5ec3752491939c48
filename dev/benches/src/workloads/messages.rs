//! One run of a message workload, between new NATS servers.

use std::time::Instant;

use testkit::wan::Wan;

use super::Contender;
use crate::daemons;
use crate::load::{Load, Shape, stream_size, time_for, wait_for, wait_until_quiet};
use crate::pair::{Destination, Pair, STATE, STREAM, Setup, Topology};
use crate::report::Report;
use crate::report::workloads::Run;
use crate::usage::{Meter, settle};

#[derive(Clone, Copy, Debug)]
pub struct Messages {
    pub topology: Topology,
    pub destination: Destination,
    pub shape: Shape,
    pub count: u64,
    pub phase: Phase,
}

impl Messages {
    pub(super) fn baseline(self) -> Contender<'static> {
        match self.destination {
            Destination::Copy => Contender::NatsSource,
            Destination::Mirror => Contender::NatsMirror,
        }
    }
}

/// When the messages are published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Before replication is configured. The clock starts with that change of configuration.
    Backlog,
    /// The same, but the author has signed them before the subscriber asks.
    SignedBacklog,
    /// While replication runs. The clock starts with the first message.
    Live,
}

pub async fn measure(
    messages: Messages,
    contender: Contender<'_>,
    wan: Option<&Wan>,
    report: &mut Report,
) -> anyhow::Result<Run> {
    let Messages { topology, destination, shape, count, phase } = messages;
    let publications = shape.publications;
    let setup = Setup {
        binary: contender.binary(),
        wan,
        topology,
        destination,
        publications,
        ..Setup::plain(contender.side())
    };
    let mut pair = Pair::with(setup).await?;
    let load = Load::new(pair.client_a.clone(), shape);
    // For live messages, one through each publication shows that replication runs.
    let backlog = if phase == Phase::Live { publications as u64 } else { count };
    load.publish(backlog).await?;
    pair.connect().await?;
    if phase == Phase::Live {
        pair.catch_up(backlog).await?;
    }
    if let (Phase::SignedBacklog, Some([author, _])) = (phase, &mut pair.rhios) {
        daemons::activate(author).await?;
        wait_until_quiet(&pair.client_a, STATE, time_for(count)).await?;
    }
    settle().await;

    let meter = Meter::start(&pair.processes());
    let time = if phase == Phase::Live {
        let started = Instant::now();
        let ((), arrived) = tokio::try_join!(load.publish(count), wait_for(&pair.client_b, STREAM, backlog, count))?;
        arrived - started
    } else {
        pair.catch_up(count).await?
    };
    let mut run = Run::new(count, time, meter.read());

    if let Some(rhios) = &pair.rhios {
        run.add_peaks(rhios.iter().map(|rhio| rhio.rss_peak_bytes()));
        let state_bytes = stream_size(&pair.client_a, STATE).await?.1;
        run.details.push(("state at A, bytes/msg", state_bytes as f64 / count as f64));
    }
    load.verify(&pair.client_b, STREAM).await?;
    pair.finish(report).await?;
    Ok(run)
}
