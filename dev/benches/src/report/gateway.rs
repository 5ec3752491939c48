//! The results of a Parquet query through the S3 gateway.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::stats::median;

const MIB: f64 = (1 << 20) as f64;

/// One query.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub seconds: f64,
    /// In both directions and with IP headers.
    pub wire_bytes: u64,
}

/// One link.
#[derive(Clone, Debug)]
pub struct Row {
    pub round_trip_ms: u64,
    /// Mbit/s.
    pub rate: u64,
    pub files: usize,
    pub table_bytes: u64,
    /// The direct, cold and repeated query of each turn.
    pub turns: Vec<[Sample; 3]>,
    /// The light node's peak RSS after the queries.
    pub query_peak_bytes: u64,
    /// The same after reading the whole table.
    pub scan_peak_bytes: u64,
}

impl Row {
    fn medians(&self, value: fn(&Sample) -> f64) -> [f64; 3] {
        std::array::from_fn(|query| median(&self.turns.iter().map(|turn| value(&turn[query])).collect::<Vec<_>>()))
    }
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = String::new();
    for row in rows {
        let Row { round_trip_ms, rate, files, .. } = row;
        let [size, query_peak, scan_peak] =
            [row.table_bytes, row.query_peak_bytes, row.scan_peak_bytes].map(|bytes| bytes as f64 / MIB);
        let _ =
            writeln!(out, "One column of {files} Parquet files ({size:.0} MiB), {rate} Mbit/s, {round_trip_ms} ms\n");
        out +=
            "| query | median time | speed / direct | speed / cold | on the wire |\n| --- | --- | --- | --- | --- |\n";
        let times = row.medians(|sample| sample.seconds);
        let wire = row.medians(|sample| sample.wire_bytes as f64 / MIB);
        for ((name, time), wire) in ["direct", "gateway, cold", "gateway, repeated"].into_iter().zip(times).zip(wire) {
            let (to_direct, to_cold) = (times[0] / time, times[1] / time);
            let _ = writeln!(out, "| {name} | {time:.2} s | {to_direct:.2} | {to_cold:.2} | {wire:.1} MiB |");
        }
        let _ = writeln!(out, "\nLight node's peak: {query_peak:.0} MiB, and {scan_peak:.0} MiB after a full scan\n");
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let queries = |[direct, cold, repeated]: [f64; 3]| json!({"direct": direct, "cold": cold, "repeated": repeated});
    let row = |row: &Row| {
        json!({
            "round_trip_ms": row.round_trip_ms, "mbit_per_second": row.rate,
            "files": row.files, "table_bytes": row.table_bytes,
            "seconds": queries(row.medians(|sample| sample.seconds)),
            "wire_bytes": queries(row.medians(|sample| sample.wire_bytes as f64)),
            "query_peak_bytes": row.query_peak_bytes, "scan_peak_bytes": row.scan_peak_bytes,
        })
    };
    rows.iter().map(row).collect()
}
