//! The results, as a table and as JSON.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::options::{Options, Side};
use crate::stats::{median, range};

pub mod blobs;
pub mod collections;
pub mod congestion;
pub mod fan_out;
pub mod gateway;
pub mod links;
pub mod monthly;
pub mod on_demand;
pub mod outages;
pub mod providers;
mod ratios;
pub mod regions;
pub mod scale;
pub mod sites;
pub mod workloads;

use blobs::BlobReport;
use links::LinkReport;
pub use ratios::Target;

/// A measured quantity.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name in the JSON.
    pub key: &'static str,
    /// Its description in the table.
    pub what: &'static str,
    pub unit: &'static str,
    /// Decimal places.
    pub digits: usize,
    /// Whether the table compares the two sides.
    pub ratio: bool,
}

const fn metric(key: &'static str, what: &'static str, unit: &'static str, digits: usize, ratio: bool) -> Metric {
    Metric { key, what, unit, digits, ratio }
}

/// All metrics, in table order.
const METRICS: [Metric; 42] = [
    metric("plain_p50", "plain publish in B, p50", "ms", 3, false),
    metric("plain_p90", "  p90", "ms", 3, false),
    metric("plain_p99", "  p99", "ms", 3, false),
    metric("latency_p50", "published in A, seen in B, p50", "ms", 3, false),
    metric("latency_p90", "  p90", "ms", 3, false),
    metric("latency_p99", "  p99", "ms", 3, false),
    metric("added_p50", "added over plain, p50", "ms", 3, false),
    metric("start_ms", "restart of B: process until first datagram", "ms", 1, false),
    metric("reconnect_ms", "  first datagram until new message in B", "ms", 1, false),
    metric("reconnect_bytes", "  UDP bytes until then", "bytes", 0, false),
    metric("reconnect_bytes_settled", "  UDP bytes one second later", "bytes", 0, false),
    metric("crash_start_ms", "kill -9 of B: process until first datagram", "ms", 1, false),
    metric("crash_reconnect_ms", "  first datagram until new message in B", "ms", 1, false),
    metric("crash_reconnect_bytes", "  UDP bytes until then", "bytes", 0, false),
    metric("crash_reconnect_bytes_settled", "  UDP bytes one second later", "bytes", 0, false),
    metric("reconnect_around", "datagrams that went around the forwarder", "", 0, false),
    metric("idle_a", "memory, idle, rhio A", "MiB", 1, false),
    metric("idle_b", "  rhio B", "MiB", 1, false),
    metric("idle_30_cpu", "CPU of both sites, 30 idle streams", "% of a core", 2, false),
    metric("idle_300_cpu", "  300 idle streams", "% of a core", 2, false),
    metric("idle_author_cpu", "CPU with 300 idle streams, author", "% of a core", 2, false),
    metric("idle_subscriber_cpu", "  subscriber", "% of a core", 2, false),
    metric("idle_author_memory", "Memory with 300 idle streams, author", "MiB", 0, false),
    metric("idle_subscriber_memory", "  subscriber", "MiB", 0, false),
    metric("idle_30_connections", "NATS connections of both sites, 30 idle streams", "", 0, false),
    metric("idle_300_connections", "  300 idle streams", "", 0, false),
    metric("idle_new_stream", "Arrival of a new stream beside 300 idle ones", "s", 1, false),
    metric("move_there", "Planned move of 300 streams", "s", 1, false),
    metric("move_back", "  and back", "s", 1, false),
    metric("common_peak_a", "memory, peak with everything in common, rhio A", "MiB", 1, false),
    metric("common_peak_b", "  rhio B", "MiB", 1, false),
    metric("state_single_a", "state per message, one by one, A", "bytes", 1, false),
    metric("state_single_b", "  B", "bytes", 1, false),
    metric("sign", "an app's own signature: made, one core", "msg/s", 0, false),
    metric("verify", "  verified, one core", "msg/s", 0, false),
    metric("publish_signed", "published plain, and signed 256 at once", "msg/s", 0, true),
    metric("wire_backlog", "IP bytes per small message, backlog", "bytes", 1, true),
    metric("wire_100", "  100 a second", "bytes", 0, true),
    metric("wire_100_packets", "    packets", "", 2, true),
    metric("wire_2", "  2 a second", "bytes", 0, true),
    metric("wire_2_packets", "    packets", "", 2, true),
    metric("others", "processors that others kept busy meanwhile", "", 2, false),
];

