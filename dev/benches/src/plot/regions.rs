//! The five regions as grouped bars: times, and the author's egress.

use serde_json::Value;

use super::data::{merged, number, text};
use super::svg::{MARGIN, Style, Svg, TOP, colour};

const LEFT: f64 = 170.0;
const LONGEST: f64 = 560.0;
const BAR: f64 = 14.0;

/// A label, and one value per mode.
type Group = (String, Vec<f64>);

pub fn draw(runs: &[Value]) -> Option<String> {
    let rows = merged(runs, "/regions", &[]);
    let first = rows.first()?;
    let mut times = Vec::new();
    for (phase, prefix) in [("spread", ""), ("catch_up", "New site in ")] {
        for (at, site) in first[phase]["sites"].as_array()?.iter().enumerate() {
            let seconds = rows.iter().map(|row| number(&row[phase]["sites"][at]["seconds"]));
            times.push((format!("{prefix}{}", text(&site["site"])), seconds.collect()));
        }
    }
    let egress = [("spread", "To all four sites"), ("catch_up", "To the new site")].map(|(phase, label)| {
        let copies = rows.iter().map(|row| number(&row[phase]["author_bytes"]) / number(&row["payload_bytes"]));
        (label.to_owned(), copies.collect())
    });
    let mebibytes = number(&first["payload_bytes"]) / f64::from(1 << 20);
    let subtitle =
        format!("An author in Frankfurt publishes {mebibytes:.0} MiB over emulated links. Shorter is better.");
    let mut svg = Svg::new("One data set to five regions", &subtitle);
    svg.legend(TOP, &rows.iter().map(|row| text(&row["mode"])).collect::<Vec<_>>());
    let y = bars(&mut svg, TOP + 30.0, "Time until the site has it, in seconds", &times);
    let y = bars(&mut svg, y + 12.0, "The author's egress, in copies of the data set", &egress);
    Some(svg.finish(y + 6.0))
}

/// Draws a panel at `y`, and returns where it ends.
fn bars(svg: &mut Svg, mut y: f64, heading: &str, groups: &[Group]) -> f64 {
    svg.text((MARGIN, y), Style::Heading, heading);
    y += 14.0;
    let largest = groups.iter().flat_map(|(_, values)| values).copied().fold(f64::MIN_POSITIVE, f64::max);
    for (label, values) in groups {
        svg.text((LEFT - 10.0, y + BAR * values.len() as f64 / 2.0), Style::Right, label);
        for (series, value) in values.iter().enumerate() {
            let length = LONGEST * value / largest;
            svg.rect((LEFT, y), (length, BAR - 1.0), colour(series));
            svg.text((LEFT + length + 5.0, y + BAR / 2.0), Style::Left, &format!("{value:.1}"));
            y += BAR;
        }
        y += 10.0;
    }
    y
}
