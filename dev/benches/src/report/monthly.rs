//! The monthly traffic of an edge site that has nothing to replicate.

use std::fmt::Write as _;

use serde_json::{Value, json};

const SECONDS_PER_MONTH: f64 = 30.0 * 86_400.0;

/// One case.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub case: &'static str,
    /// How long the traffic was counted.
    pub seconds: f64,
    /// IP bytes that the edge sent.
    pub sent: u64,
    /// IP bytes that reached the edge.
    pub received: u64,
    /// Afterwards, the time until a message from the hub was at the edge.
    pub delivery_seconds: f64,
}

impl Row {
    /// Both directions, extrapolated to 30 days.
    pub fn megabytes_per_month(&self) -> f64 {
        (self.sent + self.received) as f64 / self.seconds * SECONDS_PER_MONTH / 1e6
    }
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = "IP bytes of an edge site with nothing to replicate\n\n".to_owned();
    out += "| case | counted for | sent | received | MB per month | then a message took |\n";
    out += "| --- | --- | --- | --- | --- | --- |\n";
    for row @ Row { case, seconds, sent, received, delivery_seconds } in rows {
        let month = row.megabytes_per_month();
        let _ =
            writeln!(out, "| {case} | {seconds:.0} s | {sent} | {received} | {month:.1} | {delivery_seconds:.1} s |");
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "case": row.case, "seconds": row.seconds, "sent_bytes": row.sent, "received_bytes": row.received,
            "megabytes_per_month": row.megabytes_per_month(), "delivery_seconds": row.delivery_seconds,
        })
    };
    rows.iter().map(row).collect()
}
