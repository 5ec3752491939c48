//! How the CLI prints results and errors.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use rhio_api::model::Failure;

use crate::terminal;

/// Prints a value as one line of JSON on standard output.
pub fn print_json(value: &impl serde::Serialize) {
    print(&terminal::json(&serde_json::to_string(value).unwrap_or_default()));
}

/// Prints a line that is escaped already.
pub fn print(text: &str) {
    // A closed standard output does not undo the command.
    let _ = writeln!(io::stdout(), "{text}");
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
