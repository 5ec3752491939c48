//! Sends a command to the running node that a configuration or an address identifies.

use std::collections::BTreeSet;
use std::time::Duration;

use rhio_api::model::{CommandResult, NodeStatus, Outcome};
use rhio_api::operations::{NatsOp, node_subject, shared_subject};
use rhio_nats::client::Client;
use rhio_nats::connect::{ConnectSettings, connect};
use rhio_nats::service::{CallError, call};
use tokio::time::{Instant, sleep};

use super::ask::{self, ATTEMPTS, Answer, HANDOVER, Http, RETRY};
use crate::config::Config;
use crate::node_key;
use crate::server::command;
use crate::server::request::Request;

/// How long a reply may take.
const REPLY_TIMEOUT: Duration = command::TIMEOUT.saturating_add(Duration::from_secs(5));
/// How long "no responders" is retried: the service registers just after the node starts or reloads.
const REGISTRATION: Duration = Duration::from_secs(2);
/// How long a leader may take to show that it responds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2500);

/// How to reach the node. By default over NATS, and if that does not deliver the request, over the local HTTP port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// Only this HTTP address.
    pub url: Option<String>,
    /// Only NATS.
    pub nats: bool,
}

/// Why a command has no result.
enum Failure {
    /// No node has received it, so another transport may be tried.
    Undelivered(String),
    /// The node refused it, or may have run it.
    Final(String),
}

impl Failure {
    fn reason(self) -> String {
        let (Self::Undelivered(reason) | Self::Final(reason)) = self;
        reason
    }
}

/// Sends a command at most once, and returns its result.
///
/// # Errors
/// With the reason, when the node cannot be reached or the command fails.
pub async fn send(config: &Config, target: &Target, request: &Request) -> Result<Outcome, String> {
    let token = config.api_token.as_ref();
    if let Some(url) = &target.url {
        let http = Http::new(url).map_err(|error| format!("{error}; give --url as http://host:port"))?;
        let missing = "--url needs the node's API token; set RHIO_API__TOKEN or RHIO_API__TOKEN_FILE";
        return http.command(request, token.ok_or(missing)?, REPLY_TIMEOUT).await;
    }
    let reason = match over_nats(config, request).await {
        Err(Failure::Undelivered(reason)) => reason,
        outcome => return outcome.map_err(Failure::reason),
    };
    let Some(token) = token.filter(|_| !target.nats && config.http_bind_port != 0) else { return Err(reason) };
    let Some((http, _)) = local(config).await else { return Err(reason) };
    http.command(request, token, REPLY_TIMEOUT).await
}

/// The node's status, and never another node's.
///
/// # Errors
/// With the reason, when the node or its leader cannot be reached.
pub async fn status(config: &Config, target: &Target) -> Result<NodeStatus, String> {
    let status = replica_status(config, target).await?;
    if status.lacks_leader() { Err(NO_LEADER.to_owned()) } else { Ok(status) }
}

const NO_LEADER: &str = "no leader is reachable; see `rhio status` and try again";

async fn replica_status(config: &Config, target: &Target) -> Result<NodeStatus, String> {
    if let Some(url) = &target.url {
        let http = Http::new(url).map_err(|error| format!("{error}; give --url as http://host:port"))?;
        return http.ask().await.map(|answer| answer.status).map_err(|error| error.to_string());
    }
    if !target.nats
        && let Some((_, answer)) = local(config).await
    {
        return Ok(answer.status);
    }
    let client = connect(&config.nats, "cli", ConnectSettings::default()).await.map_err(|error| error.to_string())?;
    let key = public_key(config, &client).await?;
    let answer = ask::leader_over_nats(&client, key.parse().ok(), config.ha_enabled).await;
    let answer = answer.map_err(|error| format!("{error}; {IS_IT_RUNNING}"))?;
    if answer.status.public_key == key {
        Ok(answer.status)
    } else {
        Err(format!("no response from node {key}; {IS_IT_RUNNING}"))
    }
}

const IS_IT_RUNNING: &str = "check that the daemon is running with this configuration";

