//! Requests to the NATS service: the status, and commands. Unless `api.require_token` is false they use the tunnel, so that
//! the token never crosses NATS.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rhio_api::model::{CommandResult, NodeIdentity, NodeStatus, Outcome};
use rhio_api::operations::{NatsOp, node_subject, shared_subject};
use rhio_config::Config;
use rhio_core::id::PublicKey;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::client::{Client, RequestError};
use rhio_nats::service::{CallError, call};
use tokio::time::{Instant, sleep, timeout_at};

use super::reply::{COMMAND_TIMEOUT, NO_LEADER, RETRY, STATUS_TIMEOUT, SendError, StatusError, StatusReply};
use super::transports::Tunnel;
use crate::node_key;
use crate::server::command::NOT_LEADER;
use crate::server::request::Request;

/// How long one request for the status may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests to a shared subject until the wanted node replies. Any node of the account may get each of them; all of them miss
/// one of three nodes once in 17,000 times.
const ATTEMPTS: usize = 24;
/// How long a client of a node with `ha.enabled` waits for the next leader.
pub const HANDOVER: Duration = Duration::from_secs(3);
/// How long "no responders" is retried: the service registers just after the node starts or reloads.
const REGISTRATION: Duration = Duration::from_secs(2);
/// How long a leader may take to show that it responds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2500);

const IS_IT_RUNNING: &str = "check that the daemon is running with this configuration";

/// The status of the node `wanted` if it replies, else that of any node of the account.
pub async fn status(client: &Client, wanted: Option<PublicKey>) -> Result<StatusReply, StatusError> {
    let subject = shared_subject(NatsOp::Status.name());
    let from = "rhio.status on NATS";
    let no_response = |reason: &str| StatusError::NoResponse { from: from.to_owned(), reason: reason.to_owned() };
    let unauthorized = || StatusError::Unauthorized(from.to_owned());
    let end = Instant::now() + STATUS_TIMEOUT;
    let mut found: Option<StatusReply> = None;
    for _ in 0..ATTEMPTS {
        let reply = match timeout_at(end, client.request(&subject, Bytes::new(), REQUEST_TIMEOUT)).await {
            Ok(Ok(reply)) => reply,
            // Another node's status is better than none.
            _ if found.is_some() => break,
            Ok(Err(RequestError::NoResponders)) => return Err(no_response("no responders")),
            Ok(Err(error @ RequestError::Failed(_))) => return Err(no_response(&error.to_string())),
            _ => return Err(no_response("request timed out; check that this NATS user may publish to rhio.status")),
        };
        if let Some(error) = reply.error {
            return Err(StatusError::Unexpected { from: from.to_owned(), reason: error });
        }
        if let Some(key) = restricted_node(&reply.payload) {
            if wanted == Some(key) {
                return Err(unauthorized());
            }
            continue;
        }
        let reply = StatusReply::decode(from, &reply.payload)?;
        let Some(wanted) = wanted.filter(|wanted| !reply.is_of(*wanted)) else { return Ok(reply) };
        // Some NATS users lack the per-node subject, so the shared one comes first and is retried.
        let own_subject = node_subject(&wanted.to_string(), NatsOp::Status.name());
        if found.is_none()
            && let Ok(own) = call(client, &own_subject, Bytes::new(), REQUEST_TIMEOUT).await
            && own.error.is_none()
        {
            if restricted_node(&own.payload).is_some() {
                return Err(unauthorized());
            }
            return StatusReply::decode(from, &own.payload);
        }
        found = Some(reply);
    }
    found.ok_or_else(|| match wanted {
        Some(_) => no_response("only other nodes reply"),
        None => no_response("the nodes that reply require a token; pass the node's key with --private-key-path"),
    })
}

/// The key that a node with `api.require_token` sends in place of its status.
fn restricted_node(payload: &[u8]) -> Option<PublicKey> {
    serde_json::from_slice::<NodeIdentity>(payload).ok()?.public_key.parse().ok()
}

/// Like [`status`]. With `ha.enabled`, it retries during a handover, when no replica serves the subject.
pub async fn leader_status(
    client: &Client,
    wanted: Option<PublicKey>,
    config: &Config,
) -> Result<StatusReply, StatusError> {
    // Without the key, only a node that requires no token can respond.
    if config.api_require_token && node_key::load(config).is_ok() {
        return Tunnel::status(client, config).await;
    }
    let deadline = Instant::now() + HANDOVER;
    loop {
        let result = status(client, wanted).await;
        // The daemon has `api.require_token` from its environment.
        if matches!(result, Err(StatusError::Unauthorized(_))) {
            return Tunnel::status(client, config).await;
        }
        let is_found = result.as_ref().is_ok_and(|reply| wanted.is_none_or(|wanted| reply.is_of(wanted)));
        if is_found || !config.ha_enabled || Instant::now() >= deadline {
            // The tunnel has no size limit, but needs the node's key.
            if is_found && wanted.is_some() && result.as_ref().is_ok_and(|reply| reply.status.is_truncated) {
                return Tunnel::status(client, config).await.or(result);
            }
            return result;
        }
        sleep(RETRY).await;
    }
}

/// The status of the configured node, and never another node's.
pub(super) async fn node_status(config: &Config) -> Result<NodeStatus, String> {
    let client = connect(&config.nats, "cli", ConnectSettings::default()).await.map_err(|error| error.to_string())?;
    let key = public_key(config, &client).await?;
    let reply = leader_status(&client, key.parse().ok(), config).await;
    let reply = reply.map_err(|error| format!("{error}; {IS_IT_RUNNING}"))?;
    if reply.status.public_key == key {
        Ok(reply.status)
    } else {
        Err(format!("no response from node {key}; {IS_IT_RUNNING}"))
    }
}

