//! Memory, restart time and import time of large collections.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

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
    pub sizes: Vec<Size>,
    pub import: Option<Import>,
}

impl CollectionReport {
    pub fn is_empty(&self) -> bool {
        self.sizes.is_empty() && self.import.is_none()
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let mut out = "Collections as they grow\n\n".to_owned();
        out += "| entities | peak RSS, writing | RSS, restarted | restart | after kill -9 |\n";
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
        let sizes = self.sizes.iter().map(|row| {
            json!({
                "entities": row.entities, "writing_peak_rss_bytes": row.writing_peak, "restarted_rss_bytes": row.restarted,
                "restart_seconds": row.restart.as_secs_f64(), "restart_after_kill_seconds": row.after_kill.as_secs_f64(),
            })
        });
        let import = self.import.map(|Import { entities, time, peak }| {
            json!({"entities": entities, "seconds": time.as_secs_f64(), "peak_rss_bytes": peak})
        });
        json!({"sizes": sizes.collect::<Vec<_>>(), "import": import})
    }
}