/// The configured HTTP port of this machine, if the configured node answers there.
pub(super) async fn local(config: &Config) -> Option<(Http, Answer)> {
    let port = Some(config.http_bind_port).filter(|port| *port != 0)?;
    let http = Http::local(config.http_bind_address, port).ok()?;
    let answer = http.ask().await.ok()?;
    let is_ours = match node_key::load(config) {
        Ok(identity) => answer.is_of(identity.public_key()),
        Err(_) => matches(config, &answer.status),
    };
    is_ours.then_some((http, answer))
}

/// Whether a node may be running with this configuration, judged without its key.
fn matches(config: &Config, status: &NodeStatus) -> bool {
    let port = format!(":{}", config.bind_port);
    let has_port = config.bind_port == 0 || status.listens.iter().any(|socket| socket.ends_with(&port));
    has_port && status.name == config.name && status.network_id == config.network_id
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
        let answer = ask::leader_over_nats(client, None, config.ha_enabled).await;
        let answer = answer.map_err(|error| format!("{error}; {IS_IT_RUNNING}"))?;
        if matches(config, &answer.status) {
            found.insert(answer.status.public_key);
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

async fn over_nats(config: &Config, request: &Request) -> Result<Outcome, Failure> {
    let client = connect(&config.nats, "cli", ConnectSettings::default()).await;
    let client = client.map_err(|error| Failure::Undelivered(error.to_string()))?;
    let key = public_key(config, &client).await.map_err(Failure::Undelivered)?;
    let subject = node_subject(&key, request.verb.name());
    let deadline = Instant::now() + if config.ha_enabled { HANDOVER } else { REGISTRATION };
    if config.ha_enabled && is_unresponsive(&client, &key, deadline).await {
        return Err(Failure::Undelivered(NO_LEADER.to_owned()));
    }
    let error = loop {
        match call(&client, &subject, request.payload.clone(), REPLY_TIMEOUT).await {
            Ok(reply) if reply.error.as_deref() == Some(command::NOT_LEADER) => {
                if Instant::now() >= deadline {
                    return Err(Failure::Undelivered(NO_LEADER.to_owned()));
                }
                sleep(RETRY).await;
            }
            Ok(reply) if reply.error.is_some() => return Err(Failure::Final(text(&reply.payload))),
            Ok(reply) => {
                let unexpected = format!("unexpected reply to {subject}; check that no stream captures this subject");
                return serde_json::from_slice(&reply.payload).map_err(|_| Failure::Final(unexpected));
            }
            Err(CallError::NoResponders) if Instant::now() < deadline => sleep(RETRY).await,
            Err(error @ CallError::NoReply(_)) => return Err(unanswered(&error)),
            Err(error) => break error,
        }
    };
    let subjects = node_subject(&key, "*");
    let answer = ask::over_nats(&client, key.parse().ok()).await.ok();
    let is_running = answer.is_some_and(|answer| answer.status.public_key == key);
    let reason = match error {
        _ if is_running && request.verb.spec().subject.is_required => {
            return over_shared_subject(&client, request).await;
        }
        CallError::NoResponders if is_running => format!(
            "the daemon does not serve {subjects}; upgrade it, or allow its NATS user to subscribe to that subject and \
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
    Err(Failure::Undelivered(reason))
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
async fn over_shared_subject(client: &Client, request: &Request) -> Result<Outcome, Failure> {
    let (subject, mut refusal) = (shared_subject(request.verb.name()), String::new());
    for _ in 0..ATTEMPTS {
        match call(client, &subject, request.payload.clone(), REPLY_TIMEOUT).await {
            Ok(reply) if reply.code == Some(404) => refusal = text(&reply.payload),
            Ok(reply) if reply.error.is_some() => return Err(Failure::Final(text(&reply.payload))),
            Ok(reply) => return Ok(Outcome::Done(CommandResult { message: text(&reply.payload) })),
            Err(error @ CallError::NoReply(_)) => return Err(unanswered(&error)),
            Err(error) => return Err(Failure::Undelivered(format!("failed to send to {subject}: {error}"))),
        }
    }
    Err(Failure::Final(refusal))
}

fn unanswered(error: &CallError) -> Failure {
    Failure::Final(format!("{error}; `rhio status` shows whether the command took effect"))
}

fn text(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}
