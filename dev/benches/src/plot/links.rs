//! The link grid as a heat map of ratios.

use serde_json::Value;

use super::data::{distinct, merged, number, text};
use super::svg::{MARGIN, Style, Svg, TOP, WIDTH};
use crate::options::Side;
use crate::stats::median;

/// The sample's key and payload, and two lines of heading.
const COLUMNS: [(&str, &str, [&str; 2]); 6] = [
    ("catch_up", "Random", ["backlog", "random"]),
    ("catch_up", "Json", ["backlog", "JSON"]),
    ("live", "Random", ["live messages", "random"]),
    ("live", "Json", ["live messages", "JSON"]),
    ("large", "Random", ["large object", "random"]),
    ("small", "Random", ["small objects", "random"]),
];
const LINK: [&str; 3] = ["rate_mbits", "delay_ms", "loss_percent"];
const LEFT: f64 = 200.0;
const ROW: f64 = 24.0;

fn shade(ratio: f64) -> &'static str {
    match ratio {
        ..0.8 => "#f3b562",
        ..0.95 => "#fbe3bd",
        ..1.05 => "#eef0f2",
        ..2.0 => "#cfe5f5",
        _ => "#8fc3e8",
    }
}

pub fn draw(runs: &[Value]) -> Option<String> {
    let samples = merged(runs, "/links", &[&LINK[..], &["what", "payload"]].concat());
    let link_of = |sample: &Value| LINK.map(|key| number(&sample[key]));
    let ratio = |link: &[f64; 3], what: &str, payload: &str| {
        let [baseline, rhio] = [Side::Source, Side::Rhio].map(|side| {
            let is_wanted = |sample: &&&Value| {
                [("what", what), ("payload", payload), ("side", side.name())]
                    .iter()
                    .all(|(k, v)| text(&sample[k]) == *v)
                    && link_of(sample) == *link
            };
            median(&samples.iter().filter(is_wanted).map(|sample| number(&sample["value"])).collect::<Vec<_>>())
        });
        Some(rhio / baseline).filter(|ratio| ratio.is_finite())
    };
    let mut links = distinct(samples.iter().map(|sample| link_of(sample)));
    links.retain(|link| COLUMNS.iter().any(|(what, payload, _)| ratio(link, what, payload).is_some()));
    links.sort_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
    links.first()?;
    let is_measured =
        |(what, payload, _): &&(&str, &str, _)| links.iter().any(|link| ratio(link, what, payload).is_some());
    let columns: Vec<_> = COLUMNS.iter().filter(is_measured).collect();

    let mut svg = Svg::new(
        "Throughput over emulated links",
        "rhio divided by the baseline in the same run: a NATS source for messages, rclone for objects. Above 1, rhio is faster.",
    );
    let width = (WIDTH - MARGIN - LEFT) / columns.len() as f64;
    let row_y = |row: usize| TOP + 44.0 + row as f64 * ROW;
    svg.text((MARGIN, TOP + 21.0), Style::Heading, "Rate, one-way delay, loss");
    for (row, [rate, delay, loss]) in links.iter().enumerate() {
        svg.text((MARGIN, row_y(row)), Style::Left, &format!("{rate} Mbit/s, {delay} ms, {loss} %"));
    }
    for (column, (what, payload, heading)) in columns.into_iter().enumerate() {
        let x = LEFT + column as f64 * width;
        svg.text((x + width / 2.0, TOP + 6.0), Style::Centre, heading[0]);
        svg.text((x + width / 2.0, TOP + 21.0), Style::Centre, heading[1]);
        for (row, link) in links.iter().enumerate() {
            let Some(ratio) = ratio(link, what, payload) else { continue };
            svg.rect((x + 1.0, row_y(row) - ROW / 2.0 + 1.0), (width - 2.0, ROW - 2.0), shade(ratio));
            svg.text((x + width / 2.0, row_y(row)), Style::Centre, &format!("{ratio:.2}"));
        }
    }
    Some(svg.finish(row_y(links.len()) + 6.0))
}
