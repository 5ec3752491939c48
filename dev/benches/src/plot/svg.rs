//! A minimal SVG canvas. It has an opaque background, so a plot reads the same on light and dark pages.

use std::fmt::Write as _;

pub const WIDTH: f64 = 800.0;
pub const MARGIN: f64 = 20.0;
/// Where a plot may begin below the title and the subtitle.
pub const TOP: f64 = 72.0;
pub const GRID: &str = "#d8dee4";
pub const INK: &str = "#1f2328";
/// Distinct also with colour blindness.
pub const COLOURS: [&str; 4] = ["#0072b2", "#e69f00", "#009e73", "#cc79a7"];
/// The approximate width of a character.
const CHARACTER: f64 = 6.6;

pub type Point = (f64, f64);

#[derive(Clone, Copy, Debug)]
pub enum Style {
    Left,
    Centre,
    Right,
    Heading,
}

#[derive(Debug)]
pub struct Svg {
    title: String,
    body: String,
}

pub fn colour(series: usize) -> &'static str {
    COLOURS[series % COLOURS.len()]
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

impl Svg {
    pub fn new(title: &str, subtitle: &str) -> Self {
        let title = escape(title);
        let body = format!("<text x=\"{MARGIN}\" y=\"30\" font-size=\"16\" font-weight=\"bold\">{title}</text>\n");
        let mut svg = Self { title, body };
        svg.text((MARGIN, 48.0), Style::Left, subtitle);
        svg
    }

    /// One line of text, vertically centred on `at`.
    pub fn text(&mut self, at: Point, style: Style, text: &str) {
        let (x, y) = at;
        let style = match style {
            Style::Left => "",
            Style::Centre => r#" text-anchor="middle""#,
            Style::Right => r#" text-anchor="end""#,
            Style::Heading => r#" font-weight="bold""#,
        };
        let _ = writeln!(self.body, r#"<text x="{x:.0}" y="{:.0}"{style}>{}</text>"#, y + 4.0, escape(text));
    }

    pub fn rect(&mut self, corner: Point, size: Point, fill: &str) {
        let (x, y) = corner;
        let (width, height) = size;
        let _ = writeln!(
            self.body,
            r#"<rect x="{x:.0}" y="{y:.0}" width="{width:.0}" height="{height:.0}" fill="{fill}"/>"#
        );
    }

    pub fn line(&mut self, points: &[Point], stroke: &str, width: f64) {
        let points: Vec<_> = points.iter().map(|(x, y)| format!("{x:.0},{y:.0}")).collect();
        let points = points.join(" ");
        let _ = writeln!(
            self.body,
            r#"<polyline points="{points}" fill="none" stroke="{stroke}" stroke-width="{width}"/>"#
        );
    }

    pub fn dot(&mut self, centre: Point, radius: f64, fill: &str) {
        let (x, y) = centre;
        let _ = writeln!(self.body, r#"<circle cx="{x:.0}" cy="{y:.0}" r="{radius}" fill="{fill}"/>"#);
    }

    /// Names the series in one row, in the order of [`COLOURS`].
    pub fn legend(&mut self, y: f64, names: &[&str]) {
        let mut x = MARGIN;
        for (series, name) in names.iter().enumerate() {
            self.rect((x, y - 6.0), (12.0, 12.0), colour(series));
            self.text((x + 17.0, y), Style::Left, name);
            x += 36.0 + name.chars().count() as f64 * CHARACTER;
        }
    }

    pub fn finish(self, height: f64) -> String {
        let Self { title, body } = self;
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height:.0}\" \
             viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\" font-family=\"Helvetica,Arial,sans-serif\" font-size=\"12\" \
             fill=\"{INK}\">\n<title>{title}</title>\n<rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#fff\"/>\n\
             {body}</svg>\n"
        )
    }
}
