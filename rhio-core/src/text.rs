//! Sanitizes untrusted text for terminals. Object keys, subjects, payloads and server errors can contain escape
//! sequences and bidirectional overrides.

use std::fmt::Write;

/// Replaces line breaks and tabs with a space, and other control, zero-width and bidirectional characters with `�`.
pub fn plain(text: &str) -> String {
    let sanitize = |c: char| match c {
        '\n' | '\r' | '\t' => ' ',
        c if c.is_control() || is_invisible(c) => '\u{fffd}',
        c => c,
    };
    text.chars().map(sanitize).collect()
}

pub(crate) fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}'
    )
}

/// Renders arbitrary bytes on one line. Invisible characters and invalid UTF-8 are escaped as `\n`, `\u{1b}` or `\xff`.
pub fn visible(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || is_invisible(c) { text.extend(c.escape_default()) } else { text.push(c) }
        }
        for byte in chunk.invalid() {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Replaces control and invisible characters in JSON with equivalent escapes, such as `\u202e`.
pub fn visible_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if c.is_control() || is_invisible(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(text, "\\u{unit:04x}");
            }
        } else {
            text.push(c);
        }
    }
    text
}

/// Removes ASCII digits, so that messages that differ only in counts or sequence numbers compare equal.
pub fn without_digits(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_ascii_digit()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_replaces_control_and_invisible_characters() {
        assert_eq!(plain("a\x1b[2Jb\x07c\u{9b}31md"), "a\u{fffd}[2Jb\u{fffd}c\u{fffd}31md");
        assert_eq!(plain("two\nlines\tand\rmore"), "two lines and more");
        assert_eq!(plain("re\u{202e}txt.exe \u{200b}\u{2066}"), "re\u{fffd}txt.exe \u{fffd}\u{fffd}");
        assert_eq!(plain("Zürich ☃ 水"), "Zürich ☃ 水");
    }

    #[test]
    fn visible_escapes_unprintable_bytes() {
        assert_eq!(visible("Zürich: 5 °C {\"a\": 1}".as_bytes()), "Zürich: 5 °C {\"a\": 1}");
        assert_eq!(visible(b"a\r\n\x1b]0;x\x07\xff\xc3"), "a\\r\\n\\u{1b}]0;x\\u{7}\\xff\\xc3");
        assert_eq!(visible("\u{202e}\u{9b}".as_bytes()), "\\u{202e}\\u{9b}");
        assert_eq!(visible_json("{\"a\": \"\u{7f}ü\u{202e}\u{e0001}\"}"), "{\"a\": \"\\u007fü\\u202e\\udb40\\udc01\"}");
    }
}
