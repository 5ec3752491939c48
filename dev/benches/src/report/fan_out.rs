//! What was measured of an author with many readers.

use std::fmt::Write as _;

use serde_json::{Value, json};

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub what: &'static str,
    pub readers: usize,
    /// Readers serve each other.
    pub together: bool,
    /// Bytes of payload, once.
    pub payload: u64,
    /// UDP payload that left the author.
    pub sent: u64,
    pub seconds: f64,
}

/// Who serves them.
pub fn served_by(together: bool) -> &'static str {
    if together { "each other too" } else { "the author" }
}

/// For the terminal, and for Markdown.
pub fn table(rows: &[Row]) -> String {
    let mut out = "What leaves an author\n\n".to_owned();
    out += "| | readers | served by | leaves the author | copies | until the last has it |\n";
    out += "| --- | --- | --- | --- | --- | --- |\n";
    for Row { what, readers, together, payload, sent, seconds } in rows {
        let (mebibytes, copies) = (*sent as f64 / f64::from(1 << 20), *sent as f64 / *payload as f64);
        let by = served_by(*together);
        let _ = writeln!(out, "| {what} | {readers} | {by} | {mebibytes:.0} MiB | {copies:.2} | {seconds:.1} s |");
    }
    out
}

/// For programs.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "what": row.what, "readers": row.readers, "together": row.together, "payload_bytes": row.payload,
            "sent_bytes": row.sent, "seconds": row.seconds,
        })
    };
    rows.iter().map(row).collect()
}
