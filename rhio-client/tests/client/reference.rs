//! The command-line reference is rendered from `--help`.

#[path = "../../../rhio/tests/daemon/layout/generated.rs"]
mod generated;

use std::process::Command;

fn help(command: Option<&str>) -> String {
    let mut client = Command::new(env!("CARGO_BIN_EXE_rhio-client"));
    let output = client.env_clear().args(command).arg("-h").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_reference_matches_the_help() {
    let main = help(None);
    let mut page = format!("# rhio-client command line\n\n```text\n{main}\n```\n");
    for command in crate::arguments::args::definition().get_subcommands().map(clap::Command::get_name) {
        page.push_str(&format!("\n## rhio-client {command}\n\n```text\n{}\n```\n", help(Some(command))));
    }
    generated::check("docs/reference/client-cli.md", &page);
}
