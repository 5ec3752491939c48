//! The client's commands on objects, collections and votes, over the transport that the configuration selects.

use std::process::ExitCode;

use rhio_client::commands::{Collection, Get, Ls, Put, Vote, Votes};
use rhio_client::datasets::Client;

use crate::cli::client::NodeClient;
use crate::cli::output::failed;

/// One of the commands, with its arguments.
#[derive(Debug)]
pub enum Command {
    /// `rhio ls`.
    Ls(Ls),
    /// `rhio get`.
    Get(Get),
    /// `rhio put`.
    Put(Put),
    /// `rhio collection`.
    Collection(Collection),
    /// `rhio vote`.
    Vote(Vote),
    /// `rhio votes`.
    Votes(Votes),
}

/// Runs a command and prints its result.
pub async fn run(node: NodeClient, command: Command, json: bool) -> ExitCode {
    let json = json && !matches!(&command, Command::Get(get) if get.is_to_stdout());
    let client = match node.transport().await {
        Ok(transport) => Client::new(transport),
        Err(reason) => return failed(&reason, json),
    };
    match command {
        Command::Ls(ls) => ls.run(&client, json).await,
        Command::Get(get) => get.run(&client, json).await,
        Command::Put(put) => put.run(&client, json).await,
        Command::Collection(collection) => collection.run(&client.into(), json).await,
        Command::Vote(vote) => vote.run(&client.into(), json).await,
        Command::Votes(votes) => votes.run(&client.into(), json).await,
    }
}
