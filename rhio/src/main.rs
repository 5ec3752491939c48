//! The `rhio` program.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    rhio_process::signals::block();
    rhio::cli::parse().run()
}
