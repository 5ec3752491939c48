//! The `rhio` program.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    rhio::cli::parse().run()
}
