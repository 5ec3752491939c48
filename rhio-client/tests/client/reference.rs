//! The command-line reference is rendered from `--help`.

#[path = "../../../rhio/tests/layout/generated.rs"]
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
    let listed = main.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let commands = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands: Vec<_> = commands.filter(|name| !["", "help"].contains(name)).collect();
    assert!(commands.contains(&"verify"), "{main}");
    let mut page = format!("# rhio-client command line\n\n```text\n{main}\n```\n");
    for command in commands {
        page.push_str(&format!("\n## rhio-client {command}\n\n```text\n{}\n```\n", help(Some(command))));
    }
    generated::check("docs/reference/client-cli.md", &page);
}
