//! Output of commands, escaped so that text from elsewhere can neither control a terminal nor forge a line.

use std::fmt::Display;

use rhio_core::text::{visible, visible_json};
use rhio_key::redact;
use rhio_process::stderr;

/// One line, with control characters escaped and without the credentials of any URL in it.
pub fn line(text: &str) -> String {
    visible(redact::urls(text).as_bytes())
}

/// Valid JSON with the same values, in which only line ends between tokens remain unescaped.
pub fn json(text: &str) -> String {
    // Within a string these three are always escaped, so they are white space between tokens.
    let lines = text.split('\n').map(|line| visible_json(&line.replace(['\r', '\t'], " ")));
    lines.collect::<Vec<_>>().join("\n")
}

/// Prints `label: message` to standard error, as one [`line`].
pub fn report(label: &str, message: impl Display) {
    stderr::write_line(format!("{label}: {}\n", line(&message.to_string())).as_bytes());
}
