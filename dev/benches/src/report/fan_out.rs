//! The results for an author with many readers.

use std::fmt::Write as _;

use serde_json::{Value, json};

/// Numbers of readers below and above the default `max_direct`.
pub const COMPARED: [usize; 2] = [5, 10];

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

/// The label for who serves the subscribers.
pub fn served_by(together: bool) -> &'static str {
    if together { "each other too" } else { "the author" }
}

/// For the larger [compared](COMPARED) group of readers that do not forward, its time divided by that of the smaller one.
/// The author does twice the work, so a ratio well above 2 means that readers wait for replicas that do not exist.
fn ratio(rows: &[Row], row: &Row) -> Option<f64> {
    let [few, many] = COMPARED;
    let base = rows.iter().find(|base| base.what == row.what && base.readers == few && !base.together)?;
    (row.readers == many && !row.together).then(|| row.seconds / base.seconds)
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out = "What leaves an author\n\n".to_owned();
    out += "| | readers | served by | leaves the author | copies | until the last has it |\n";
    out += "| --- | --- | --- | --- | --- | --- |\n";
    for Row { what, readers, together, payload, sent, seconds } in rows {
        let (mebibytes, copies) = (*sent as f64 / f64::from(1 << 20), *sent as f64 / *payload as f64);
        let by = served_by(*together);
        let _ = writeln!(out, "| {what} | {readers} | {by} | {mebibytes:.0} MiB | {copies:.2} | {seconds:.1} s |");
    }
    let [few, many] = COMPARED;
    for (what, ratio) in rows.iter().filter_map(|row| Some((row.what, ratio(rows, row)?))) {
        let _ = write!(out, "\n{what}: {many} readers that do not forward take {ratio:.1} times as long as {few}");
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let row = |row: &Row| {
        json!({
            "what": row.what, "readers": row.readers, "together": row.together, "payload_bytes": row.payload,
            "sent_bytes": row.sent, "seconds": row.seconds, "ratio_to_five": ratio(rows, row),
        })
    };
    rows.iter().map(row).collect()
}
