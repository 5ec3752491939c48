//! Names the cause of mistakes that editors, copy and paste, and other configuration formats leave in a text.

use rhio_core::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE};

/// Opening and closing quotes that word processors put in place of `"` and `'`.
const TYPOGRAPHIC_QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

/// Where the conversion of the original rhio's configuration is described.
pub(super) const MIGRATION: &str = "to migrate a config.toml, see docs/guides/migration.md";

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

/// The hint for a path such as `network.max_rate` that is written as one key. Quotes only the known part.
pub(super) fn dotted_key(name: &str, known: &[&str]) -> Option<String> {
    let (section, _) = name.split_once('.')?;
    known
        .contains(&section)
        .then(|| format!(" (nest the keys instead of joining them with a dot: \"{section}: {{…}}\")"))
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
    let mut a = name.as_bytes();
    let mut b = known.as_bytes();
    while let ([x, rest_a @ ..], [y, rest_b @ ..]) = (a, b)
        && x == y
    {
        (a, b) = (rest_a, rest_b);
    }
    while let ([rest_a @ .., x], [rest_b @ .., y]) = (a, b)
        && x == y
    {
        (a, b) = (rest_a, rest_b);
    }
    let is_one_edit = a.len().max(b.len()) == 1 || matches!((a, b), ([w, x], [y, z]) if w == z && x == y);
    let is_separator = matches!((a, b), ([b'-' | b'_'], [] | [b'-' | b'_']) | ([], [b'-' | b'_']));
    name.eq_ignore_ascii_case(known) || is_separator || is_one_edit && known.len() > 2 && series(name) != series(known)
}

/// The lines with a character outside of quotes and comments that only looks like YAML syntax, and the cause.
pub(super) fn lookalikes(text: &str) -> impl Iterator<Item = (usize, String)> {
    (1..).zip(text.lines()).filter(|(_, line)| !line.is_ascii()).filter_map(|(number, line)| {
        let syntax = outside_quotes(line);
        let key = syntax.split(':').next()?;
        let cause = if let Some(cause) = invisible_in(&syntax) {
            cause
        } else if key.contains(TYPOGRAPHIC_QUOTES) {
            "contains typographic quotes; use straight quotes (\")".to_owned()
        } else if key.trim_start().starts_with(['–', '—', '•']) || key.contains('：') {
            "contains a typographic dash, bullet or colon; use the ASCII characters - and :".to_owned()
        } else {
            return None;
        };
        Some((number, format!("the line {cause}")))
    })
}

/// A line without its quoted parts and its comment.
fn outside_quotes(line: &str) -> String {
    let mut open = None;
    let is_outside = |c: &char| match open {
        Some(_) => {
            open.take_if(|quote| quote == c);
            false
        }
        None => {
            open = Some(*c).filter(|c| matches!(c, '"' | '\''));
            open.is_none()
        }
    };
    line.chars().filter(is_outside).take_while(|c| *c != '#').collect()
}

/// The lookalike that explains a syntax error in this line: one in it, or in the last line with content before it.
pub(super) fn lookalike_near(text: &str, line: usize) -> Option<(usize, String)> {
    let has_content = |(_, line): &(usize, &str)| !line.trim_ascii().is_empty() && !line.trim_ascii().starts_with('#');
    let previous = (1..line).zip(text.lines()).filter(has_content).last().map_or(line, |(number, _)| number);
    lookalikes(text).find(|(number, _)| (previous..=line).contains(number))
}

/// Splits a line into the name that it starts with and the rest.
fn leading_name(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    let (name, rest) = line.split_at(line.find(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c))?);
    (!name.is_empty()).then(|| (name, rest.trim_start()))
}

/// Says which other format a text is in, for a text that failed to load.
pub(super) fn other_format(text: &str) -> Option<String> {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let first = lines.clone().next()?;
    let assigned =
        leading_name(first.strip_prefix("export ").unwrap_or(first)).filter(|(_, rest)| rest.starts_with('='));
    let is_header = first.starts_with('[')
        && leading_name(first.trim_start_matches('[')).is_some_and(|(_, rest)| rest.starts_with(']'));
    let opens_block = |line: &str| line.ends_with('{') && !line.contains([':', '=']) && leading_name(line).is_some();
    if assigned.is_some_and(|(name, _)| name.starts_with("RHIO_")) {
        Some("looks like a list of environment variables, but YAML is expected; export the variables instead".into())
    } else if lines.any(opens_block) {
        let fix = "write \"key: value\" and indent sections, as in config.example.yaml";
        Some(format!("looks like HCL or a nats-server configuration, but YAML is expected; {fix}"))
    } else if assigned.is_some() || is_header {
        Some(format!("looks like TOML, but YAML (\"key: value\") is expected; {MIGRATION}"))
    } else {
        None
    }
}

/// The likely cause of a syntax error. The parser often notices one only in the following line.
pub(super) fn near_syntax_error(text: &str, line: usize) -> Option<&'static str> {
    let mut near: Vec<&str> = text.lines().take(line).filter(|line| !line.trim().is_empty()).collect();
    near.reverse();
    near.into_iter().take(2).filter(|line| !line.trim_start().starts_with('#')).find_map(in_line)
}

fn in_line(line: &str) -> Option<&'static str> {
    let content = line.trim_start();
    let starts_with_indicator = |value: &str| {
        let mut chars = value.trim_start().chars();
        chars.next().is_some_and(|c| "!&*#@%`|>,".contains(c)) && chars.next().is_some_and(|c| !c.is_whitespace())
    };
    let after_name = leading_name(content).map_or("", |(_, rest)| rest);
    if line.strip_suffix(content).is_some_and(|indent| indent.contains('\t')) {
        Some("a line is indented with a tab; indent with spaces")
    } else if content.starts_with("//") {
        Some("comments start with #, not with //")
    } else if after_name.starts_with('=')
        || after_name.strip_prefix(':').is_some_and(|v| v.starts_with(|c: char| !c.is_whitespace()))
    {
        Some("write \"key: value\", with a colon and a space")
    } else if content.split(": ").skip(1).chain(content.strip_prefix("- ")).any(starts_with_indicator) {
        Some("a value starts with a character that YAML reserves (! & * # @ % ` | > ,); put it in single quotes")
    } else if outside_quotes(content).split([' ', '[', ']', ',', '}']).any(|word| word == "*") {
        Some("YAML reads * as an alias; put the pattern in quotes")
    } else if content.split(": ").skip(1).any(starts_with_variable) {
        Some(UNQUOTED_VARIABLE)
    } else if content.contains('"') && content.contains('\\') {
        Some("a backslash in double quotes starts an escape sequence; put the value in single quotes")
    } else if content.contains(TYPOGRAPHIC_QUOTES) {
        Some("a line contains typographic quotes; use straight quotes (\")")
    } else if after_name.matches(": ").count() > 1 && !content.contains(['{', '"', '\'']) {
        Some("a value contains \": \"; put it in single quotes")
    } else {
        None
    }
}
