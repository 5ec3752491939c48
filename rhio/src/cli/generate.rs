//! `rhio completions` and `rhio man`: files generated from the command line's definition.

use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;
use serde_json::json;

use crate::cli::output::{failed, print_json, print_result};

pub fn completions(mut definition: Command, shell: Shell, json: bool) -> ExitCode {
    // Buffered, because clap_complete panics if standard output is closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition, "rhio", &mut script);
    let script = String::from_utf8_lossy(&script);
    print_result(&json!({ "script": script }), script.trim_end(), json);
    ExitCode::SUCCESS
}

pub fn man_pages(definition: Command, dir: &Path, json: bool) -> ExitCode {
    if let Err(error) = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(definition, dir)) {
        return failed(&format!("cannot write man pages to {}: {error}", dir.display()), json);
    }
    if json {
        print_json(&json!({ "dir": dir.to_string_lossy() }));
    }
    ExitCode::SUCCESS
}
