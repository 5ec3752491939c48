//! The `vote` and `votes` commands: cast and show validation votes on a content hash.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use rhio_core::text::visible;

use super::console::{Console, Failure, to_json};
use super::ls::{short_name, whole_seconds};
use crate::collections::{self, Client, Verdict};

const VOTE_HELP: &str = "\
Each node has one vote for a content hash; voting again replaces it. More than half of the voters
in 'validation.voters', this node included, decide. Prints the result as `rhio votes` does.

Example:
  rhio vote berlin/scans/a.tiff invalid --reason 'truncated'";

const VOTES_HELP: &str = "\
Prints the verdict (valid, invalid or undecided), then one line per vote: time, vote, node and
reason. The exit status does not depend on the verdict.";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Choice {
    Valid,
    Invalid,
}

/// The arguments of `vote`.
#[derive(Clone, Debug, Args)]
#[command(after_help = VOTE_HELP)]
#[group(skip)]
pub struct Vote {
    /// An object, or its content hash
    #[arg(value_name = "NODE/BUCKET/KEY|HASH")]
    address: String,

    /// This node's vote
    verdict: Choice,

    /// An explanation for the other nodes
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Vote {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        let verdict = match self.verdict {
            Choice::Valid => Verdict::Valid,
            Choice::Invalid => Verdict::Invalid,
        };
        print(client.vote(&self.address, verdict, &self.reason.unwrap_or_default()).await, json)
    }
}

/// The arguments of `votes`.
#[derive(Clone, Debug, Args)]
#[command(after_help = VOTES_HELP)]
#[group(skip)]
pub struct Votes {
    /// An object, or its content hash
    #[arg(value_name = "NODE/BUCKET/KEY|HASH")]
    address: String,
}

impl Votes {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        print(client.votes(&self.address).await, json)
    }
}

fn print(outcome: Result<collections::Votes, collections::Error>, json: bool) -> ExitCode {
    let console = Console::new(json);
    let outcome = outcome.map(|votes| console.line(&if json { to_json(&votes) } else { text(&votes) }));
    console.finish(outcome.map(drop).map_err(Failure::from))
}

fn text(collections::Votes { hash, verdict, voters, votes, .. }: &collections::Votes) -> String {
    let mut lines = vec![format!("{verdict}  {hash}  ({} of {voters} voted)", votes.len())];
    for collections::Vote { node, author, verdict, reason, time, .. } in votes {
        let line = format!("{}  {verdict:<7}  {}  {reason}", whole_seconds(time), short_name(node, author));
        lines.push(visible(line.trim_end_matches(' ').as_bytes()));
    }
    lines.join("\n")
}
