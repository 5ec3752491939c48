//! The CLI's client of a running node.
//!
//! [`NodeClient`] tries the transports in the sequence that `order` lists for each kind of request. `rhio check` reports on each
//! transport separately, and uses [`http`] and [`nats`] directly.

pub mod http;
pub mod nats;
mod order;
mod poller;
pub mod reply;
mod transports;

use std::sync::Arc;

use rhio_api::model::{NodeStatus, Outcome};
use rhio_client::datasets::Transport;
use rhio_config::Config;

use self::http::Http;
pub use self::order::Target;
use self::order::{Step, Via};
pub use self::poller::StatusPoller;
use self::reply::{NO_LEADER, SendError, StatusError};
use self::transports::Tunnel;
use crate::node_key;
use crate::server::request::Request;

const TOKEN_REQUIRED: &str = "--url needs the node's API token; pass --token-file, or set RHIO_API__TOKEN";

/// Reaches the node that a configuration or an address identifies.
pub struct NodeClient {
    config: Config,
    target: Target,
}

/// Where one attempt goes.
enum Channel {
    Url(String),
    /// The local HTTP port, on which the configured node has just responded with `status`.
    Local {
        http: Http,
        status: Box<NodeStatus>,
        /// Why the transport before it failed; empty if there was none.
        previous_error: String,
    },
    Nats,
}

impl NodeClient {
    /// Creates a client. It connects for each request.
    pub fn new(config: Config, target: Target) -> Self {
        Self { config, target }
    }

    /// The node's configuration; `None` with `--url`, which may name another node.
    pub fn node_config(&self) -> Option<&Config> {
        self.target.url.is_none().then_some(&self.config)
    }

    /// Sends a command at most once, and returns its result.
    pub async fn command(&self, request: &Request) -> Result<Outcome, String> {
        self.try_in_order(order::COMMANDS, |channel| self.command_on(channel, request)).await.map_err(SendError::reason)
    }

    /// The node's status, and never another node's.
    pub async fn status(&self) -> Result<NodeStatus, String> {
        let status = self.try_in_order(order::STATUS, |channel| self.status_on(channel)).await;
        let status = status.map_err(SendError::reason)?;
        if status.lacks_leader() { Err(NO_LEADER.to_owned()) } else { Ok(status) }
    }

    /// Polls the first allowed transport, without fallback, so that `rhio status` shows its failure.
    pub fn status_poller(&self) -> Result<StatusPoller<'_>, String> {
        let first = order::steps(order::STATUS, &self.target, &self.config).first().copied();
        StatusPoller::new(first.unwrap_or(Step::Nats), &self.config).map_err(invalid_url)
    }

    /// A transport for any HTTP route.
    pub async fn transport(&self) -> Result<Arc<dyn Transport>, String> {
        let reason = match self.try_in_order(order::ROUTES, |channel| self.transport_on(channel)).await {
            Err(SendError::Undelivered(reason)) if !self.target.nats => reason,
            outcome => return outcome.map_err(SendError::reason),
        };
        Err(match self.config.http_bind_port {
            0 => format!("{reason}; or pass --url, since http_bind_port is 0"),
            port => {
                format!("{reason}; the node does not respond on HTTP port {port} either; --url selects another address")
            }
        })
    }

    /// Tries each transport until one delivers. The local port is skipped unless the configured node responds there.
    async fn try_in_order<T, F>(&self, order: &[Via], attempt: impl Fn(Channel) -> F) -> Result<T, SendError>
    where
        F: Future<Output = Result<T, SendError>>,
    {
        let mut last_error = String::new();
        for step in order::steps(order, &self.target, &self.config) {
            let channel = match step {
                Step::Url(url) => Channel::Url(url.to_owned()),
                Step::LocalHttp => {
                    let Some((http, status)) = self.probe_local().await else { continue };
                    Channel::Local { http, status: Box::new(status), previous_error: last_error }
                }
                Step::Nats => Channel::Nats,
            };
            match attempt(channel).await {
                Err(SendError::Undelivered(reason)) => last_error = reason,
                outcome => return outcome,
            }
        }
        Err(SendError::Undelivered(last_error))
    }

    async fn probe_local(&self) -> Option<(Http, NodeStatus)> {
        let http = Http::local(&self.config).ok()?;
        let reply = http.status().await.ok()?;
        let is_ours = match node_key::load(&self.config) {
            Ok(identity) => reply.is_of(identity.public_key()),
            Err(_) => reply.matches(&self.config),
        };
        is_ours.then_some((http, reply.status))
    }

    async fn command_on(&self, channel: Channel, request: &Request) -> Result<Outcome, SendError> {
        let http = match channel {
            Channel::Url(url) => Http::new(&url, &self.config).map_err(invalid_url)?,
            Channel::Local { http, .. } => http,
            Channel::Nats => return nats::command(&self.config, request).await,
        };
        let token = self.config.api_token.as_ref().ok_or_else(|| TOKEN_REQUIRED.to_owned())?;
        Ok(http.command(request, token).await?)
    }

    async fn status_on(&self, channel: Channel) -> Result<NodeStatus, SendError> {
        match channel {
            Channel::Url(url) => {
                let http = Http::new(&url, &self.config).map_err(invalid_url)?;
                let explain = |error| match error {
                    StatusError::Unauthorized(_) => format!("{error}; {}", reply::TOKEN_REMEDY),
                    _ => error.to_string(),
                };
                Ok(http.status().await.map_err(explain)?.status)
            }
            Channel::Local { status, .. } => Ok(*status),
            Channel::Nats => Ok(nats::node_status(&self.config).await?),
        }
    }

    async fn transport_on(&self, channel: Channel) -> Result<Arc<dyn Transport>, SendError> {
        let token = self.config.api_token.as_ref();
        match channel {
            Channel::Url(url) => {
                let http = Http::new(&url, &self.config).map_err(invalid_url)?;
                Ok(transports::http(&url, token, http.trust.as_ref(), TOKEN_REQUIRED)?)
            }
            Channel::Local { http, previous_error, .. } => {
                let remedy = format!("{previous_error}; or set api.token or api.token_file to use HTTP");
                Ok(transports::http(&http.name, token, http.trust.as_ref(), &remedy)?)
            }
            Channel::Nats => Ok(Arc::new(Tunnel::connect(&self.config).await.map_err(SendError::Undelivered)?)),
        }
    }
}

fn invalid_url(error: StatusError) -> String {
    match error {
        StatusError::Certificate(_) => error.to_string(),
        _ => format!("{error}; give --url as http://host:port"),
    }
}
