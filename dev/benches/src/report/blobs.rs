//! The results for imports, hashing and resumed transfers.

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
    /// rhio.
    Rhio,
}

/// A metric: its JSON name, description, unit, decimal places, and whether it is a rate whose ratios the table shows.
#[derive(Clone, Copy, Debug)]
struct Metric(&'static str, &'static str, &'static str, usize, bool);

/// All metrics, in table order.
const METRICS: [Metric; 9] = [
    Metric("import", "a file into a bucket (rhio.import)", "MiB/s", 0, true),
    Metric("import_peak", "  memory, peak", "MiB", 0, false),
    Metric("hash", "hashing with outboard; beside it b3sum, 1 and all threads", "MiB/s", 0, true),
    Metric("hash_threads", "  on all processors; beside it the same", "MiB/s", 0, true),
    Metric("resume_at", "crash of B in mid transfer: written before", "MiB", 1, false),
    Metric("resume_there", "  in whole parts, found at the restart", "MiB", 1, false),
    Metric("resume_again", "  written to B's server again", "MiB", 1, false),
    Metric("resume_read_again", "  read from A's server again, at most", "MiB", 1, false),
    Metric("resume_seconds", "  from restart to the whole object", "s", 2, false),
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
        debug_assert!(METRICS.iter().any(|metric| metric.0 == key), "{key} is in the table");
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

    /// rhio's value divided by a baseline's, per turn.
    fn ratios(&self, key: &str, baseline: Who) -> Vec<f64> {
        let twin = |rhio: &Sample| self.of(key, baseline).find(|sample| sample.turn == rhio.turn);
        self.of(key, Who::Rhio).filter_map(|rhio| Some(rhio.value / twin(rhio)?.value)).collect()
    }

    /// The results as a text table.
    pub fn table(&self) -> String {
        let mut out = String::new();
        let mut line = |text: String| writeln!(out, "{}", text.trim_end()).expect("writing to a string");
        let head = ["rclone", "rclone, tuned", "rhio", "rhio / rclone", "rhio / tuned"];
        let cells = |cells: [String; 5]| cells.map(|cell| format!("{cell:<26}")).concat();
        line(format!("{:<59}{:<7}{}", "", "", cells(head.map(str::to_owned))));
        for Metric(key, what, unit, digits, ratio) in METRICS {
            let values = [Who::Plain, Who::Tuned, Who::Rhio].map(|who| self.values(key, who));
            if values.iter().all(Vec::is_empty) {
                continue;
            }
            let [plain, tuned, rhio] = values.map(|values| spread(&values, digits));
            let ratio = |other| if ratio { spread(&self.ratios(key, other), 2) } else { String::new() };
            let row = cells([plain, tuned, rhio, ratio(Who::Plain), ratio(Who::Tuned)]);
            line(format!("{what:<59}{unit:<7}{row}"));
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let mut all = serde_json::Map::new();
        for Metric(key, what, unit, _, ratio) in METRICS {
            let of = |who| summary(&self.values(key, who));
            let mut entry = json!({
                "what": what.trim(),
                "unit": unit,
                "rclone": of(Who::Plain),
                "rclone_tuned": of(Who::Tuned),
                "rhio": of(Who::Rhio),
            });
            if ratio {
                entry["ratio"] = summary(&self.ratios(key, Who::Plain));
                entry["ratio_tuned"] = summary(&self.ratios(key, Who::Tuned));
            }
            if self.samples.iter().any(|sample| sample.key == key) {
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
        report.add("import", Who::Plain, 0, 100.0);
        report.add("import", Who::Rhio, 0, 150.0);
        report.add("import", Who::Rhio, 1, 900.0);
        assert_eq!(report.ratios("import", Who::Plain), [1.5]);
        assert!(report.ratios("import", Who::Tuned).is_empty());
        let json = report.json();
        assert_eq!(json["import"]["ratio"]["median"], 1.5);
        assert!(report.table().contains("525 (150 .. 900)"), "{}", report.table());
    }
}