#[derive(Clone, Copy, Debug)]
struct Sample {
    key: &'static str,
    side: Side,
    turn: usize,
    value: f64,
}

/// The samples so far.
#[derive(Debug, Default)]
pub struct Report {
    samples: Vec<Sample>,
    /// The current round. Ratios compare samples of one round.
    pub turn: usize,
    /// The processors that were busy before the run.
    pub noise: f64,
    notes: Vec<String>,
    /// Every datagram of each reconnect.
    datagrams: Vec<Value>,
    /// The throughput of each workload.
    pub workloads: Vec<workloads::Row>,
    /// The results for imports and resumed transfers.
    pub blobs: BlobReport,
    /// The results for collections.
    pub collections: collections::CollectionReport,
    /// The results for congestion control.
    pub congestion: congestion::CongestionReport,
    /// The results over links.
    pub links: LinkReport,
    /// The results for an author with many readers.
    pub fan_out: Vec<fan_out::Row>,
    /// The results for objects that several nodes have.
    pub providers: Vec<providers::Row>,
    /// Ranged reads through a light node.
    pub on_demand: Vec<on_demand::Row>,
    /// Transfers over a link that drops.
    pub outages: Vec<outages::Row>,
    /// The traffic of an edge site that has nothing to replicate.
    pub monthly: Vec<monthly::Row>,
    /// A Parquet query through the S3 gateway.
    pub gateway: Vec<gateway::Row>,
    /// The results for buckets with very many objects.
    pub scale: Vec<scale::Figure>,
    /// Five sites on an emulated WAN.
    pub regions: Vec<regions::Row>,
    /// The simulation of many sites.
    pub sites: sites::SitesReport,
    /// Ratios that have a target.
    targets: ratios::Ratios,
}

impl Report {
    /// Adds a sample.
    pub fn add(&mut self, key: &'static str, side: Side, value: f64) {
        debug_assert!(METRICS.iter().any(|metric| metric.key == key), "{key} is in the table");
        self.samples.push(Sample { key, side, turn: self.turn, value });
    }

    /// Adds a sample of a ratio to a baseline. The median of the samples with one name and baseline counts.
    pub fn ratio(&mut self, name: impl Into<String>, baseline: impl Into<String>, value: f64, target: Target) {
        self.targets.add(name.into(), baseline.into(), value, target);
    }

    /// Adds a note to the report.
    pub fn note(&mut self, text: String) {
        if !self.notes.contains(&text) {
            self.notes.push(text);
        }
    }

    /// Adds the datagrams of a reconnect: milliseconds since the first, whether to A, and bytes.
    pub fn datagrams(&mut self, crash: bool, datagrams: impl Iterator<Item = (Duration, bool, usize)>) {
        let one = |(at, to_a, bytes): (Duration, bool, usize)| json!([at.as_secs_f64() * 1e3, to_a, bytes]);
        self.datagrams.push(json!({"crash": crash, "ms_to_a_bytes": datagrams.map(one).collect::<Vec<_>>()}));
    }

    /// The samples of one side, in the order in which they were taken.
    pub fn samples(&self, key: &str, side: Side) -> Vec<f64> {
        self.of(key, side).map(|sample| sample.value).collect()
    }

    fn of<'a>(&'a self, key: &'a str, side: Side) -> impl Iterator<Item = &'a Sample> {
        self.samples.iter().filter(move |sample| sample.key == key && sample.side == side)
    }

