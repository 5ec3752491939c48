//! Splits JSON Lines: a stream in bounded memory, or a whole body.

const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// The lines of a body that are not blank, each with its number from 1. A byte order mark and line endings are left out.
pub fn numbered(body: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let lines = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body).split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    (1..).zip(lines).filter(|(_, line)| !line.trim_ascii().is_empty())
}

#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// Its bytes, without the line feed.
    Complete(Vec<u8>),
    /// It exceeds the limit, and its bytes were dropped.
    Overlong,
}

/// Holds the line that has not ended yet.
#[derive(Debug)]
pub struct Splitter {
    max_len: usize,
    line: Line,
}

impl Splitter {
    pub fn new(max_len: usize) -> Self {
        Self { max_len, line: Line::Complete(Vec::new()) }
    }

    /// Consumes `input` up to the next line feed and returns that line, or consumes all of it.
    pub fn next_line(&mut self, input: &mut &[u8]) -> Option<Line> {
        let mut parts = input.splitn(2, |byte| *byte == b'\n');
        let part = parts.next().unwrap_or_default();
        let rest = parts.next();
        *input = rest.unwrap_or_default();
        match &mut self.line {
            Line::Complete(line) if part.len() <= self.max_len - line.len() => line.extend_from_slice(part),
            line => *line = Line::Overlong,
        }
        rest.map(|_| std::mem::replace(&mut self.line, Line::Complete(Vec::new())))
    }

    /// The last line, if no line feed ends it.
    pub fn finish(self) -> Option<Line> {
        Some(self.line).filter(|line| *line != Line::Complete(Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_are_skipped_and_counted() {
        let lines: Vec<_> = numbered(b"\xEF\xBB\xBFa\r\n\n \t\r\n\xEF\xBB\xBFb\nc").collect();
        assert_eq!(lines, [(1, &b"a"[..]), (4, b"\xEF\xBB\xBFb"), (5, b"c")]);
    }

    #[test]
    fn an_overlong_line_is_dropped_before_it_ends() {
        let mut splitter = Splitter::new(3);
        assert_eq!(splitter.next_line(&mut &b"abc"[..]), None);
        assert_eq!(splitter.next_line(&mut &b"d"[..]), None);
        assert_eq!(splitter.line, Line::Overlong);
        let mut rest = &b"e\nfgh"[..];
        assert_eq!(splitter.next_line(&mut rest), Some(Line::Overlong));
        assert_eq!(splitter.next_line(&mut rest), None);
        assert_eq!(splitter.finish(), Some(Line::Complete(b"fgh".to_vec())));
    }
}
