//! `rhio status` with an invalid configuration file. A running daemon has kept its previous configuration, so the intact
//! keys usually still lead to it.

use std::path::Path;
use std::process::ExitCode;

use rhio_config::{Config, ConfigError, Salvaged};
use serde_json::{Map, Value};

use super::args::StatusArgs;
use super::client::reply::StatusReply;
use super::client::{NodeClient, Target};
use super::invocation::Invocation;
use super::output::{print_error, print_json};
use super::status;
use crate::{node_key, terminal};

/// Prints the errors, and the status if the daemon responds. The exit code is that of an invalid configuration.
pub async fn run(cli: &Invocation, error: &ConfigError, args: StatusArgs) -> ExitCode {
    let code = cli.report_invalid(error, |_| {});
    let salvaged = rhio_config::salvage(&cli.overrides, &rhio_config::environment());
    let config = salvaged.and_then(|salvaged| with_intact_transport(salvaged, args.nats));
    let reply = match &config {
        Some(config) => own_status(config, args.nats).await,
        None => None,
    };
    let Some((config, reply)) = config.zip(reply) else {
        print_error(error, cli.json);
        return code;
    };
    terminal::report("note", "the daemon is still running with the last valid configuration that it loaded");
    if cli.json && !args.watch {
        let mut status: Map<String, Value> = serde_json::from_str(&reply.text).unwrap_or_default();
        status.insert("error".to_owned(), rhio_key::redact::urls(&error.to_string()).into());
        print_json(&status);
    } else {
        let file = rhio_config::find(&cli.overrides, &rhio_config::environment(), Path::new(""));
        // The invalid configuration decides the exit code.
        let _ = status::run(config, file, args, cli.json).await;
    }
    code
}

/// Selects a transport whose keys have no error. With defaults in their place, credentials could go to another server.
fn with_intact_transport(salvaged: Salvaged, is_nats_only: bool) -> Option<Config> {
    let is_http_intact = ["http_bind_port", "http_bind_address", "api"].iter().all(|key| salvaged.is_intact(key));
    if is_http_intact && salvaged.config.http_bind_port != 0 && !is_nats_only {
        return Some(salvaged.config);
    }
    // The node's key gives access over NATS, whether or not the daemon requires a token.
    let uses_key = !salvaged.is_intact("api") && node_key::load(&salvaged.config).is_ok();
    let api_require_token = salvaged.config.api_require_token || uses_key;
    salvaged.is_intact("nats").then_some(Config { http_bind_port: 0, api_require_token, ..salvaged.config })
}

/// The status of the configured node, and never another node's.
async fn own_status(config: &Config, nats: bool) -> Option<StatusReply> {
    let key = node_key::load(config).ok().map(|key| key.public_key());
    let node = NodeClient::new(config.clone(), Target { url: None, nats });
    let reply = node.status_poller().ok()?.poll(key).await.ok()?;
    key.map_or_else(|| reply.matches(config), |key| reply.is_of(key)).then_some(reply)
}