    /// Whether nothing was measured.
    pub fn is_empty(&self) -> bool {
        let of_many = self.fan_out.is_empty() && self.providers.is_empty() && self.scale.is_empty();
        let of_many = of_many && self.regions.is_empty() && self.sites.is_empty();
        let of_links =
            self.links.is_empty() && self.congestion.is_empty() && self.on_demand.is_empty() && self.targets.is_empty();
        let of_links = of_links && self.gateway.is_empty() && self.workloads.is_empty();
        let of_links = of_links && self.outages.is_empty() && self.monthly.is_empty();
        self.samples.is_empty() && self.blobs.is_empty() && self.collections.is_empty() && of_links && of_many
    }

    /// rhio's result divided by NATS's, per round.
    fn ratios(&self, key: &str) -> Vec<f64> {
        let twin = |rhio: &Sample| self.of(key, Side::Source).find(|source| source.turn == rhio.turn);
        self.of(key, Side::Rhio).filter_map(|rhio| Some(rhio.value / twin(rhio)?.value)).collect()
    }

    /// The results as a text table.
    pub fn table(&self) -> String {
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{}", text.trim_end()).expect("writing to a string");
        if !self.workloads.is_empty() {
            line(workloads::tables(&self.workloads));
            line(String::new());
        }
        if !self.samples.is_empty() {
            line(format!("{:<49}{:<7}{:<30}{:<30}{}", "", "", "NATS source", "rhio", "rhio / NATS source"));
        }
        for metric in METRICS {
            let (source, rhio) = (self.samples(metric.key, Side::Source), self.samples(metric.key, Side::Rhio));
            if source.is_empty() && rhio.is_empty() {
                continue;
            }
            let ratio = if metric.ratio { spread(&self.ratios(metric.key), 2) } else { String::new() };
            let (source, rhio) = (spread(&source, metric.digits), spread(&rhio, metric.digits));
            line(format!("{:<49}{:<7}{source:<30}{rhio:<30}{ratio}", metric.what, metric.unit));
        }
        if !self.blobs.is_empty() {
            line(String::new());
            line(self.blobs.table());
        }
        if !self.links.lacks("large") {
            line(String::new());
            line(self.links.objects());
        }
        if !self.links.lacks("catch_up") {
            line(String::new());
            line(self.links.table());
        }
        if !self.congestion.is_empty() {
            line(String::new());
            line(self.congestion.table());
        }
        if !self.fan_out.is_empty() {
            line(String::new());
            line(fan_out::table(&self.fan_out));
        }
        if !self.on_demand.is_empty() {
            line(String::new());
            line(on_demand::table(&self.on_demand));
        }
        if !self.outages.is_empty() {
            line(String::new());
            line(outages::table(&self.outages));
        }
        if !self.monthly.is_empty() {
            line(String::new());
            line(monthly::table(&self.monthly));
        }
        if !self.gateway.is_empty() {
            line(String::new());
            line(gateway::table(&self.gateway));
        }
        if !self.providers.is_empty() {
            line(String::new());
            line(providers::table(&self.providers));
        }
        if !self.collections.is_empty() {
            line(String::new());
            line(self.collections.table());
        }
        if !self.scale.is_empty() {
            line(String::new());
            line(scale::tables(&self.scale));
        }
        if !self.regions.is_empty() {
            line(String::new());
            line(regions::table(&self.regions));
        }
        if !self.sites.is_empty() {
            line(String::new());
            line(self.sites.table());
        }
        if !self.targets.is_empty() {
            line(String::new());
            line(self.targets.table());
        }
        for note in &self.notes {
            line(format!("! {note}"));
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self, options: &Options) -> Value {
        let mut metrics = serde_json::Map::new();
        for metric in METRICS {
            let side = |side| summary(&self.samples(metric.key, side));
            let mut entry = json!({
                "what": metric.what.trim(),
                "unit": metric.unit,
                "nats_source": side(Side::Source),
                "rhio": side(Side::Rhio),
            });
            if metric.ratio {
                entry["ratio"] = summary(&self.ratios(metric.key));
            }
            if !(entry["nats_source"].is_null() && entry["rhio"].is_null()) {
                metrics.insert(metric.key.to_owned(), entry);
            }
        }
        json!({
            "rhio": env!("CARGO_PKG_VERSION"),
            "processors": std::thread::available_parallelism().map_or(0, usize::from),
            "busy_before": self.noise,
            "messages": options.messages(),
            "shape": format!("{:?}", options.shape()),
            "repetitions": options.repetitions(),
            "common": options.common(),
            "object_bytes": options.object_size(),
            "objects": options.objects(),
            "quick": options.quick,
            "workloads": workloads::json(&self.workloads),
            "metrics": metrics,
            "blobs": self.blobs.json(),
            "congestion": self.congestion.json(),
            "links": self.links.json(),
            "fan_out": fan_out::json(&self.fan_out),
            "providers": providers::json(&self.providers),
            "on_demand": on_demand::json(&self.on_demand),
            "outages": outages::json(&self.outages),
            "monthly": monthly::json(&self.monthly),
            "gateway": gateway::json(&self.gateway),
            "collections": self.collections.json(),
            "scale": scale::json(&self.scale),
            "regions": regions::json(&self.regions),
            "sites": self.sites.json(),
            "ratios": self.targets.json(),
            "datagrams": self.datagrams,
            "notes": self.notes,
        })
    }

    /// Writes the JSON, by default into cargo's target folder, and reports the path.
    pub fn write(&self, options: &Options) -> anyhow::Result<PathBuf> {
        let this = std::env::current_exe().context("cannot tell where this program lies")?;
        // It lies in target/<profile>.
        let target = this.ancestors().nth(2).context("a program lies in a folder")?;
        let path = options.json.clone().unwrap_or_else(|| target.join("bench.json"));
        let text = serde_json::to_string_pretty(&self.json(options))?;
        std::fs::write(&path, text + "\n").with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }
}

/// Samples in JSON.
pub fn summary(samples: &[f64]) -> Value {
    if samples.is_empty() {
        return Value::Null;
    }
    let (min, max) = range(samples);
    json!({"median": median(samples), "min": min, "max": max, "samples": samples})
}

/// Median, smallest and largest.
pub fn spread(samples: &[f64], digits: usize) -> String {
    match samples {
        [] => "-".into(),
        [one] => number(*one, digits),
        _ => {
            let (min, max) = range(samples);
            format!("{} ({} .. {})", number(median(samples), digits), number(min, digits), number(max, digits))
        }
    }
}

/// Formats a number with thousands separators.
fn number(value: f64, digits: usize) -> String {
    let text = format!("{value:.digits$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut out = String::new();
    for (at, digit) in whole.chars().enumerate() {
        let left = whole.len() - at;
        if at > 0 && left.is_multiple_of(3) && digit.is_ascii_digit() && !out.ends_with('-') {
            out.push(',');
        }
        out.push(digit);
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_easy_to_read() {
        assert_eq!(number(1_234_567.0, 0), "1,234,567");
        assert_eq!(number(-123.456, 1), "-123.5");
        assert_eq!(number(999.0, 2), "999.00");
        assert_eq!(spread(&[3.0, 1.0, 2.0], 0), "2 (1 .. 3)");
    }

    #[test]
    fn ratios_are_of_one_turn() {
        let mut report = Report::default();
        let samples = [(0, Side::Source, 10.0), (0, Side::Rhio, 20.0), (1, Side::Rhio, 30.0), (1, Side::Source, 10.0)];
        // A sample whose counterpart failed yields no ratio.
        for (turn, side, value) in samples.into_iter().chain([(2, Side::Rhio, 99.0)]) {
            report.turn = turn;
            report.add("wire_backlog", side, value);
        }
        assert_eq!(report.ratios("wire_backlog"), [2.0, 3.0]);
        assert!(report.table().contains("2.50 (2.00 .. 3.00)"), "{}", report.table());
    }
}
