//! One bar per speed ratio, from the baseline on a logarithmic scale.

use serde_json::Value;

use super::data::{merged, number, text};
use super::svg::{INK, MARGIN, Style, Svg, TOP, colour};

/// The position of a ratio of 1.
const BASELINE: f64 = 480.0;
/// The length of a factor of 2.
const DOUBLING: f64 = 60.0;
const MAX_DOUBLINGS: f64 = 3.0;
const ROW: f64 = 34.0;

pub fn draw(runs: &[Value]) -> Option<String> {
    let mut rows = merged(runs, "/ratios", &["name", "baseline"]);
    // The others are costs, for which lower is better.
    rows.retain(|row| row["at_least"].is_number());
    rows.first()?;
    let mut svg = Svg::new(
        "rhio beside its baselines",
        "Each ratio is to a baseline in the same run. Higher is better. The scale is logarithmic and ends at 8.",
    );
    svg.legend(TOP, &["better", "worse"]);
    let mut y = TOP + ROW;
    for row in rows {
        let value = number(&row["value"]);
        let length = DOUBLING * value.log2().clamp(-MAX_DOUBLINGS, MAX_DOUBLINGS);
        svg.text((MARGIN, y - 7.0), Style::Heading, text(&row["name"]));
        svg.text((MARGIN, y + 7.0), Style::Left, &format!("baseline: {}", text(&row["baseline"])));
        svg.rect((BASELINE + length.min(0.0), y - 9.0), (length.abs(), 18.0), colour(usize::from(value < 1.0)));
        svg.text((BASELINE + length.max(0.0) + 8.0, y), Style::Left, &format!("{value:.2}"));
        y += ROW;
    }
    svg.text((BASELINE, TOP + 6.0), Style::Centre, "baseline");
    svg.line(&[(BASELINE, TOP + 16.0), (BASELINE, y - ROW / 2.0)], INK, 1.0);
    Some(svg.finish(y))
}
