//! The command line.
//!
//! `commands` declares the subcommands and dispatches them to their modules. Those that need a running node use [`client`], and
//! print through `output` and [`render`].

mod args;
mod check;
pub mod client;
mod commands;
mod config;
mod control;
mod daemon;
mod generate;
mod help;
mod init;
mod invocation;
mod jobs;
mod key;
mod kubernetes;
mod output;
mod progress;
mod proof;
mod receipts;
pub mod render;
mod service;
mod status;
mod status_fallback;
mod status_filter;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, FromArgMatches, Parser};
use rhio_client::commands::{grouped, path, redact_error};
use rhio_config::Overrides;
use rhio_process::signals;

pub use self::commands::Command;
use self::invocation::Invocation;

/// `rhio`'s command line.
#[derive(Debug, Parser)]
#[command(name = "rhio", version, about = help::ABOUT, after_help = help::AFTER_HELP, max_term_width = 100)]
pub struct Cli {
    /// Options, which may stand before or after the command.
    #[command(flatten)]
    pub options: Options,
    /// What to do instead of running the daemon.
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Cli {
    /// Runs the subcommand, or the daemon if there is none.
    pub fn run(self) -> ExitCode {
        let cli = Invocation { overrides: self.options.overrides(), json: self.options.json };
        // The daemon and the relay unblock signals once they have handlers.
        if !matches!(self.command, None | Some(Command::Relay)) {
            signals::unblock();
        }
        match self.command {
            Some(command) => command.run(&cli, definition),
            None => daemon::run(&cli),
        }
    }
}

/// Options that every command takes.
#[derive(Clone, Debug, Default, Args)]
pub struct Options {
    /// Configuration file; `init` creates it, other commands need it
    #[arg(short, long, value_name = "PATH", global = true, value_parser = path())]
    pub config: Option<PathBuf>,

    /// UDP port for peers; 0 picks a free port [default: 9102]
    #[arg(short = 'p', long, value_name = "PORT", global = true)]
    pub bind_port: Option<u16>,

    /// File with the node's Ed25519 private key, 64 hex digits; generated when missing [default: private-key.txt]
    #[arg(short = 'k', long, visible_alias = "private-key", value_name = "PATH", global = true, value_parser = path())]
    pub private_key_path: Option<PathBuf>,

    /// Folder for the buckets' indexes and hash trees [default: blobs]
    #[arg(short = 'b', long, value_name = "PATH", global = true, value_parser = path())]
    pub blobs_dir: Option<PathBuf>,

    /// HTTP port; 0 disables HTTP [default: 3000]
    #[arg(long, value_name = "PORT", global = true)]
    pub http_bind_port: Option<u16>,

    /// File with the node's API token [default: api.token or api.token_file]
    #[arg(long, value_name = "PATH", global = true, value_parser = path())]
    pub token_file: Option<PathBuf>,

    /// ERROR, WARN, INFO, DEBUG or TRACE for rhio; =LEVEL to include libraries; or target=LEVEL,… [default: INFO]
    #[arg(short, long, value_name = "LEVEL", global = true)]
    pub log_level: Option<String>,

