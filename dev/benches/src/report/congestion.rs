//! The results for congestion control.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::links::Point;
use crate::options::Sender;

/// A controller alone on a link.
#[derive(Clone, Debug)]
pub struct Alone {
    pub sender: Sender,
    pub point: Point,
    /// Payload received, including startup.
    pub mbits: f64,
    /// Share of the packets that found the queue full.
    pub dropped: f64,
    /// Median and 99th percentile of small messages, in milliseconds.
    pub latency: Option<[f64; 2]>,
}

/// A sender beside one TCP flow.
#[derive(Clone, Debug)]
pub struct Shared {
    pub sender: Sender,
    pub tcp: String,
    /// Milliseconds.
    pub queue: u64,
    pub tcp_first: bool,
    /// Of the link's rate: the sender's, and TCP's.
    pub shares: [f64; 2],
    pub latency: Option<[f64; 2]>,
}

#[derive(Debug, Default)]
pub struct CongestionReport {
    pub alone: Vec<Alone>,
    pub shared: Vec<Shared>,
}

impl CongestionReport {
    pub fn is_empty(&self) -> bool {
        self.alone.is_empty() && self.shared.is_empty()
    }

    /// The rate of rhio's controller over that of the library's best, at the highest loss.
    pub fn against_library(&self) -> Option<f64> {
        let own = self.alone.iter().filter(|row| row.sender == Sender::Own);
        let own = own.max_by(|a, b| a.point.loss.total_cmp(&b.point.loss))?;
        let library = self.alone.iter().filter(|row| row.sender != Sender::Own && row.point == own.point);
        Some(own.mbits / library.map(|row| row.mbits).reduce(f64::max)?)
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let ms =
            |latency: &Option<[f64; 2]>| latency.map_or("-".to_owned(), |[p50, p99]| format!("{p50:.0}, {p99:.0}"));
        let mut out = "Congestion control, alone\n\n".to_owned();
        out += "| link | controller | Mbit/s | queue drops | message latency p50, p99 (ms) |\n";
        out += "| --- | --- | --- | --- | --- |\n";
        for Alone { sender, point: Point { rate, delay, loss, .. }, mbits, dropped, latency } in &self.alone {
            let (link, dropped) = (format!("{rate} Mbit/s, {delay} ms, {loss} %"), dropped * 100.0);
            let _ = writeln!(out, "| {link} | {} | {mbits:.1} | {dropped:.1} % | {} |", sender.name(), ms(latency));
        }
        out += "\nBeside one TCP flow, 20 Mbit/s, 25 ms\n\n";
        out += "| sender | TCP | queue | first | sender's share | TCP's share | message latency p50, p99 (ms) |\n";
        out += "| --- | --- | --- | --- | --- | --- | --- |\n";
        for Shared { sender, tcp, queue, tcp_first, shares: [own, other], latency } in &self.shared {
            let case = format!("{} | {tcp} | {queue} ms | {}", sender.name(), if *tcp_first { "TCP" } else { "QUIC" });
            let _ = writeln!(out, "| {case} | {own:.2} | {other:.2} | {} |", ms(latency));
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let alone = |row: &Alone| {
            json!({
                "sender": row.sender.name(), "delay_ms": row.point.delay, "loss_percent": row.point.loss,
                "rate_mbits": row.point.rate, "mbits": row.mbits, "dropped": row.dropped, "p50_p99_ms": row.latency,
            })
        };
        let shared = |row: &Shared| {
            json!({
                "sender": row.sender.name(), "tcp": row.tcp, "queue_ms": row.queue, "tcp_first": row.tcp_first,
                "share": row.shares[0], "tcp_share": row.shares[1], "p50_p99_ms": row.latency,
            })
        };
        json!({
            "alone": self.alone.iter().map(alone).collect::<Value>(),
            "shared": self.shared.iter().map(shared).collect::<Value>(),
        })
    }
}
