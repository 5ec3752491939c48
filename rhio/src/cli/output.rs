//! How the CLI prints results and errors.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use rhio_api::model::Failure;

use crate::terminal;

/// An exit status, or the error for [`failed`] to report.
pub type CommandResult = Result<ExitCode, String>;

/// The width without a terminal.
const WIDTH: usize = 80;
/// Wider than this, lines are hard to follow.
const MAX_WIDTH: usize = 160;
/// Narrower than this, nothing fits.
const MIN_WIDTH: usize = 40;

/// Prints a value as one line of JSON on standard output.
pub fn print_json(value: &impl serde::Serialize) {
    print(&terminal::json(&serde_json::to_string(value).unwrap_or_default()));
}

/// Prints a line that is escaped already.
pub fn print(text: &str) {
    // A closed standard output does not undo the command.
    let _ = writeln!(io::stdout(), "{text}");
}

/// Prints a command's result: `value` with `--json`, and otherwise `text`, which is escaped already.
pub fn print_result(value: &impl serde::Serialize, text: &str, json: bool) {
    if json { print_json(value) } else { print(text) }
}

/// With `--json`, prints `{"error": …}` on standard output.
pub fn print_error(error: &dyn Display, json: bool) {
    if json {
        print_json(&Failure { error: rhio_key::redact::urls(&error.to_string()).into_owned() });
    }
}

/// Reports an error on standard error, and with `--json` on standard output too.
pub fn failed(error: &dyn Display, json: bool) -> ExitCode {
    terminal::report("error", error);
    print_error(error, json);
    ExitCode::FAILURE
}

/// The terminal's columns, and its lines if there is a terminal.
pub fn size() -> (usize, Option<usize>) {
    let found = io::stdout().is_terminal().then(terminal_size::terminal_size).flatten();
    found.map_or((WIDTH, None), |(width, height)| {
        (usize::from(width.0).clamp(MIN_WIDTH, MAX_WIDTH), Some(usize::from(height.0)))
    })
}

/// Whether standard output may be coloured: see <https://no-color.org>.
pub fn colour() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
