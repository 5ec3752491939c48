//! What all measurements of buckets share: S3 servers, two daemons between them, and rclone. Also measures imports, and
//! a crash in the middle of a transfer.

mod import;
mod nodes;
mod program;
mod proxy;
mod rclone;
mod resume;
mod servers;
mod store;

use std::time::Duration;

use crate::options::{Options, Part, Side};
use crate::report::Report;

pub use nodes::{Bucket, Nodes};
pub use proxy::Proxy;
pub use rclone::{Rclone, RcloneSettings};
pub use servers::{Place, SMALL, Servers, Source};
pub use store::Store;

const MIB: f64 = 1024.0 * 1024.0;

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::Import) || options.wants(Part::Resume) {
        let result = measure(options, report, failed).await;
        crate::keep(failed, "buckets", result);
    }
}

async fn measure(options: &Options, report: &mut Report, failed: &mut Vec<String>) -> anyhow::Result<()> {
    let mut servers = Servers::start(options.server).await?;
    if options.wants(Part::Resume) && options.wants_side(Side::Rhio) {
        eprintln!("a crash in mid transfer");
        let large = servers.one("large", options.object_size()).await?;
        for turn in 0..options.repetitions() {
            let result = resume::run(&mut servers, &large, turn, report).await;
            crate::keep(failed, "a crash in mid transfer", result);
        }
    }
    if options.wants(Part::Import) {
        let rclone = Rclone::find(options, report).await;
        for turn in 0..options.repetitions() {
            eprintln!("turn {}, import", turn + 1);
            let result = import::run(options, &mut servers, rclone.as_ref(), turn, report).await;
            crate::keep(failed, "import", result);
        }
    }
    Ok(())
}

/// The stall timeout for this many bytes.
pub fn time_for(bytes: u64) -> Duration {
    Duration::from_secs(60 + bytes / 1_000_000)
}
