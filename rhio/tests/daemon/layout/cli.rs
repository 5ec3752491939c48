//! The command-line reference is rendered from the clap definitions.

use clap::Command;
use rhio::cli::definition;

const INTRODUCTION: &str = "\
# Command line

The options of `rhio` may precede or follow any command. Most override the
[configuration key](configuration.md) of the same name, and `--token-file` overrides `api.token` and `api.token_file`.
`rhio-client` has [its own page](client-cli.md).
";

fn section(title: &str, command: Command) -> String {
    let help = command.term_width(100).render_help().to_string();
    let lines: Vec<_> = help.trim_end().lines().map(str::trim_end).collect();
    format!("\n## {title}\n\n```text\n{}\n```\n", lines.join("\n"))
}

#[test]
fn every_command_follows_the_conventions() {
    super::conventions::check(definition());
}

#[test]
fn the_reference_matches_the_help() {
    let mut page = INTRODUCTION.to_owned();
    page.push_str(&section("rhio", definition()));
    // Taken before clap propagates the global options, so that the page lists those once.
    for command in definition().get_subcommands() {
        let name = format!("rhio {}", command.get_name());
        page.push_str(&section(&name, command.clone().bin_name(&name)));
        for nested in command.get_subcommands() {
            let name = format!("{name} {}", nested.get_name());
            page.push_str(&section(&name, nested.clone().bin_name(&name)));
        }
    }
    super::generated::check("docs/reference/cli.md", &page);
}
