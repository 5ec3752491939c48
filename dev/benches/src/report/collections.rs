//! The results for collections.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use crate::stats::median;

/// One kind of work at one concurrency.
#[derive(Clone, Debug)]
pub struct Writes {
    pub work: &'static str,
    pub in_flight: usize,
    /// Writes per second of each turn: plain KV, the collection over NATS, over HTTP, and in batches.
    pub turns: Vec<[f64; 4]>,
}

/// One entity count.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub entities: u64,
    /// Peak RSS in bytes while they are written.
    pub writing_peak: u64,
    /// RSS in bytes after a restart.
    pub restarted: u64,
    /// From the start of the process until it acknowledges a write.
    pub restart: Duration,
    /// The same after a `kill -9` that directly follows the writes.
    pub after_kill: Duration,
}

/// An import with the CLI.
#[derive(Clone, Copy, Debug)]
pub struct Import {
    pub entities: u64,
    pub time: Duration,
    /// The daemon's peak RSS in bytes.
    pub peak: u64,
}

#[derive(Debug, Default)]
pub struct CollectionReport {
    pub writes: Vec<Writes>,
    pub sizes: Vec<Size>,
    pub import: Option<Import>,
}

impl Writes {
    /// The median rate of one writer, and its median ratio to plain KV in the same turn.
    fn result(&self, writer: usize) -> (f64, f64) {
        let of = |value: &dyn Fn(&[f64; 4]) -> f64| median(&self.turns.iter().map(value).collect::<Vec<_>>());
        (of(&|rates| rates[writer]), of(&|rates| rates[writer] / rates[0]))
    }
}

impl CollectionReport {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.sizes.is_empty() && self.import.is_none()
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let mut out = "Collections, in writes per second\n\n".to_owned();
        out += "| work | in flight | plain KV | over NATS | over HTTP | in batches |\n| --- | --- | --- | --- | --- | --- |\n";
        for row in &self.writes {
            let [nats, http, batch] =
                [1, 2, 3].map(|writer| row.result(writer)).map(|(rate, ratio)| format!("{rate:.0} ({ratio:.2})"));
            let _ = writeln!(
                out,
                "| {} | {} | {:.0} | {nats} | {http} | {batch} |",
                row.work,
                row.in_flight,
                row.result(0).0
            );
        }
        out += "\n| entities | peak RSS, writing | RSS, restarted | restart | after kill -9 |\n";
        out += "| --- | --- | --- | --- | --- |\n";
        for Size { entities, writing_peak, restarted, restart, after_kill } in &self.sizes {
            let _ = write!(out, "| {entities} | {} MiB | {} MiB ", writing_peak >> 20, restarted >> 20);
            let _ = writeln!(out, "| {} ms | {} ms |", restart.as_millis(), after_kill.as_millis());
        }
        if let Some(Import { entities, time, peak }) = self.import {
            let _ = writeln!(
                out,
                "\nImport of {entities} entities: {:.1} s, peak RSS {} MiB",
                time.as_secs_f64(),
                peak >> 20
            );
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let writes = self.writes.iter().map(|row| {
            let [kv, nats, http, batch] = [0, 1, 2, 3].map(|writer| row.result(writer));
            json!({
                "work": row.work, "in_flight": row.in_flight, "kv_per_second": kv.0,
                "nats_per_second": nats.0, "nats_ratio": nats.1, "http_per_second": http.0, "http_ratio": http.1,
                "batch_per_second": batch.0, "batch_ratio": batch.1,
            })
        });
        let sizes = self.sizes.iter().map(|row| {
            json!({
                "entities": row.entities, "writing_peak_rss_bytes": row.writing_peak, "restarted_rss_bytes": row.restarted,
                "restart_seconds": row.restart.as_secs_f64(), "restart_after_kill_seconds": row.after_kill.as_secs_f64(),
            })
        });
        let import = self.import.map(|Import { entities, time, peak }| {
            json!({"entities": entities, "seconds": time.as_secs_f64(), "peak_rss_bytes": peak})
        });
        json!({"writes": writes.collect::<Vec<_>>(), "sizes": sizes.collect::<Vec<_>>(), "import": import})
    }
}
