//! The CLI's commands that change a running node or list its peers.

use std::io::{self, BufRead, Read};
use std::process::ExitCode;

use rhio_api::model::{JoinRequest, Outcome, Peer};
use rhio_api::operations::Verb;
use rhio_config::Node;
use rhio_router::Command;
use serde_json::{Value, json};

use super::client::NodeClient;
use super::output::{self, CommandResult, print, print_json, print_result};
use super::render::{self, View};
use crate::server::request::{MAX_REQUEST_LEN, Request};
use crate::status::health::is_mistyped;
use crate::terminal;

pub async fn run(node: NodeClient, request: Request, json: bool) -> CommandResult {
    let outcome = node.command(&request).await?;
    if json {
        print_json(&outcome);
        return Ok(ExitCode::SUCCESS);
    }
    print_lines(&outcome);
    if let Outcome::Invite(invite) = &outcome {
        let config = node.node_config();
        let own_name = config.and_then(|config| config.name.as_ref());
        let name = own_name.map_or("NAME", String::as_str);
        let expires = &invite.expires;
        let note = format_args!(
            "the token works once, until {expires}; on the other node, run `rhio join TOKEN --name {name}`"
        );
        terminal::report("note", note);
        if matches!(request.decode(), Ok(Command::Invite { name: invited, .. }) if Some(&invited) == own_name) {
            let warning = format_args!(
                "'{name}' is this node's own name, but --name names the node that will join; to revoke the invite, run \
                 `rhio peers remove {name}`"
            );
            terminal::report("warning", warning);
        }
        let has_endpoints = !matches!(request.decode(), Ok(Command::Invite { endpoints, .. }) if endpoints.is_empty());
        if config.is_some_and(|config| config.ha_enabled && config.network.addresses.is_empty()) && !has_endpoints {
            terminal::report(
                "warning",
                "the token names only the current leader's addresses; to name every instance or a load balancer, repeat \
                 the command with --endpoint, or set network.addresses",
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_lines(outcome: &Outcome) {
    outcome.text().lines().for_each(|line| print(&terminal::line(line)));
}

/// `rhio join`. The token `-` is the first line of standard input.
pub async fn join(node: NodeClient, mut token: String, name: String, json: bool) -> CommandResult {
    if token == "-" {
        token.clear();
        let read = io::stdin().lock().take(MAX_REQUEST_LEN as u64).read_line(&mut token);
        read.map_err(|error| format!("failed to read the token from standard input: {error}"))?;
    }
    if token.trim().is_empty() {
        return Err("the token is empty; pass the output of `rhio invite`".to_owned());
    }
    let show = Request::named(Verb::ShowPeer, &name);
    let joined = node.command(&Request::json(Verb::Join, &JoinRequest { token, name })).await?;
    if !json {
        print_lines(&joined);
    }
    let publications = node.command(&show).await.inspect_err(|reason| {
        terminal::report("note", format_args!("joined, but failed to list what the peer publishes: {reason}"));
    });
    for problem in node.status().await.iter().flat_map(|status| &status.health.problems).filter(|it| is_mistyped(it)) {
        terminal::report("warning", format_args!("{}: {}", problem.what, problem.problem));
    }
    if json {
        print_json(&JoinResult { joined, publications: publications.ok() });
    } else if let Ok(publications) = &publications {
        print_lines(publications);
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(serde::Serialize)]
struct JoinResult {
    #[serde(flatten)]
    joined: Outcome,
    publications: Option<Outcome>,
}

pub async fn list_peers(node: NodeClient, json: bool) -> CommandResult {
    let status = node.status().await?;
    let view = View { width: output::size().0, colour: output::colour(), before: None, all: false, verbose: false };
    print_result(&status.peers, &render::peers(&status, &view), json);
    Ok(ExitCode::SUCCESS)
}

pub async fn export_peers(node: NodeClient, json: bool) -> CommandResult {
    let listed = node.node_config().map(|config| config.nodes.as_slice()).unwrap_or_default();
    let nodes = nodes(&node.status().await?.peers, listed);
    print_result(&json!({ "nodes": nodes }), &yaml(&nodes), json);
    Ok(ExitCode::SUCCESS)
}

/// The entries of `nodes` for the listed and joined peers. A key that only an `allow` list or a subscription names is left
/// out, because listing it would let it read more.
fn nodes(peers: &[Peer], listed: &[Node]) -> Vec<Value> {
    let node = |peer: &Peer| {
        let listed = listed.iter().find(|node| node.public_key.to_string() == peer.public_key);
        let is_node = listed.is_some() || peer.joined || peer.name.is_some() || !peer.addresses.is_empty();
        let fields = [
            ("name", peer.name.as_ref().map(|name| json!(name))),
            ("public_key", Some(json!(peer.public_key))),
            ("endpoints", Some(json!(peer.addresses))),
            ("max_rate", listed.and_then(|node| node.max_rate).map(|rate| json!(format!("{rate}B/s")))),
        ];
        is_node.then(|| fields.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())
    };
    peers.iter().filter_map(node).collect()
}

fn yaml(nodes: &[Value]) -> String {
    let entry = |node: &Value| {
        // JSON strings and arrays are valid YAML.
        let field = |key| node.get(key).map(|value| format!("{key}: {}", terminal::json(&value.to_string())));
        let fields: Vec<_> = ["name", "public_key", "endpoints", "max_rate"].into_iter().filter_map(field).collect();
        format!("\n  - {}", fields.join("\n    "))
    };
    let entries: String = nodes.iter().map(entry).collect();
    if nodes.is_empty() { "nodes: []".to_owned() } else { format!("nodes:{entries}") }
}
