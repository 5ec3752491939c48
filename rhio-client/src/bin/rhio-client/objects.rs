//! `ls`, `get` and `put`, as commands and as lines of the interactive client.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use rhio_client::commands::{Get, Ls, Put};
use rhio_client::datasets::Client;

/// The extra text of `/help` if a node's URL is given.
pub const HELP: &str = "  ls [NODE/BUCKET[/PREFIX]]     list objects; --help shows the options
  get NODE/BUCKET/KEY|HASH      download an object or a prefix
  put PATH [[NODE/]BUCKET/KEY]  upload a file or a folder
  /pub <text>                   publish a message that starts with one of these words";

/// The commands that use a node's HTTP API.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// List the objects that a node publishes or subscribes to
    #[command(visible_alias = "query")]
    Ls(Ls),
    /// Download an object, a byte range or a prefix through a node
    Get(Get),
    /// Upload a file, a folder or standard input into a published bucket
    #[command(visible_alias = "post")]
    Put(Put),
}

#[derive(Debug, Parser)]
#[command(multicall = true, max_term_width = 100)]
struct Line {
    #[command(subcommand)]
    command: Command,
}

impl Command {
    /// The command of a typed line, or its help or usage error. `None` if the line starts with another word.
    pub fn parse(line: &str) -> Option<Result<Self, String>> {
        Line::command().find_subcommand(line.split_whitespace().next()?)?;
        let Some(words) = shlex::split(line) else { return Some(Err("error: a quote is not closed".to_owned())) };
        Some(match Line::try_parse_from(words).map(|line| line.command) {
            Ok(Self::Put(put)) if put.is_from_stdin() => Err("error: standard input is in use; give a path".to_owned()),
            parsed => parsed.map_err(|error| error.to_string()),
        })
    }

    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        match self {
            Self::Ls(ls) => ls.run(client, json).await,
            Self::Get(get) => get.run(client, json).await,
            Self::Put(put) => put.run(client, json).await,
        }
    }
}