/// The node's public key. If the key file is not readable from here, that of the only running node that matches the
/// configuration.
async fn public_key(config: &Config, client: &Client) -> Result<String, String> {
    let unreadable = match node_key::load(config) {
        Ok(identity) => return Ok(identity.public_key().to_string()),
        Err(error) => error,
    };
    let mut found = BTreeSet::new();
    for _ in 0..ATTEMPTS {
        let reply = leader_status(client, None, config).await;
        let reply = reply.map_err(|error| format!("{error}; {IS_IT_RUNNING}"))?;
        if reply.matches(config) {
            found.insert(reply.status.public_key);
        }
    }
    let count = found.len();
    found.pop_first().filter(|_| count == 1).ok_or_else(|| {
        format!(
            "cannot identify the node: {unreadable}, and {count} running nodes have this name, network_id and bind_port; \
             pass --private-key-path or --url"
        )
    })
}

/// Sends a command at most once.
pub(super) async fn command(config: &Config, request: &Request) -> Result<Outcome, SendError> {
    if config.api_require_token {
        return Tunnel::command(config, request).await;
    }
    let client = connect(&config.nats, "cli", ConnectSettings::default()).await;
    let client = client.map_err(|error| SendError::Undelivered(error.to_string()))?;
    let key = public_key(config, &client).await.map_err(SendError::Undelivered)?;
    let subject = node_subject(&key, request.verb.name());
    let deadline = Instant::now() + if config.ha_enabled { HANDOVER } else { REGISTRATION };
    if config.ha_enabled && is_unresponsive(&client, &key, deadline).await {
        return Err(SendError::Undelivered(NO_LEADER.to_owned()));
    }
    let error = loop {
        match call(&client, &subject, request.payload.clone(), COMMAND_TIMEOUT).await {
            // The daemon has `api.require_token` from its environment.
            Ok(reply) if reply.code == Some(401) => return Tunnel::command(config, request).await,
            Ok(reply) if reply.error.as_deref() == Some(NOT_LEADER) => {
                if Instant::now() >= deadline {
                    return Err(SendError::Undelivered(NO_LEADER.to_owned()));
                }
                sleep(RETRY).await;
            }
            Ok(reply) if reply.error.is_some() => return Err(SendError::Final(text(&reply.payload))),
            Ok(reply) => {
                let unexpected = format!("unexpected reply to {subject}; check that no stream captures this subject");
                return serde_json::from_slice(&reply.payload).map_err(|_| SendError::Final(unexpected));
            }
            Err(CallError::NoResponders) if Instant::now() < deadline => sleep(RETRY).await,
            Err(error @ CallError::NoReply(_)) => return Err(unanswered(&error)),
            Err(error) => break error,
        }
    };
    let subjects = node_subject(&key, "*");
    let reply = status(&client, key.parse().ok()).await.ok();
    let is_running = reply.is_some_and(|reply| reply.status.public_key == key);
    let reason = match error {
        // A job cannot be polled over the shared subjects.
        _ if is_running && request.verb.spec().subject.is_required && !request.has_options() => {
            return over_shared_subject(&client, request).await;
        }
        CallError::NoResponders if is_running => format!(
            "the daemon does not serve {subjects}; allow its NATS user to subscribe to that subject and \
             restart it, or set api.token to use HTTP"
        ),
        CallError::NoResponders if config.ha_enabled => format!("no leader responds on {subject}; {IS_IT_RUNNING}"),
        CallError::NoResponders => format!("no daemon responds on {subject}; {IS_IT_RUNNING}"),
        CallError::Denied(_) => {
            format!(
                "{error}; allow this NATS user to publish and subscribe to {subjects}, or set api.token to use HTTP"
            )
        }
        error => error.to_string(),
    };
    Err(SendError::Undelivered(reason))
}

/// Whether a subscriber takes the node's requests without replying, as a frozen leader does. A command that is sent to it has
/// an unknown outcome.
async fn is_unresponsive(client: &Client, key: &str, deadline: Instant) -> bool {
    let subject = node_subject(key, NatsOp::Status.name());
    while let Err(CallError::NoReply(_)) = call(client, &subject, Default::default(), PROBE_TIMEOUT).await {
        if Instant::now() >= deadline {
            return true;
        }
        sleep(RETRY).await;
    }
    false
}

/// For a daemon or a NATS user without the per-node subjects. Any node of the account may get the request, so it is repeated
/// while the name is unknown.
async fn over_shared_subject(client: &Client, request: &Request) -> Result<Outcome, SendError> {
    let subject = shared_subject(request.verb.name());
    let mut refusal = String::new();
    for _ in 0..ATTEMPTS {
        match call(client, &subject, request.payload.clone(), COMMAND_TIMEOUT).await {
            Ok(reply) if reply.code == Some(404) => refusal = text(&reply.payload),
            Ok(reply) if reply.error.is_some() => return Err(SendError::Final(text(&reply.payload))),
            Ok(reply) => return Ok(Outcome::Done(CommandResult { message: text(&reply.payload) })),
            Err(error @ CallError::NoReply(_)) => return Err(unanswered(&error)),
            Err(error) => return Err(SendError::Undelivered(format!("failed to send to {subject}: {error}"))),
        }
    }
    Err(SendError::Final(refusal))
}

fn unanswered(error: &CallError) -> SendError {
    SendError::Final(format!("{error}; `rhio status` shows whether the command took effect"))
}

fn text(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}
