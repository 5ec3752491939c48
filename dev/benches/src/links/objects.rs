//! Objects over the same links, compared with `rclone copy`. Both S3 servers run outside the emulated internet, each
//! with a forwarded port at its site. rhio reads and writes at its own site. rclone runs at the destination and reads
//! over the link, which is its faster direction.

use std::time::{Duration, Instant};

use testkit::wan::{Site, Wan};

use crate::blobs::{Bucket, Nodes, Place, Rclone, Servers, Source, Store};
use crate::options::{Options, Part, Side};
use crate::report::links::Point;
use crate::report::{Report, Target};
use crate::usage::settle;

use super::{line, points};

/// Bytes of the large object, and how many small ones there are.
const LARGE: u64 = 256 << 20;
const SMALL: u64 = 2000;
/// The rate that sets the timeout, in bytes per second.
const SLOWEST: u64 = 200_000;

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::LinkObjects) {
        let result = all(options, report, failed).await;
        crate::keep(failed, "objects over links", result);
    }
}

async fn all(options: &Options, report: &mut Report, failed: &mut Vec<String>) -> anyhow::Result<()> {
    let rclone = Rclone::find(options, report).await;
    let mut servers = Servers::start(options.server).await?;
    let (large, small) = if options.quick { (LARGE / 16, SMALL / 10) } else { (LARGE, SMALL) };
    let sources = [servers.one("large", large).await?, servers.many("small", small, crate::blobs::SMALL).await?];
    // Object content is always random, so one payload kind is enough.
    let mut links: Vec<Point> = points(options);
    links.dedup_by(|a, b| (a.delay, a.loss, a.rate) == (b.delay, b.loss, b.rate));
    for turn in 0..options.link_repetitions() {
        for point in &links {
            for source in &sources {
                for side in options.sides(turn) {
                    let who = if side == Side::Rhio { "rhio" } else { "rclone" };
                    let what = format!("turn {}, {point:?}, {}, {who}", turn + 1, source.key);
                    eprintln!("{what}");
                    let bucket = servers.bucket(Place::B).await;
                    let result = transfer(*point, side, &servers, source, &bucket, rclone.as_ref(), report).await;
                    if let Ok(Some((took, _))) = result {
                        report.links.add(
                            source.key,
                            *point,
                            side,
                            source.bytes as f64 * 8.0 / 1e6 / took.as_secs_f64(),
                        );
                    }
                    crate::keep(failed, &what, result.map(drop));
                    servers.remove(Place::B, &bucket).await;
                }
            }
        }
    }
    for source in &sources {
        let worst = links.iter().map(|point| report.links.ratio(source.key, point)).fold(f64::NAN, f64::min);
        report.ratio(
            format!("{} random objects, worst link", source.key),
            "tuned rclone",
            worst,
            Target::AtLeast(0.95),
        );
    }
    Ok(())
}

/// Copies a source over a link. Returns the time and the IP bytes towards the destination; `None` without rclone.
pub(super) async fn transfer(
    point: Point,
    side: Side,
    servers: &Servers,
    source: &Source,
    bucket: &str,
    rclone: Option<&Rclone>,
    report: &mut Report,
) -> anyhow::Result<Option<(Duration, u64)>> {
    let wan = Wan::try_new(2)?;
    wan.set_all(line(&point));
    let (from, to) = (window(wan.site(0), &servers.a)?, window(wan.site(1), &servers.b)?);
    settle().await;
    let took = match (side, rclone) {
        (Side::Rhio, _) => {
            let buckets = (Bucket::new(&servers.a, &source.bucket), Bucket::new(&servers.b, bucket));
            let mut nodes = Nodes::new(Some(&wan), None, &buckets.0, &buckets.1).await?;
            nodes.connect().await?;
            let begun = Instant::now();
            nodes.link().await?;
            let within = Duration::from_secs(60 + source.bytes / SLOWEST);
            let arrived = nodes.arrived(source.len(), within).await?;
            nodes.finish(report).await?;
            arrived - begun
        }
        (Side::Source, Some(rclone)) => {
            let endpoints = [format!("http://{}:{from}", wan.site(0).address()), format!("http://127.0.0.1:{to}")];
            rclone.copy_at(Some(wan.site(1)), servers.a.provider(), endpoints, &source.bucket, bucket).await?.time
        }
        (Side::Source, None) => return Ok(None),
    };
    servers.check(source, bucket).await?;
    Ok(Some((took, wan.carried(0, 1).bytes)))
}

/// Forwards a port of a site to a server outside.
pub(super) fn window(site: &Site, server: &Store) -> anyhow::Result<u16> {
    let port = server.endpoint().rsplit(':').next().unwrap_or_default().parse()?;
    site.open_window(port)?;
    Ok(port)
}
