//! The results of ranged reads through a light node.

use std::fmt::Write as _;

use serde_json::{Value, json};

const MIB: f64 = (1 << 20) as f64;

/// One link.
#[derive(Clone, Debug)]
pub struct Row {
    pub round_trip_ms: u64,
    pub object_mib: u64,
    /// For a read of 1 MiB, in both directions and with IP headers.
    pub wire_bytes: u64,
    /// The median and the longest time to the first byte on an idle link.
    pub idle_ms: [f64; 2],
    /// The same beside a bulk transfer.
    pub loaded_ms: [f64; 2],
    /// The peak RSS of the author and of the light node.
    pub peak_bytes: [u64; 2],
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let mut out =
        "Reads of 1 MiB through a light node at 100 Mbit/s; times are the median and the longest\n\n".to_owned();
    out += "| round trip | object | on the wire | first byte, idle | beside a bulk transfer | author, light node |\n";
    out += "| --- | --- | --- | --- | --- | --- |\n";
    for Row { round_trip_ms, object_mib, wire_bytes, idle_ms, loaded_ms: [median, longest], peak_bytes } in rows {
        let [idle_median, idle_longest] = idle_ms.map(|ms| ms / *round_trip_ms as f64);
        let [wire, author, light] = [*wire_bytes, peak_bytes[0], peak_bytes[1]].map(|bytes| bytes as f64 / MIB);
        let _ = writeln!(
            out,
            "| {round_trip_ms} ms | {object_mib} MiB | {wire:.2} MiB | {idle_median:.1}, {idle_longest:.1} round trips \
             | {median:.0}, {longest:.0} ms | {author:.0}, {light:.0} MiB |"
        );
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let times = |[median, max]: [f64; 2]| json!({"median": median, "max": max});
    let row = |row: &Row| {
        json!({
            "round_trip_ms": row.round_trip_ms, "object_mib": row.object_mib, "wire_bytes": row.wire_bytes,
            "idle_first_byte_ms": times(row.idle_ms), "loaded_first_byte_ms": times(row.loaded_ms),
            "author_peak_bytes": row.peak_bytes[0], "light_node_peak_bytes": row.peak_bytes[1],
        })
    };
    rows.iter().map(row).collect()
}
