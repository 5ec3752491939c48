//! Quotes values for the shell commands that rhio suggests. The dashboard's `shell.js` does the same in the browser.

use std::fmt::{Display, Write};

use crate::text::is_invisible;

/// `value` as one shell word.
///
/// Terminals, logs and pages alter control characters and repeated spaces. A value with these gets the `$'…'` form, in which
/// they are octal escapes.
pub fn quoted(value: impl Display) -> String {
    let value = value.to_string();
    let needs_escape = |c: char| c.is_control() || c.is_whitespace() || is_invisible(c);
    if !value.contains("  ") && !value.contains(|c| c != ' ' && needs_escape(c)) {
        return format!("'{}'", value.replace('\'', r"'\''"));
    }
    let mut word = String::from("$'");
    for c in value.chars() {
        if needs_escape(c) || matches!(c, '\'' | '\\') {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                // Writing to a `String` cannot fail.
                let _ = write!(word, "\\{byte:03o}");
            }
        } else {
            word.push(c);
        }
    }
    word + "'"
}

/// `value` as a command's last argument. `--` precedes one that would be read as an option.
pub fn operand(value: impl Display) -> String {
    let value = value.to_string();
    format!("{}{}", if value.starts_with('-') { "-- " } else { "" }, quoted(value))
}

/// `command` with one operand and its `options`, which are quoted already.
pub fn command(command: &str, value: &str, options: &str) -> String {
    if value.starts_with('-') {
        format!("{command} {options} {}", operand(value))
    } else {
        format!("{command} {} {options}", operand(value))
    }
}
