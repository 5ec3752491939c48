//! Renders tables with aligned columns that fit the terminal.

use super::text::{Tone, padded, paint, plain, shortened, width, wrapped};

const GAP: usize = 2;
const INDENT: usize = 2;
/// The minimum width to which a column shrinks.
const NARROWEST: usize = 8;

#[derive(Clone, Copy, Debug)]
pub struct Column {
    head: &'static str,
    /// It shrinks if the table is too wide.
    name: bool,
    right: bool,
}

impl Column {
    /// A column that is never truncated.
    pub const fn text(head: &'static str) -> Self {
        Self { head, name: false, right: false }
    }

    /// A column whose values are truncated in the middle if the table is too wide.
    pub const fn name(head: &'static str) -> Self {
        Self { head, name: true, right: false }
    }

    pub const fn number(head: &'static str) -> Self {
        Self { head, name: false, right: true }
    }
}

#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    /// A cell with untrusted text.
    pub fn new(text: impl AsRef<str>) -> Self {
        Self::toned(Tone::Plain, text)
    }

    pub fn toned(tone: Tone, text: impl AsRef<str>) -> Self {
        Self { text: plain(text.as_ref()), tone }
    }
}

/// A row, with the notes that are printed below it.
#[derive(Clone, Debug, Default)]
pub struct Row {
    /// One for each column.
    pub cells: Vec<Cell>,
    /// Wrapped to the terminal's width.
    pub notes: Vec<(Tone, String)>,
}

pub fn table(columns: &[Column], rows: &[Row], max: usize, colour: bool) -> Vec<String> {
    let widths = widths(columns, rows, max);
    let line = |cells: &mut dyn Iterator<Item = (String, Tone)>| {
        let mut out = " ".repeat(INDENT);
        for (i, ((text, tone), (column, to))) in cells.zip(columns.iter().zip(&widths)).enumerate() {
            if i > 0 {
                out.push_str(&" ".repeat(GAP));
            }
            let text = padded(&shortened(&text, *to), *to, column.right);
            // No trailing spaces after the last column.
            let text = if i + 1 == columns.len() { text.trim_end() } else { &text };
            out.push_str(&paint(colour, tone, text));
        }
        out
    };
    let mut lines = vec![line(&mut columns.iter().map(|column| (column.head.to_owned(), Tone::Dim)))];
    for row in rows {
        lines.push(line(&mut row.cells.iter().map(|cell| (cell.text.clone(), cell.tone))));
        for (tone, note) in &row.notes {
            // A remedy gets a hanging indent.
            let (first, rest) = if note.starts_with('→') { ("      ", "        ") } else { ("    ", "    ") };
            let note = wrapped(&plain(note), max, first, rest);
            lines.extend(note.iter().map(|line| paint(colour, *tone, line)));
        }
    }
    lines
}

fn widths(columns: &[Column], rows: &[Row], max: usize) -> Vec<usize> {
    let natural = |(i, column): (usize, &Column)| {
        let cells = rows.iter().filter_map(|row| row.cells.get(i)).map(|cell| width(&cell.text));
        cells.chain([width(column.head)]).max().unwrap_or_default()
    };
    let mut widths: Vec<usize> = columns.iter().enumerate().map(natural).collect();
    let room = max.saturating_sub(INDENT + GAP * columns.len().saturating_sub(1));
    while widths.iter().sum::<usize>() > room {
        let names = columns.iter().zip(widths.iter_mut()).filter(|(column, _)| column.name);
        match names.map(|(_, width)| width).max() {
            Some(widest) if *widest > NARROWEST => *widest -= 1,
            _ => break,
        }
    }
    widths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn widest_names_shrink_first() {
        let columns = [Column::name("NAME"), Column::name("INTO"), Column::number("COUNT")];
        let row = |name: &str, into: &str, count: &str| Row {
            cells: [name, into, count].map(Cell::new).into(),
            notes: Vec::new(),
        };
        let rows = [row("a-very-long-name-of-something", "short", "1,234"), row("b", "c", "5")];
        let lines = table(&columns, &rows, 34, false);
        assert_eq!(
            lines,
            [
                "  NAME                INTO   COUNT",
                "  a-very-lo…omething  short  1,234",
                "  b                   c          5"
            ]
        );
        assert!(lines.iter().all(|line| width(line) <= 34));
    }
}
