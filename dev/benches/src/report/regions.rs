//! The results of five sites on an emulated WAN.

use std::fmt::Write as _;

use serde_json::{Value, json};

/// The transfer of the data set to some sites.
#[derive(Clone, Debug)]
pub struct Phase {
    /// Until each site has it.
    pub seconds: Vec<(&'static str, f64)>,
    /// IP bytes that the author has sent.
    pub author_bytes: u64,
    /// The same for all sites.
    pub all_bytes: u64,
}

/// One run.
#[derive(Clone, Debug)]
pub struct Row {
    pub mode: &'static str,
    /// Bytes of the data set.
    pub payload: u64,
    /// A new data set goes to all sites.
    pub spread: Phase,
    /// A new site fetches it.
    pub catch_up: Phase,
    /// Cores that the daemons and the emulator kept busy during the first phase.
    pub cores: f64,
}

/// The results as a Markdown table.
pub fn table(rows: &[Row]) -> String {
    let Some(first) = rows.first() else { return String::new() };
    let sites: Vec<_> = first.spread.seconds.iter().map(|(site, _)| *site).collect();
    let mut out = format!(
        "Five regions: seconds until a site has {} MiB; egress in copies of that\n\n\
         | mode | {} | author's egress | all egress | new site | author's egress | busy cores |\n|{}\n",
        first.payload >> 20,
        sites.join(" | "),
        " --- |".repeat(sites.len() + 6)
    );
    for Row { mode, payload, spread, catch_up, cores } in rows {
        let copies = |bytes: u64| bytes as f64 / *payload as f64;
        let times = |phase: &Phase| phase.seconds.iter().map(|(_, s)| format!("{s:.1} | ")).collect::<String>();
        let _ = writeln!(
            out,
            "| {mode} | {}{:.2} | {:.2} | {}{:.2} | {cores:.1} |",
            times(spread),
            copies(spread.author_bytes),
            copies(spread.all_bytes),
            times(catch_up),
            copies(catch_up.author_bytes)
        );
    }
    out
}

/// The results as JSON.
pub fn json(rows: &[Row]) -> Value {
    let phase = |phase: &Phase| {
        let sites: Value = phase.seconds.iter().map(|(site, s)| json!({"site": site, "seconds": s})).collect();
        json!({"sites": sites, "author_bytes": phase.author_bytes, "all_bytes": phase.all_bytes})
    };
    let row = |row: &Row| {
        json!({
            "mode": row.mode,
            "payload_bytes": row.payload,
            "spread": phase(&row.spread),
            "catch_up": phase(&row.catch_up),
            "busy_cores": row.cores,
        })
    };
    rows.iter().map(row).collect()
}
