//! The simulation of many sites: four panels with logarithmic axes.

use serde_json::Value;

use super::data::{distinct, merged, number, text};
use super::svg::{GRID, MARGIN, Point, Style, Svg, TOP, WIDTH, colour};

/// The field and the heading.
const PANELS: [(&str, &str); 4] = [
    ("max_connections", "Connections of the busiest site (limit: 1,024)"),
    ("gossip_bytes_per_second", "Steady gossip from the busiest site, bytes per second"),
    ("author_copies", "The author's egress, in copies of its stream"),
    ("replica_copies", "The busiest replica's egress, in copies of that stream"),
];
const PANEL: Point = (WIDTH / 2.0 - MARGIN, 230.0);
const AREA: Point = (300.0, 160.0);

pub fn draw(runs: &[Value]) -> Option<String> {
    let rows = merged(runs, "/sites/topologies", &[]);
    rows.first()?;
    let topologies = distinct(rows.iter().map(|row| text(&row["topology"])));
    let mut svg = Svg::new(
        "Growth with the number of sites",
        "Simulated with the daemon's state machines and limits. A line ends where the simulation does. Axes are logarithmic.",
    );
    svg.legend(TOP, &topologies);
    let sizes = distinct(rows.iter().map(|row| number(&row["sites"])));
    for (at, (field, heading)) in PANELS.into_iter().enumerate() {
        let line = |topology: &&str| {
            let own = rows.iter().filter(|row| text(&row["topology"]) == *topology);
            own.map(|row| (number(&row["sites"]), number(&row[field]))).filter(|(_, value)| *value > 0.0).collect()
        };
        let corner = (MARGIN + (at % 2) as f64 * PANEL.0, TOP + 32.0 + (at / 2) as f64 * PANEL.1);
        svg.text(corner, Style::Heading, heading);
        panel(&mut svg, corner.0 + 44.0, corner.1 + 20.0, &sizes, &topologies.iter().map(line).collect::<Vec<_>>());
    }
    Some(svg.finish(TOP + 24.0 + 2.0 * PANEL.1))
}

/// The smallest and the largest logarithm, at least 1 apart.
fn extent(values: impl Iterator<Item = f64>) -> Point {
    let logarithms: Vec<_> = values.map(f64::log10).collect();
    let low = logarithms.iter().copied().reduce(f64::min).unwrap_or(0.0);
    (low, logarithms.into_iter().fold(low + 1.0, f64::max))
}

fn panel(svg: &mut Svg, left: f64, top: f64, sizes: &[f64], lines: &[Vec<Point>]) {
    let (first, last) = extent(sizes.iter().copied());
    let (low, high) = extent(lines.iter().flatten().map(|(_, value)| *value));
    // A value just above a power of ten does not need another decade.
    let (low, high) = (low.floor(), (high - 0.05).ceil());
    let x = |sites: f64| left + AREA.0 * (sites.log10() - first) / (last - first);
    let y = |value: f64| top + AREA.1 * (high - value.log10()) / (high - low);
    for power in low as i32..=high as i32 {
        let at = y(10f64.powi(power));
        let suffix = ["", " k", " M", " G"].get(power as usize / 3).unwrap_or(&"");
        svg.line(&[(left, at), (left + AREA.0, at)], GRID, 1.0);
        svg.text((left - 8.0, at), Style::Right, &format!("{}{suffix}", 10f64.powi(power % 3)));
    }
    for sites in sizes {
        svg.text((x(*sites), top + AREA.1 + 14.0), Style::Centre, &sites.to_string());
    }
    svg.text((left + AREA.0 / 2.0, top + AREA.1 + 29.0), Style::Centre, "sites");
    for (series, line) in lines.iter().enumerate() {
        // Later lines are thinner, so that equal ones stay visible.
        let weight = (lines.len() - series) as f64;
        let points: Vec<_> = line.iter().map(|(sites, value)| (x(*sites), y(*value))).collect();
        svg.line(&points, colour(series), 0.5 + weight);
        points.iter().for_each(|point| svg.dot(*point, 1.5 + weight, colour(series)));
    }
}
