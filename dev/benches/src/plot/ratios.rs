//! One bar per ratio, scaled to its target.

use serde_json::Value;

use super::data::{merged, number, text};
use super::svg::{INK, MARGIN, Style, Svg, TOP, colour};
use crate::report::Target;

const LEFT: f64 = 370.0;
/// The length of a bar that just meets its target.
const TARGET: f64 = 130.0;
const ROW: f64 = 34.0;

pub fn draw(runs: &[Value]) -> Option<String> {
    let rows = merged(runs, "/ratios", &["name", "baseline"]);
    rows.first()?;
    let mut svg = Svg::new(
        "Ratios and their targets",
        "Each ratio is to a baseline in the same run. Longer is better; a bar that reaches the line meets its target. \
         Cut off at twice that.",
    );
    svg.legend(TOP, &["met", "missed"]);
    let mut y = TOP + ROW;
    for row in rows {
        let value = number(&row["value"]);
        let (target, share) = match (row["at_least"].as_f64(), number(&row["at_most"])) {
            (Some(bound), _) => (Target::AtLeast(bound), value / bound),
            (None, bound) => (Target::AtMost(bound), bound / value),
        };
        svg.text((MARGIN, y - 7.0), Style::Heading, text(&row["name"]));
        svg.text((MARGIN, y + 7.0), Style::Left, &format!("baseline: {}", text(&row["baseline"])));
        svg.rect((LEFT, y - 9.0), (TARGET * share.min(2.0), 18.0), colour(usize::from(!target.is_met(value))));
        svg.text((LEFT + 2.0 * TARGET + 10.0, y), Style::Left, &format!("{value:.2} ({target})"));
        y += ROW;
    }
    svg.text((LEFT + TARGET, TOP + 6.0), Style::Centre, "target");
    svg.line(&[(LEFT + TARGET, TOP + 16.0), (LEFT + TARGET, y - ROW / 2.0)], INK, 1.0);
    Some(svg.finish(y))
}
