//! Checks that the UDP and HTTP ports are free or belong to this node, and what the API exposes without a token or TLS.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rhio_api::model::NodeStatus;
use rhio_config::Config;
use rhio_key::IdentityError;
use rhio_net::endpoint::{NetworkError, check_port};
use rhio_net::udp::{RECOMMENDED_BUFFER_SIZE, granted_buffer_sizes};

use super::environment::Environment;
use super::{CheckResult, Item, Plan};
use crate::certificate;
use crate::cli::client::http::Http;
use crate::cli::client::nats::status;
use crate::cli::client::reply::{StatusError, StatusReply};
use crate::cli::render::numbers::bytes;
use crate::node_key::KeyError;
use crate::relay::RELAY_REMEDY;
use crate::server::http::{BindError, bind};

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let config = &env.config;
    plan.add(Item::single("udp_port", "UDP port", config.bind_port.to_string()), |env| async move { udp(&env).await });
    plan.known(Item::single("udp_buffers", "UDP buffers", ""), buffers());
    plan.add(Item::single("http_port", "HTTP port", config.http_bind_port.to_string()), |env| async move {
        http(&env).await
    });
}

async fn udp(env: &Environment) -> CheckResult {
    let port = env.config.bind_port;
    let reason = match check_port(env.config.bind_address, port) {
        Ok(_) if port == 0 => {
            return CheckResult::ok(
                "0: a free port is picked at each start; set a fixed bind_port if peers dial this node",
            );
        }
        Ok(_) => return CheckResult::ok(format!("{port} is free")),
        Err(NetworkError::Port { reason, .. }) => reason,
        Err(error) => return CheckResult::fail(error.to_string(), "change bind_address"),
    };
    if reason.kind() != io::ErrorKind::AddrInUse {
        return CheckResult::fail(format!("cannot bind port {port}: {reason}"), "change bind_port");
    }
    let has_port = |status: &NodeStatus| status.listens.iter().any(|socket| socket.ends_with(&format!(":{port}")));
    if env.daemon().await.is_some_and(has_port) {
        return CheckResult::ok(format!("{port} is in use by this node's daemon"));
    }
    if let Ok(reply) = env.http().await
        && has_port(&reply.status)
    {
        return used_by_node(env, port, &reply.status, "change bind_port");
    }
    if is_key_unreadable(env) {
        return CheckResult::skipped(&format!("{port} is in use, and identifying the daemon needs the private key"));
    }
    CheckResult::fail(
        format!("{port} is in use, and not by a reachable rhio daemon with this private key"),
        format!(
            "find the process (ss -ulpn 'sport = :{port}'); if it is this node, pass its --config, else change bind_port"
        ),
    )
}

/// The result for a port of a rhio node that is not known to have this node's key.
fn used_by_node(env: &Environment, port: u16, status: &NodeStatus, change: &str) -> CheckResult {
    let node = &status.public_key;
    if is_key_unreadable(env) {
        let detail = format!("{port} is in use by rhio node {node}, which may be this one");
        return CheckResult::warn(detail, "run the command with sudo, so that it can read the private key");
    }
    CheckResult::fail(
        format!("{port} is in use by another rhio node, {node}"),
        format!("to check that node, pass its --config; to run a second node, {change}"),
    )
}

fn is_key_unreadable(env: &Environment) -> bool {
    matches!(env.identity, Err(KeyError::File(IdentityError::Read { .. })))
}

/// Checks the UDP buffer sizes. Small buffers reduce throughput over long distances, and break nothing.
fn buffers() -> CheckResult {
    let (receive, send) = match granted_buffer_sizes() {
        Ok(granted) => granted,
        Err(error) => {
            let detail = format!("cannot read the buffer limits: {error}");
            return CheckResult::warn(detail, "check sysctl net.core.rmem_max");
        }
    };
    let detail = format!("receive buffer {}, send buffer {}", bytes(receive as u64), bytes(send as u64));
    let remedy = "for high throughput at high RTT: sysctl -w net.core.rmem_max=7340032 net.core.wmem_max=7340032 on the \
                  host, and restart rhio";
    let is_small = receive.min(send) < RECOMMENDED_BUFFER_SIZE;
    CheckResult { remedy: is_small.then(|| remedy.to_owned()), ..CheckResult::ok(detail) }.advice_aside()
}

