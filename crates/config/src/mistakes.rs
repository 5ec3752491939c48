//! Finds what is probably unintended in a value that YAML accepts.

use rhio_core::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE};

/// Opening and closing quotes that word processors put in place of `"` and `'`.
const TYPOGRAPHIC_QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

pub(super) const UNQUOTED_VARIABLE: &str = "YAML reads a value that starts with \"{\" as a section; put it in quotes";

pub(super) fn starts_with_variable(text: &str) -> bool {
    text.starts_with(NODE_VARIABLE) || text.starts_with(BUCKET_VARIABLE)
}

/// The name of a character that cannot be seen, or looks like a space.
fn invisible(c: char) -> Option<&'static str> {
    match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a no-break space"),
        '\u{200b}'..='\u{200d}' | '\u{2060}' => Some("a zero-width space"),
        '\u{feff}' => Some("a byte order mark"),
        '\u{ad}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            Some("an invisible formatting character")
        }
        _ if !c.is_ascii() && c.is_whitespace() => Some("a Unicode space"),
        _ => None,
    }
}

fn invisible_in(text: &str) -> Option<String> {
    let (name, c) = text.chars().find_map(|c| Some((invisible(c)?, c)))?;
    Some(format!("contains {name} (U+{:04X}); delete it or type a normal space", u32::from(c)))
}

fn unquoted(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

/// A value without the white space, invisible characters and literal quotes around it.
pub(super) fn trim(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || invisible(c).is_some());
    unquoted(text).unwrap_or(text)
}

/// Whether a value is enclosed in quotes that YAML takes for part of it.
pub(super) fn has_typographic_quotes(text: &str) -> bool {
    let is_quote = |c: char| TYPOGRAPHIC_QUOTES.contains(&c) || c == '"' || c == '\'';
    text.strip_prefix(TYPOGRAPHIC_QUOTES).is_some_and(|rest| rest.ends_with(is_quote))
}

/// What is probably unintended in a value. Never quotes the value.
pub(super) fn in_value(text: &str) -> Option<String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_')
    };
    let encloses = |open: &str, close: &str| text.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    let cause = if let Some(cause) = invisible_in(text) {
        return Some(cause);
    } else if text.ends_with(['\n', '\r']) {
        "ends in a newline; remove it"
    } else if text.trim() != text {
        "starts or ends with white space; remove it"
    } else if has_typographic_quotes(text) || unquoted(text).is_some() {
        "includes the quotes around it; remove them"
    } else if encloses("${", "}") || encloses("$(", ")") || text.strip_prefix('$').is_some_and(is_name) {
        "looks like a variable reference, which rhio does not expand; set the key's RHIO_ variable instead"
    } else {
        return None;
    };
    Some(cause.to_owned())
}

/// Whether two different names differ only in case or by one added, dropped, changed or swapped letter. Members of a series,
/// such as `edge-1` and `edge-2` or `site-a` and `site-b`, do not count.
pub(super) fn is_typo_of(name: &str, known: &str) -> bool {
    fn series(name: &str) -> &str {
        match name.rsplit_once(['-', '_']) {
            Some((stem, suffix)) if suffix.len() == 1 => stem,
            _ => name.trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches(['-', '_']),
        }
    }
    let is_one_edit = strsim::osa_distance(name, known) == 1;
    let is_separator = is_one_edit && name.replace(['-', '_'], "") == known.replace(['-', '_'], "");
    name.eq_ignore_ascii_case(known) || is_separator || is_one_edit && known.len() > 2 && series(name) != series(known)
}