    /// Print results and errors as JSON on standard output; the daemon and the relay log JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// The command line, with its commands in groups.
pub fn definition() -> clap::Command {
    grouped(Cli::command(), help::GROUPS)
}

/// Reads the command line, or exits with an error that quotes neither a secret nor a control character.
pub fn parse() -> Cli {
    let arguments = without_program(std::env::args_os().collect());
    let matches = arguments.and_then(|arguments| {
        let wants_overview = matches!(&arguments[..], [_, only] if only == "-h");
        let definition = if wants_overview { definition().help_template(help::overview()) } else { definition() };
        definition.try_get_matches_from(arguments).map_err(explain_command)
    });
    matches.and_then(|matches| Cli::from_arg_matches(&matches)).unwrap_or_else(|error| {
        signals::unblock();
        let error = redact_error(error);
        if error.use_stderr() {
            let text = error.to_string();
            let summary = text.split("\n\n").next().unwrap_or_default().split_whitespace().skip(1).collect::<Vec<_>>();
            output::print_error(&summary.join(" "), std::env::args_os().any(|argument| argument == "--json"));
        }
        error.exit()
    })
}

/// Explains the commands that other programs have. clap would suggest `demote` for `daemon`.
fn explain_command(error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let hint = match typed.as_str() {
        "daemon" | "run" | "serve" | "server" | "start" => "to start the daemon, run `rhio` without a command",
        "version" => "run `rhio --version`",
        _ => return error,
    };
    clap::Error::raw(ErrorKind::InvalidSubcommand, format!("unrecognized subcommand '{typed}'; {hint}\n"))
}

/// The original rhio's image has no entry point, so its pods pass the program as their first argument.
fn without_program(mut arguments: Vec<OsString>) -> Result<Vec<OsString>, clap::Error> {
    let first = arguments.get(1).and_then(|first| first.to_str()).filter(|first| !first.starts_with('-'));
    match first.and_then(|first| Path::new(first).file_name()?.to_str()) {
        Some("rhio") => drop(arguments.remove(1)),
        Some("rhio-operator") => {
            let message = "rhio-operator is a separate program, and the image's entry point is rhio; in a pod, move \
                           /usr/local/bin/rhio-operator from 'args' to 'command'\n";
            return Err(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
        }
        _ => {}
    }
    Ok(arguments)
}

impl Options {
    /// The options that override keys of the configuration.
    pub fn overrides(&self) -> Overrides {
        let Self { config, bind_port, private_key_path, blobs_dir, http_bind_port, token_file, log_level, json: _ } =
            self.clone();
        Overrides {
            config,
            bind_port,
            http_bind_port,
            private_key_path,
            blobs_dir,
            log_level,
            token_file,
            service_dir: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap_complete::Shell;

    use super::args::StatusArgs;
    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_stand_before_and_after_the_command() {
        let before = Cli::parse_from(["rhio", "-k", "a", "id"]);
        let after = Cli::parse_from(["rhio", "id", "--private-key", "a"]);
        assert_eq!(before.options.overrides(), after.options.overrides());
        assert_eq!(before.options.private_key_path, Some("a".into()));
    }

    #[test]
    fn completions_exist_for_the_packaged_shells() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "rhio", &mut script);
            assert!(String::from_utf8_lossy(&script).contains("confirm-deletes"), "{shell}");
        }
    }

    #[test]
    fn man_pages_cover_nested_commands() {
        let dir = tempfile::tempdir().unwrap();
        let man = |dir: &Path| Cli::parse_from(["rhio", "man", dir.to_str().unwrap()]).run();
        assert_eq!(man(&dir.path().join("man1")), ExitCode::SUCCESS);
        let page = dir.path().join("man1/rhio-proof-verify.1");
        assert!(page.is_file());
        assert_eq!(man(&page), ExitCode::FAILURE);
    }

    #[test]
    fn status_options_are_parsed() {
        let parsed = |line: &[&str]| match Cli::try_parse_from(line) {
            Ok(Cli { command: Some(Command::Status(args)), options }) => Some((args, options.json)),
            _ => None,
        };
        let plain = StatusArgs {
            name: None,
            url: None,
            nats: false,
            all: false,
            verbose: false,
            watch: false,
            interval: Duration::from_secs(1),
        };
        assert_eq!(parsed(&["rhio", "status"]), Some((plain.clone(), false)));
        let half = Duration::from_millis(500);
        let watched = StatusArgs { url: Some("h:1".into()), watch: true, interval: half, ..plain };
        let line = ["rhio", "-c", "x", "status", "--url", "h:1", "-w", "--interval", "0.5", "--json", "-l", "DEBUG"];
        assert_eq!(parsed(&line), Some((watched, true)));
        for wrong in [&["--interval", "5"][..], &["-w", "--interval", "0"], &["-w", "--interval", "NaN"]] {
            assert_eq!(parsed(&[&["rhio", "status"], wrong].concat()), None, "{wrong:?}");
        }
        assert_eq!(parsed(&["rhio", "status", "--nats", "--url", "x"]), None);
    }

    #[test]
    fn every_option_has_its_short_name() {
        let line = ["rhio", "-c", "c", "-p", "1", "-k", "k", "-b", "b", "--http-bind-port", "2", "-l", "=TRACE"];
        let expected = Overrides {
            config: Some("c".into()),
            bind_port: Some(1),
            http_bind_port: Some(2),
            private_key_path: Some("k".into()),
            blobs_dir: Some("b".into()),
            log_level: Some("=TRACE".into()),
            ..Overrides::default()
        };
        assert_eq!(Cli::parse_from(line).options.overrides(), expected);
    }
}