async fn http(env: &Environment) -> CheckResult {
    let port = env.config.http_bind_port;
    if port == 0 {
        return CheckResult::ok("HTTP is disabled (http_bind_port is 0); `rhio status` uses NATS");
    }
    let Err(BindError { reason, .. }) = bind(env.config.http_bind_address, port) else {
        return CheckResult::ok(format!("{port} is free"));
    };
    let other = "change http_bind_port (0 disables HTTP)";
    if reason.kind() != io::ErrorKind::AddrInUse {
        return CheckResult::fail(format!("cannot bind port {port}: {reason}"), other);
    }
    match env.http().await {
        Ok(reply) if env.me().is_some_and(|me| reply.is_of(me)) => {
            CheckResult::ok(format!("{port} is in use by this node's daemon"))
        }
        Ok(reply) => used_by_node(env, port, &reply.status, other),
        Err(StatusError::Unauthorized(_)) => CheckResult::fail(
            format!("{port} is in use by a server that requires another API token"),
            format!("use the running daemon's token, or {other}"),
        ),
        Err(error) if env.config.api_tls.is_some() => CheckResult::fail(
            format!("{port} is in use, and not with the certificate of api.tls ({error})"),
            format!("restart the daemon if api.tls is new, or {other}"),
        ),
        Err(StatusError::Unexpected { reason, .. }) => {
            CheckResult::fail(format!("{port} is in use by another program ({reason})"), other)
        }
        Err(_) => CheckResult::fail(
            format!("{port} is in use by a process that does not respond"),
            format!("find the process (ss -tlpn 'sport = :{port}') and stop it, or {other}"),
        ),
    }
}

pub(super) fn plan_api(plan: &mut Plan, config: &Config) {
    plan.add(Item::single("api", "API access", ""), |env| async move { api(&env).await });
    if config.relay != Config::default().relay && config.relay.admits_nobody() {
        let result = CheckResult::fail("has neither relay.tls nor relay.urls, so it does not start", RELAY_REMEDY);
        plan.known(Item::single("relay_logins", "rhio relay", ""), result);
    }
}

async fn api(env: &Environment) -> CheckResult {
    let config = &env.config;
    let access = if config.api_require_token && is_daemon_open(env).await { closing(config) } else { exposure(config) };
    let result = match config.http_bind_port {
        0 if config.s3_gateway.is_none() => access,
        _ => access.and(encryption(config)),
    };
    let secrets = config.api_token_file.iter().chain(config.api_tls.iter().map(|files| &files.key));
    secrets.filter_map(|path| permissions(path)).fold(result, CheckResult::and)
}

/// Whether this node's daemon runs, and shows its status without a token.
async fn is_daemon_open(env: &Environment) -> bool {
    let is_ours = |reply: &StatusReply| env.me().map_or_else(|| reply.matches(&env.config), |me| reply.is_of(me));
    if env.http().await.as_ref().is_ok_and(is_ours) {
        let Ok(http) = Http::local(&env.config) else { return false };
        return http.is_open().await;
    }
    if env.daemon().await.is_none() {
        return false;
    }
    let Ok(client) = env.nats().await else { return false };
    status(client, env.me()).await.as_ref().is_ok_and(is_ours)
}

/// The step before an upgrade or a restart that closes the API.
fn closing(config: &Config) -> CheckResult {
    let token = if config.api_token.is_some() { "" } else { "set api.token_file, and " };
    CheckResult::warn(
        "the running daemon is open without a token; once it is upgraded or restarted, the dashboard, the status, listings \
         and NATS commands need one",
        format!("{token}give the token to the clients of these first; api.require_token: false keeps them open"),
    )
}

/// Only advice, because containers often mount secrets this way.
fn permissions(path: &Path) -> Option<CheckResult> {
    let is_public = path.metadata().ok()?.mode() & 0o004 != 0;
    is_public
        .then(|| CheckResult::advice(format!("{} is world-readable", path.display()), "restrict it with chmod o-r"))
}

fn is_loopback(config: &Config) -> bool {
    config.http_bind_address.is_some_and(|address| address.is_loopback())
}

/// An open API is a stated choice, so it gets advice and no warning.
fn exposure(config: &Config) -> CheckResult {
    if config.api_require_token {
        let required = match config.api_token {
            Some(_) => CheckResult::ok("the token is required, except for probes and /metrics"),
            None => CheckResult::advice(
                "closed, except for probes, /metrics and the rhio command",
                "set api.token_file for the dashboard and other clients",
            ),
        };
        let has_open_subjects = !config.import.dirs.is_empty() || !config.collections.is_empty();
        if config.api_is_strict || !has_open_subjects {
            return required;
        }
        let remedy = "api.require_token: true requires the token for them too";
        return required.and(CheckResult::advice("NATS permissions alone protect imports and collections", remedy));
    }
    let nats = "any NATS user that may publish to rhio.> can add peers and run commands";
    let who = if is_loopback(config) { "any local user" } else { "anyone who reaches it" };
    let exposed = match config.http_bind_port {
        0 => format!(", so {nats}"),
        port => format!(", so HTTP port {port} exposes status and object keys to {who}, and {nats}"),
    };
    let remedy = "remove api.require_token: false";
    CheckResult::advice(format!("open without a token{exposed}"), remedy).aside(exposed).advice_aside()
}

fn encryption(config: &Config) -> CheckResult {
    match config.api_tls.as_ref().map(|files| certificate::read("api.tls", files)) {
        Some(Ok(_)) => CheckResult::ok("the TLS certificate matches its key"),
        Some(Err(error)) => CheckResult::fail(format!("{error:#}"), "correct api.tls; rhio does not start with it"),
        None if is_loopback(config) => CheckResult::ok("HTTP listens only on loopback"),
        None => {
            CheckResult::advice("HTTP is not encrypted", "set api.tls, or http_bind_address: 127.0.0.1").advice_aside()
        }
    }
}
