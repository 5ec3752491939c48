//! The results of the simulation of many sites.

use std::fmt::Write as _;

use rhio_sim::sites::{Detail, OBJECT_SIZE, ObjectOutcome, Outcome, Replication, Topology};
use serde_json::{Value, json};

/// Connections, gossip and streams of one topology.
#[derive(Clone, Debug)]
pub struct Row {
    pub topology: Topology,
    pub sites: usize,
    pub detail: Detail,
    pub outcome: Outcome,
}

/// One object to all sites.
#[derive(Clone, Debug)]
pub struct ObjectRow {
    pub sites: usize,
    /// Mbit/s.
    pub uplink: u64,
    pub outcome: ObjectOutcome,
}

#[derive(Debug, Default)]
pub struct SitesReport {
    pub rows: Vec<Row>,
    pub objects: Vec<ObjectRow>,
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

fn detail(detail: Detail) -> &'static str {
    match detail {
        Detail::Full => "all",
        Detail::OneSite => "one site",
        Detail::Connections => "connections",
    }
}

fn cells(of: &Replication) -> String {
    format!(
        "{} | {:.1} | {} | {:.0} | {} | {:.1} | {} | {} | {} |",
        of.converged_ms.map_or("never".to_owned(), |ms| format!("{:.1}", seconds(ms))),
        seconds(of.longest_gap_ms),
        of.startup.frames,
        of.startup.bytes as f64 / 1e3,
        of.steady.frames,
        of.steady.bytes as f64 / 1e3,
        of.depth,
        of.author_copies,
        of.replica_copies
    )
}

impl SitesReport {
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let mut out = "Simulated sites; gossip is what the busiest site sends, egress is in copies of a stream\n\n\
             | topology | sites | simulated | connections: median | most | unconnected subscriptions | converged, s \
             | longest gap, s | gossip until then: frames | kB | afterwards: frames/s | kB/s | depth | egress: author \
             | busiest replica |\n|"
            .to_owned();
        out += &" --- |".repeat(15);
        for Row { topology, sites, detail: simulated, outcome } in &self.rows {
            let Outcome { median_connections, max_connections, unconnected, replication } = outcome;
            let _ = write!(
                out,
                "\n| {} | {sites} | {} | {median_connections} | {max_connections} | {unconnected} | {}",
                topology.name(),
                detail(*simulated),
                replication.as_ref().map_or("- | ".repeat(9).trim_end().to_owned(), cells)
            );
        }
        let _ = writeln!(out, "\n\nOne new object of {} MiB to all simulated sites\n", OBJECT_SIZE >> 20);
        out += "| uplink, Mbit/s | sites | until all have it, s | egress in copies: author | busiest replica |\n";
        out += "| --- | --- | --- | --- | --- |\n";
        for ObjectRow { sites, uplink, outcome } in &self.objects {
            let ObjectOutcome { complete_ms, author_copies, replica_copies } = outcome;
            let seconds = seconds(*complete_ms);
            let _ = writeln!(out, "| {uplink} | {sites} | {seconds:.0} | {author_copies:.0} | {replica_copies:.0} |");
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let row = |row: &Row| {
            let of = row.outcome.replication.as_ref();
            json!({
                "topology": row.topology.name(),
                "sites": row.sites,
                "simulated": detail(row.detail),
                "median_connections": row.outcome.median_connections,
                "max_connections": row.outcome.max_connections,
                "unconnected_subscriptions": row.outcome.unconnected,
                "converged_seconds": of.and_then(|of| of.converged_ms).map(seconds),
                "longest_gap_seconds": of.map(|of| seconds(of.longest_gap_ms)),
                "startup_gossip_frames": of.map(|of| of.startup.frames),
                "startup_gossip_bytes": of.map(|of| of.startup.bytes),
                "gossip_frames_per_second": of.map(|of| of.steady.frames),
                "gossip_bytes_per_second": of.map(|of| of.steady.bytes),
                "depth": of.map(|of| of.depth),
                "author_copies": of.map(|of| of.author_copies),
                "replica_copies": of.map(|of| of.replica_copies),
            })
        };
        let object = |row: &ObjectRow| {
            json!({
                "sites": row.sites,
                "uplink_mbits": row.uplink,
                "object_bytes": OBJECT_SIZE,
                "seconds": seconds(row.outcome.complete_ms),
                "author_copies": row.outcome.author_copies,
                "replica_copies": row.outcome.replica_copies,
            })
        };
        json!({
            "topologies": self.rows.iter().map(row).collect::<Value>(),
            "objects": self.objects.iter().map(object).collect::<Value>(),
        })
    }
}
