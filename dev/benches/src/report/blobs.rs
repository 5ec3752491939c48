//! The results for buckets.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::report::{spread, summary};

/// The contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Default `rclone copy`; for hashing alone, `b3sum`.
    Plain,
    /// Tuned rclone; for hashing alone, `b3sum` with all processors.
    Tuned,
    /// Tuned rclone that reaches the destination over TLS, as it would across a WAN.
    Tls,
    /// rhio.
    Rhio,
}

impl Who {
    /// The name in a run's log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "rclone",
            Self::Tuned => "rclone, tuned",
            Self::Tls => "rclone, TLS",
            Self::Rhio => "rhio",
        }
    }
}

/// A metric: its JSON name, description, unit, decimal places, and whether it is a rate whose ratios the table shows.
#[derive(Clone, Copy, Debug)]
struct Metric(&'static str, &'static str, &'static str, usize, bool);

/// The workloads: metric key prefix, description, and unit of the rate.
const SOURCES: [(&str, &str, &str); 6] = [
    ("large", "large object, A knows nothing of it", "MiB/s"),
    ("medium", "objects of 20 MiB, A knows nothing of them", "MiB/s"),
    ("photos", "objects of 1 MiB, A knows nothing of them", "MiB/s"),
    ("small", "small objects, A knows nothing of them", "1/s"),
    ("huge", "huge object, A knows nothing of it", "MiB/s"),
    ("many", "very many small objects, A knows nothing of them", "1/s"),
];

/// All metrics with their full keys, in table order.
fn metrics() -> impl Iterator<Item = (String, Metric)> {
    let of_source = |(source, what, unit)| {
        [
            Metric("", what, unit, 0, true),
            Metric("_seconds", "  time", "s", 2, false),
            Metric("_ready", "  when A has hashed before", unit, 0, true),
            Metric("_ready_seconds", "    time", "s", 2, false),
            Metric("_peak_a", "  memory, peak: rclone, or rhio A", "MiB", 0, false),
            Metric("_peak_b", "    rhio B", "MiB", 0, false),
            Metric("_cpu_s3_a", "  CPU: S3 server A", "s", 2, false),
            Metric("_cpu_s3_b", "    S3 server B", "s", 2, false),
            Metric("_cpu_nats", "    both NATS servers", "s", 2, false),
            Metric("_cpu_a", "    rclone, or rhio A", "s", 2, false),
            Metric("_cpu_b", "    rhio B", "s", 2, false),
            Metric("_requests_a", "  requests per object: S3 server A", "", 2, false),
            Metric("_requests_b", "    S3 server B", "", 2, false),
        ]
        .map(|metric| (format!("{source}{}", metric.0), metric))
    };
    SOURCES.into_iter().flat_map(of_source).chain(OTHERS.map(|metric| (metric.0.to_owned(), metric)))
}

/// The metrics other than copying.
const OTHERS: [Metric; 10] = [
    Metric("import", "a file into a bucket (rhio.import)", "MiB/s", 0, true),
    Metric("import_peak", "  memory, peak", "MiB", 0, false),
    Metric("hash", "hashing with outboard; beside it b3sum, 1 and all threads", "MiB/s", 0, true),
    Metric("hash_threads", "  on all processors; beside it the same", "MiB/s", 0, true),
    Metric("resume_at", "crash of B in mid transfer: written before", "MiB", 1, false),
    Metric("resume_there", "  in whole parts, found at the restart", "MiB", 1, false),
    Metric("resume_again", "  written to B's server again", "MiB", 1, false),
    Metric("resume_read_again", "  read from A's server again, at most", "MiB", 1, false),
    Metric("resume_seconds", "  from restart to the whole object", "s", 2, false),
    Metric("others", "processors that others kept busy meanwhile", "", 2, false),
];

#[derive(Clone, Debug)]
struct Sample {
    key: String,
    who: Who,
    turn: usize,
    value: f64,
}

/// The samples so far.
#[derive(Debug, Default)]
pub struct BlobReport {
    samples: Vec<Sample>,
}

impl BlobReport {
    /// Adds a sample.
    pub fn add(&mut self, key: &str, who: Who, turn: usize, value: f64) {
        debug_assert!(metrics().any(|metric| metric.0 == key), "{key} is in the table");
        self.samples.push(Sample { key: key.to_owned(), who, turn, value });
    }

    /// Whether nothing was measured.
    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    fn of<'a>(&'a self, key: &'a str, who: Who) -> impl Iterator<Item = &'a Sample> {
        self.samples.iter().filter(move |sample| sample.key == key && sample.who == who)
    }

    fn values(&self, key: &str, who: Who) -> Vec<f64> {
        self.of(key, who).map(|sample| sample.value).collect()
    }

    /// rhio's value divided by a baseline's. Each has at most one sample of a key in a turn.
    pub fn ratio(&self, key: &str, baseline: Who, turn: usize) -> Option<f64> {
        let value = |who| self.of(key, who).find(|sample| sample.turn == turn).map(|sample| sample.value);
        Some(value(Who::Rhio)? / value(baseline)?)
    }

    fn ratios(&self, key: &str, baseline: Who) -> Vec<f64> {
        self.of(key, Who::Rhio).filter_map(|rhio| self.ratio(key, baseline, rhio.turn)).collect()
    }

    /// The results as a text table.
    pub fn table(&self) -> String {
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{}", text.trim_end()).expect("writing to a string");
        let head = ["rclone", "rclone, tuned", "rclone, TLS", "rhio", "rhio / rclone", "rhio / tuned", "rhio / TLS"];
        let cells = |cells: [String; 7]| cells.map(|cell| format!("{cell:<26}")).concat();
        line(format!("{:<59}{:<7}{}", "", "", cells(head.map(str::to_owned))));
        for (ref key, Metric(_, what, unit, digits, ratio)) in metrics() {
            let values = [Who::Plain, Who::Tuned, Who::Tls, Who::Rhio].map(|who| self.values(key, who));
            if values.iter().all(Vec::is_empty) {
                continue;
            }
            let [plain, tuned, tls, rhio] = values.map(|values| spread(&values, digits));
            let ratio = |other| if ratio { spread(&self.ratios(key, other), 2) } else { String::new() };
            let row = cells([plain, tuned, tls, rhio, ratio(Who::Plain), ratio(Who::Tuned), ratio(Who::Tls)]);
            line(format!("{what:<59}{unit:<7}{row}"));
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let mut all = serde_json::Map::new();
        for (ref key, Metric(_, what, unit, _, ratio)) in metrics() {
            let of = |who| summary(&self.values(key, who));
            let mut entry = json!({
                "what": what.trim(),
                "unit": unit,
                "rclone": of(Who::Plain),
                "rclone_tuned": of(Who::Tuned),
                "rclone_tls": of(Who::Tls),
                "rhio": of(Who::Rhio),
            });
            if ratio {
                entry["ratio"] = summary(&self.ratios(key, Who::Plain));
                entry["ratio_tuned"] = summary(&self.ratios(key, Who::Tuned));
                entry["ratio_tls"] = summary(&self.ratios(key, Who::Tls));
            }
            if self.samples.iter().any(|sample| sample.key == *key) {
                all.insert(key.to_owned(), entry);
            }
        }
        all.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_of_one_turn() {
        let mut report = BlobReport::default();
        report.add("large", Who::Plain, 0, 100.0);
        report.add("large", Who::Rhio, 0, 150.0);
        report.add("large", Who::Rhio, 1, 900.0);
        assert_eq!(report.ratios("large", Who::Plain), [1.5]);
        assert!(report.ratios("large", Who::Tuned).is_empty());
        let json = report.json();
        assert_eq!(json["large"]["ratio"]["median"], 1.5);
        assert!(report.table().contains("525 (150 .. 900)"), "{}", report.table());
    }
}
