//! `rhio init`: writes a first configuration file and a private key.

use std::process::ExitCode;

use crate::config::Overrides;

/// Writes the files and prints the public key.
pub fn run(_overrides: &Overrides, _name: Option<String>, _json: bool) -> ExitCode {
    ExitCode::FAILURE
}
