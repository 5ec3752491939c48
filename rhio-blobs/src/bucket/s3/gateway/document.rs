//! Writes the XML responses of rhio's read-only S3 gateway.

use std::fmt::Write as _;

const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
/// The attribute of every root element but `Error`.
pub(super) const NAMESPACE: &str = " xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";

pub(super) struct Document(String);

impl Document {
    pub(super) fn write(root: &str, attributes: &str, children: impl FnOnce(&mut Self)) -> String {
        let mut document = Self(format!("{DECLARATION}<{root}{attributes}>"));
        children(&mut document);
        document.0.extend(["</", root, ">"]);
        document.0
    }

    pub(super) fn element(&mut self, name: &str, children: impl FnOnce(&mut Self)) {
        self.0.extend(["<", name, ">"]);
        children(self);
        self.0.extend(["</", name, ">"]);
    }

    pub(super) fn text(&mut self, name: &str, text: &str) {
        self.element(name, |document| text.chars().for_each(|c| document.escape(c)));
    }

    /// Writes control characters as references, though XML 1.0 forbids most: a parse error is better than a wrong key.
    fn escape(&mut self, c: char) {
        match c {
            '&' => self.0.push_str("&amp;"),
            '<' => self.0.push_str("&lt;"),
            '>' => self.0.push_str("&gt;"),
            '"' => self.0.push_str("&quot;"),
            '\0'..='\u{1f}' | '\u{85}' | '\u{2028}' | '\u{fffe}' | '\u{ffff}' => {
                let _ = write!(self.0, "&#x{:X};", u32::from(c));
            }
            _ => self.0.push(c),
        }
    }
}
