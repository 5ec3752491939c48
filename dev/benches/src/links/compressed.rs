//! CSV and JSON objects over a link of 100 Mbit/s, or of `--rate`, beside tuned rclone.

use testkit::sensors::{Format, readings};

use super::objects::transfer;
use crate::blobs::{Place, Rclone, Servers};
use crate::load::Payload;
use crate::options::{Options, Part, Side};
use crate::report::links::Point;
use crate::report::{Report, Target};

const LINK: Point = Point { delay: 25, loss: 0.0, rate: 100, payload: Payload::Json };
const OBJECT_LEN: usize = 18 << 20;
const OBJECTS: u64 = 12;

/// Runs the measurement if it is selected.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::Compressed) {
        let result = measure(options, report).await;
        crate::keep(failed, "compressed objects", result);
    }
}

async fn measure(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let rclone = Rclone::find(options, report).await;
    let mut servers = Servers::start(options.server).await?;
    let count = if options.quick { 2 } else { OBJECTS };
    let link = Point { rate: options.rate.first().copied().unwrap_or(LINK.rate), ..LINK };
    // Where the CPU is the limit, compression only has to do no harm.
    let (speedup, max_share) = if link.rate <= LINK.rate { (3.0, 0.35) } else { (0.95, 1.1) };
    for (key, name, format) in [("csv", "CSV", Format::Csv), ("json", "JSON", Format::Json)] {
        let source = servers.generated(key, count, |number| readings(format, number, OBJECT_LEN)).await?;
        for turn in 0..options.link_repetitions() {
            let (mut rhio_seconds, mut rclone_seconds) = (f64::NAN, f64::NAN);
            for side in options.sides(turn) {
                let bucket = servers.bucket(Place::B).await;
                let result = transfer(link, side, &servers, &source, &bucket, rclone.as_ref(), report).await;
                servers.remove(Place::B, &bucket).await;
                let Some((time, wire_bytes)) = result? else { continue };
                let (seconds, share) = (time.as_secs_f64(), wire_bytes as f64 / source.bytes as f64);
                report.links.add(key, link, side, source.bytes as f64 * 8.0 / 1e6 / seconds);
                let who = if side == Side::Rhio { "rhio" } else { "rclone" };
                eprintln!("turn {}, {name}, {who}: {seconds:.2} s, {share:.3} of the size on the wire", turn + 1);
                if side == Side::Rhio {
                    rhio_seconds = seconds;
                    report.ratio(
                        format!("{name} objects, bytes on the wire"),
                        "their size",
                        share,
                        Target::AtMost(max_share),
                    );
                } else {
                    rclone_seconds = seconds;
                }
            }
            let name = format!("{name} objects, {} Mbit/s, {} ms", link.rate, link.delay);
            report.ratio(name, "tuned rclone", rclone_seconds / rhio_seconds, Target::AtLeast(speedup));
        }
    }
    Ok(())
}
