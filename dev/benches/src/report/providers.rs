//! The results for objects that one node or several have.

use std::fmt::Write as _;

use serde_json::{Value, json};

/// One measurement.
#[derive(Clone, Debug)]
pub struct Row {
    pub what: &'static str,
    /// Bytes of payload.
    pub payload: u64,
    /// From the start of the reader until it has everything.
    pub seconds: f64,
    /// Bytes on the link of each node that has it, the author first.
    pub carried: Vec<u64>,
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = "Objects from several nodes, over a link each\n\n".to_owned();
    out += "| | nodes | until all is there | Mbit/s | came from each |\n";
    out += "| --- | --- | --- | --- | --- |\n";
    for Row { what, payload, seconds, carried } in rows {
        let rate = *payload as f64 * 8.0 / 1e6 / seconds;
        let shares: Vec<_> =
            carried.iter().map(|bytes| format!("{:.0} MiB", *bytes as f64 / f64::from(1 << 20))).collect();
        let _ = writeln!(out, "| {what} | {} | {seconds:.1} s | {rate:.0} | {} |", carried.len(), shares.join(", "));
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "what": row.what, "nodes": row.carried.len(), "payload_bytes": row.payload, "seconds": row.seconds,
            "carried_bytes": row.carried,
        })
    };
    rows.iter().map(row).collect()
}
