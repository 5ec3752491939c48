//! The results over a link that is down most of the time.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::options::Side;

/// One side's transfer of the stream or the bucket.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub work: &'static str,
    /// The program and its settings.
    pub name: &'static str,
    pub side: Side,
    /// Bytes of payload.
    pub payload: u64,
    /// Until it finished or was stopped.
    pub seconds: f64,
    pub finished: bool,
    /// IP bytes that both sites sent until then.
    pub wire_bytes: u64,
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out =
        "Over a link that drops\n\n| work | payload | side | time | IP bytes | per payload byte |\n".to_owned();
    out += "| --- | --- | --- | --- | --- | --- |\n";
    for Row { work, name, payload, seconds, finished, wire_bytes, .. } in rows {
        let time = if *finished { format!("{seconds:.0} s") } else { format!("not done in {seconds:.0} s") };
        let payload = *payload as f64 / 1e6;
        let sent = *wire_bytes as f64 / 1e6;
        let _ = writeln!(out, "| {work} | {payload:.1} MB | {name} | {time} | {sent:.1} MB | {:.2} |", sent / payload);
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "work": row.work, "side": row.name, "payload_bytes": row.payload, "seconds": row.seconds,
            "finished": row.finished, "wire_bytes": row.wire_bytes,
        })
    };
    rows.iter().map(row).collect()
}
