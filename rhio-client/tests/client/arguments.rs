//! The program's argument parser.

#[allow(dead_code, reason = "only the parser is tested")]
#[path = "../../src/bin/rhio-client/args.rs"]
pub mod args;
#[path = "../../../rhio/tests/daemon/layout/conventions.rs"]
mod conventions;
#[allow(dead_code, reason = "only the parser is tested")]
#[path = "../../src/bin/rhio-client/objects.rs"]
mod objects;

use clap::Parser;

use args::{Cli, definition};

#[test]
fn every_command_follows_the_conventions() {
    definition().debug_assert();
    conventions::check(definition());
}

#[test]
fn the_help_fits_into_a_terminal() {
    assert!(definition().get_after_help().unwrap().to_string().lines().all(|line| line.len() <= 80));
}

#[test]
fn options_are_accepted_before_and_after_the_command() {
    let before = Cli::parse_from(["rhio-client", "--subject", "a", "-k", "b", "sub"]);
    let after = Cli::parse_from(["rhio-client", "sub", "-s", "a", "--private-key", "b"]);
    assert_eq!(before.options.subject, after.options.subject);
    assert_eq!((after.options.key_path(), after.options.state_path()), ("b".into(), "b.state".into()));
}
