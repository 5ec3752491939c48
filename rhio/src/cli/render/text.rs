//! Text for a terminal: tones, widths and lines.

use std::iter::repeat_n;

pub use rhio_core::text::plain;

/// The style of a text on a colour terminal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Bold,
    Dim,
    Good,
    Warning,
    Bad,
}

/// Shows a text in a tone. The text must be [`plain`] already.
pub fn paint(colour: bool, tone: Tone, text: &str) -> String {
    let code = match tone {
        Tone::Bold => "1",
        Tone::Dim => "2",
        Tone::Good => "32",
        Tone::Warning => "33",
        Tone::Bad => "1;31",
        Tone::Plain => "",
    };
    if !colour || code.is_empty() || text.is_empty() {
        return text.to_owned();
    }
    format!("\x1b[{code}m{text}\x1b[0m")
}

/// The width in characters.
pub fn width(text: &str) -> usize {
    text.chars().count()
}

/// Truncates a text in the middle, because names tend to differ at their ends.
pub fn shortened(text: &str, max: usize) -> String {
    let len = width(text);
    if len <= max {
        return text.to_owned();
    }
    let kept = max.saturating_sub(1);
    let head = kept.div_ceil(2);
    text.chars().take(head).chain(['…']).chain(text.chars().skip(len - (kept - head))).take(max).collect()
}

pub fn padded(text: &str, to: usize, right: bool) -> String {
    let fill: String = repeat_n(' ', to.saturating_sub(width(text))).collect();
    if right { format!("{fill}{text}") } else { format!("{text}{fill}") }
}

/// A quote that is not closed within this number of tokens is ordinary text.
const MAX_QUOTED_WORDS: usize = 16;

/// Wraps a text at spaces. The first line starts with `first`, and the others with `rest`. A word that is longer than a
/// line, such as a path, is not split, so that it can be copied.
pub fn wrapped(text: &str, max: usize, first: &str, rest: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = first.to_owned();
    let mut empty = true;
    for word in words(text) {
        if !empty && width(&line) + 1 + width(word) > max {
            lines.push(std::mem::replace(&mut line, rest.to_owned()));
            empty = true;
        }
        if !empty {
            line.push(' ');
        }
        line.push_str(word);
        empty = false;
    }
    lines.push(line);
    lines
}

/// Splits at spaces, except inside a word that starts with a quote: a line break would change the value in a suggested command.
fn words(mut text: &str) -> impl Iterator<Item = &str> {
    let is_closed = |word: &str| word.replace(r"\'", "").matches('\'').count().is_multiple_of(2);
    std::iter::from_fn(move || {
        text = text.trim_start_matches(' ');
        let ends = || text.match_indices(' ').map(|(at, _)| at).chain([text.len()]);
        let quoted =
            ends().take(MAX_QUOTED_WORDS).find(|end| text.starts_with('\'') && is_closed(text.split_at(*end).0));
        let (word, rest) = text.split_at(quoted.or_else(|| ends().next())?);
        text = rest;
        Some(word).filter(|word| !word.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_lose_their_middle() {
        assert_eq!(shortened("abcdefghij", 10), "abcdefghij");
        assert_eq!(shortened("abcdefghijk", 10), "abcde…hijk");
        assert_eq!(shortened("äöüäöü", 4), "äö…ü");
        assert_eq!((shortened("abc", 1), shortened("abc", 0)), ("…".into(), String::new()));
    }

    #[test]
    fn lines_break_at_spaces() {
        assert_eq!(wrapped("one two three", 9, "- ", "  "), ["- one two", "  three"]);
        assert_eq!(wrapped("a-word-that-is-long b", 5, "- ", "  "), ["- a-word-that-is-long", "  b"]);
        assert_eq!(wrapped("", 5, "- ", "  "), ["- "]);
    }

    #[test]
    fn a_quoted_value_stays_on_one_line() {
        assert_eq!(wrapped(r"run 'o'\''b c/d e' now", 8, "", ""), ["run", r"'o'\''b c/d e'", "now"]);
        assert_eq!(wrapped("it's 'not closed", 5, "", ""), ["it's", "'not", "closed"]);
    }

    #[test]
    fn colours_only_where_wanted() {
        assert_eq!(paint(false, Tone::Bad, "x"), "x");
        assert_eq!(paint(true, Tone::Bad, "x"), "\x1b[1;31mx\x1b[0m");
        assert_eq!(paint(true, Tone::Plain, "x"), "x");
    }
}
