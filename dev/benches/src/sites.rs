//! Simulated discovery and fan-out among many sites. It needs no servers, and its results do not depend on the machine.

use rhio_sim::sites::{Topology, run as simulate, spread_object};

use crate::options::{Options, Part};
use crate::report::Report;
use crate::report::sites::{ObjectRow, Row};

const SEED: u64 = 1;
/// Mbit/s.
const UPLINKS: [u64; 2] = [1000, 100];

/// Runs the selected simulations.
pub async fn run(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    if !options.wants(Part::Sites) {
        return Ok(());
    }
    for topology in Topology::ALL {
        for sites in options.sites() {
            let Some(detail) = topology.detail(sites) else { continue };
            eprintln!("{}, {sites} sites", topology.name());
            let outcome = tokio::task::spawn_blocking(move || simulate(topology, sites, detail, SEED)).await?;
            report.sites.rows.push(Row { topology, sites, detail, outcome });
        }
    }
    for uplink in UPLINKS {
        for sites in options.sites() {
            eprintln!("one object, {sites} sites with {uplink} Mbit/s");
            let outcome = tokio::task::spawn_blocking(move || spread_object(sites, uplink, SEED)).await?;
            report.sites.objects.push(ObjectRow { sites, uplink, outcome });
        }
    }
    Ok(())
}
