//! The results for buckets with very many objects.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

/// One object count. Pairs are the author and the subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub objects: u64,
    /// From the first start until all objects are stored.
    pub replication: Duration,
    /// Peak RSS in bytes.
    pub peak: [u64; 2],
    /// From the second start until the bucket is listed and neither node has lag.
    pub restart: Duration,
    pub restart_peak: [u64; 2],
    /// The content that both nodes hashed or transferred after the restart.
    pub content_bytes: u64,
    /// What they read from any file, the configuration included.
    pub file_bytes: u64,
}

impl Row {
    fn millis_per_object(&self) -> f64 {
        self.replication.as_secs_f64() * 1e3 / self.objects as f64
    }
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = "Folder buckets with objects of 1 KiB\n\n".to_owned();
    out += "| objects | first replication | per object | peak RSS, A / B | restart | its peak RSS | content read again | all file reads |\n";
    out += "| --- | --- | --- | --- | --- | --- | --- | --- |\n";
    let memory = |[a, b]: [u64; 2]| format!("{} / {} MiB", a >> 20, b >> 20);
    for row in rows {
        let Row { objects, content_bytes, file_bytes, .. } = row;
        let (first, each, restart) =
            (row.replication.as_secs_f64(), row.millis_per_object(), row.restart.as_secs_f64());
        let (peak, restart_peak) = (memory(row.peak), memory(row.restart_peak));
        let _ = write!(out, "| {objects} | {first:.1} s | {each:.2} ms | {peak} | {restart:.1} s | {restart_peak} ");
        let _ = writeln!(out, "| {content_bytes} B | {file_bytes} B |");
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "objects": row.objects, "seconds": row.replication.as_secs_f64(), "ms_per_object": row.millis_per_object(),
            "peak_rss_bytes": row.peak, "restart_seconds": row.restart.as_secs_f64(),
            "restart_peak_rss_bytes": row.restart_peak, "restart_content_bytes": row.content_bytes,
            "restart_file_bytes": row.file_bytes,
        })
    };
    rows.iter().map(row).collect()
}
