//! The results over links.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::load::Payload;
use crate::options::Side;
use crate::report::spread;
use crate::stats::median;

/// One link and its payload kind.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Milliseconds one way.
    pub delay: u64,
    /// Lost packets, in percent.
    pub loss: f64,
    /// Mbit/s.
    pub rate: u64,
    /// What the messages hold.
    pub payload: Payload,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    key: &'static str,
    point: Point,
    side: Side,
    value: f64,
}

/// The samples so far.
#[derive(Debug, Default)]
pub struct LinkReport {
    samples: Vec<Sample>,
    /// The congestion control of the kernel's TCP, which NATS uses.
    pub control: String,
}

impl LinkReport {
    pub fn add(&mut self, key: &'static str, point: Point, side: Side, value: f64) {
        self.samples.push(Sample { key, point, side, value });
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// Whether none of this was measured.
    pub fn lacks(&self, key: &str) -> bool {
        self.points(key).is_empty()
    }

    fn of(&self, key: &str, point: &Point, side: Side) -> Vec<f64> {
        let wanted = self.samples.iter().filter(|s| s.key == key && s.point == *point && s.side == side);
        wanted.map(|sample| sample.value).collect()
    }

    /// The points at which this metric was measured.
    fn points(&self, key: &str) -> Vec<Point> {
        let mut points: Vec<Point> = Vec::new();
        for sample in self.samples.iter().filter(|sample| sample.key == key) {
            if !points.contains(&sample.point) {
                points.push(sample.point);
            }
        }
        points
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let mut out = format!("Messages over links, in Mbit/s of payload; TCP with {}\n\n", self.control.trim());
        out += "| one way | loss | link | payload | NATS | rhio | ratio | of the link | live: NATS | live: rhio | ratio \
                | latency meanwhile, 50 and 99 %: NATS | rhio |\n";
        out += "| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n";
        for point in self.points("catch_up") {
            let latency = |side| {
                let [half, most] = ["p50", "p99"].map(|key| spread(&self.of(key, &point, side), 0));
                format!("{half}, {most} ms")
            };
            let payload = if point.payload == Payload::Json { "JSON" } else { "random" };
            let used = median(&self.of("used", &point, Side::Rhio));
            let (caught_up, live) =
                (self.pair("catch_up", &point, 1).join(" | "), self.pair("live", &point, 1).join(" | "));
            let _ = writeln!(
                out,
                "| {} ms | {} % | {} | {payload} | {caught_up} | {used:.2} | {live} | {} | {} |",
                point.delay,
                point.loss,
                point.rate,
                latency(Side::Source),
                latency(Side::Rhio)
            );
        }
        out
    }

    /// Objects, for the terminal and for Markdown.
    pub fn objects(&self) -> String {
        let mut out = "Objects over links, in Mbit/s\n\n".to_owned();
        out +=
            "| one way | loss | link | large object: rclone | rhio | ratio | small objects: rclone | rhio | ratio |\n";
        out += "| --- | --- | --- | --- | --- | --- | --- | --- | --- |\n";
        for point in self.points("large") {
            let (large, small) = (self.pair("large", &point, 1), self.pair("small", &point, 1));
            let Point { delay, loss, rate, .. } = point;
            let _ = writeln!(out, "| {delay} ms | {loss} % | {rate} | {} | {} |", large.join(" | "), small.join(" | "));
        }
        out
    }

    /// rhio's median over the baseline's; NaN if either is missing.
    pub fn ratio(&self, key: &str, point: &Point) -> f64 {
        median(&self.of(key, point, Side::Rhio)) / median(&self.of(key, point, Side::Source))
    }

    /// Both sides, and their ratio.
    fn pair(&self, key: &str, point: &Point, digits: usize) -> [String; 3] {
        let [source, rhio] = [Side::Source, Side::Rhio].map(|side| self.of(key, point, side));
        let ratio = self.ratio(key, point);
        let ratio = if ratio.is_finite() { format!("{ratio:.2}") } else { "-".to_owned() };
        [spread(&source, digits), spread(&rhio, digits), ratio]
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let sample = |sample: &Sample| {
            json!({
                "what": sample.key,
                "delay_ms": sample.point.delay,
                "loss_percent": sample.point.loss,
                "rate_mbits": sample.point.rate,
                "payload": format!("{:?}", sample.point.payload),
                "side": sample.side.name(),
                "value": sample.value,
            })
        };
        self.samples.iter().map(sample).collect()
    }
}
