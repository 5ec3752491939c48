//! A node's replies, their timeouts, and the errors of every transport.

use std::time::Duration;

use reqwest::StatusCode;
use rhio_api::model::{Failure, NodeStatus, Outcome};
use rhio_config::Config;
use rhio_core::id::PublicKey;
use thiserror::Error;

use crate::server::command;

pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const COMMAND_TIMEOUT: Duration = command::TIMEOUT.saturating_add(Duration::from_secs(5));
/// How often a request is retried while no leader responds.
pub(super) const RETRY: Duration = Duration::from_millis(100);
pub(super) const MAX_RESPONSE_LEN: usize = 64 << 20;

pub(super) const TOKEN_REMEDY: &str = "pass that node's --config, or its API token with --token-file";
pub(super) const NO_LEADER: &str = "no leader is reachable; see `rhio status` and try again";

/// Why a request has no result.
pub(super) enum SendError {
    /// No node has received it, so another transport may be tried.
    Undelivered(String),
    /// The node refused it, or may have run it.
    Final(String),
}

impl SendError {
    pub fn reason(self) -> String {
        let (Self::Undelivered(reason) | Self::Final(reason)) = self;
        reason
    }
}

/// An error is final unless it is marked otherwise, so that no command runs twice.
impl From<String> for SendError {
    fn from(reason: String) -> Self {
        Self::Final(reason)
    }
}

#[derive(Debug, Error)]
pub enum StatusError {
    #[error("{0} is not a valid HTTP address")]
    Address(String),
    /// The certificate that the local node must present is unusable.
    #[error("failed to read api.tls.cert {0}; --nats does not need it")]
    Certificate(String),
    /// The node at this address requires a token, and there is none or another.
    #[error("{0} requires a valid API token")]
    Unauthorized(String),
    #[error("no response from {from}: {reason}")]
    NoResponse { from: String, reason: String },
    #[error("unexpected response from {from}: {reason}")]
    Unexpected { from: String, reason: String },
}

#[derive(Clone, Debug)]
pub struct StatusReply {
    /// The JSON as received.
    pub text: String,
    /// The fields that this version knows.
    pub status: NodeStatus,
}

impl StatusReply {
    pub(super) fn decode(from: &str, bytes: &[u8]) -> Result<Self, StatusError> {
        let unexpected = |reason: String| StatusError::Unexpected { from: from.to_owned(), reason };
        let text = std::str::from_utf8(bytes).map_err(|_| unexpected("the body is not UTF-8".to_owned()))?;
        let status = serde_json::from_str(text).map_err(|error| unexpected(decode_error(text, &error)))?;
        Ok(Self { text: text.to_owned(), status })
    }

    /// Whether the node may be running with this configuration, judged without its key.
    pub fn matches(&self, config: &Config) -> bool {
        let status = &self.status;
        let port = format!(":{}", config.bind_port);
        let has_port = config.bind_port == 0 || status.listens.iter().any(|socket| socket.ends_with(&port));
        has_port && status.name == config.name && status.network_id == config.network_id
    }

    /// Whether it comes from this node.
    pub fn is_of(&self, key: PublicKey) -> bool {
        self.status.public_key == key.to_string()
    }
}

/// The result of a command, from its HTTP response.
pub(super) fn decode_outcome(from: &str, status: StatusCode, body: &[u8]) -> Result<Outcome, String> {
    let unexpected = |_| format!("unexpected response from {from}: {status}");
    if status.is_success() {
        return serde_json::from_slice(body).map_err(unexpected);
    }
    Err(serde_json::from_slice::<Failure>(body).map_or_else(unexpected, |failure| failure.error))
}

/// Unknown fields are ignored, but another version may lack required ones.
fn decode_error(text: &str, error: &serde_json::Error) -> String {
    #[derive(serde::Deserialize)]
    struct Version {
        version: String,
    }
    let own = env!("CARGO_PKG_VERSION");
    match serde_json::from_str::<Version>(text) {
        Ok(Version { version }) if version != own => {
            format!("the daemon is rhio {version} but this command is {own}; use the same version")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_version_is_named() {
        let error = |text: &str| StatusReply::decode("x", text.as_bytes()).unwrap_err().to_string();
        assert!(error(r#"{"version": "9.9.9"}"#).contains("the daemon is rhio 9.9.9"));
        assert!(error(r#"{"hello": 1}"#).contains("missing field"));
        assert!(error("<html>").contains("expected value"));
    }
}
