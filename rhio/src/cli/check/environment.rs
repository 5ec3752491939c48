//! The connections and responses that the probes of `rhio check` share. Each is created by the first probe that needs
//! it.

use std::time::Duration;

use rhio_api::model::{NodeStatus, Peer};
use rhio_config::{Config, Node};
use rhio_core::id::PublicKey;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectError, ConnectSettings, connect};
use rhio_net::endpoint::Network;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::cli::client::http::Http;
use crate::cli::client::nats::{HANDOVER, leader_status};
use crate::cli::client::reply::{StatusError, StatusReply};
use crate::node_key::{self, KeyError, NodeKey};
use crate::relay;

/// Covers a silent name server, and then a dead address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(12);
const DAEMON_TIMEOUT: Duration = Duration::from_secs(3);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub enum NoNats {
    Error(ConnectError),
    TimedOut,
}

pub struct Environment {
    pub config: Config,
    pub identity: Result<NodeKey, KeyError>,
    http: OnceCell<Result<StatusReply, StatusError>>,
    nats: OnceCell<Result<Client, NoNats>>,
    daemon: OnceCell<Option<NodeStatus>>,
    network: OnceCell<Result<Network, String>>,
}

impl Environment {
    /// Loads the key. Everything else is opened on first use.
    pub fn new(config: Config) -> Self {
        let identity = node_key::load(&config);
        Self {
            config,
            identity,
            http: OnceCell::new(),
            nats: OnceCell::new(),
            daemon: OnceCell::new(),
            network: OnceCell::new(),
        }
    }

    /// This node's public key, if there is a key.
    pub fn me(&self) -> Option<PublicKey> {
        self.identity.as_ref().ok().map(NodeKey::public_key)
    }

    fn daemon_timeout(&self) -> Duration {
        if self.config.ha_enabled { DAEMON_TIMEOUT + HANDOVER } else { DAEMON_TIMEOUT }
    }

    /// The status from the configured HTTP port of this machine.
    pub async fn http(&self) -> &Result<StatusReply, StatusError> {
        let port = self.config.http_bind_port;
        let request = async {
            let no_response =
                |reason: &str| StatusError::NoResponse { from: format!("HTTP port {port}"), reason: reason.to_owned() };
            if port == 0 {
                return Err(no_response("HTTP is disabled"));
            }
            let http = Http::local(&self.config)?;
            timeout(self.daemon_timeout(), http.status())
                .await
                .unwrap_or_else(|_| Err(no_response("request timed out")))
        };
        self.http.get_or_init(|| request).await
    }

    pub async fn nats(&self) -> Result<&Client, &NoNats> {
        let connecting = async {
            match timeout(CONNECT_TIMEOUT, connect(&self.config.nats, "check", ConnectSettings::default())).await {
                Ok(connected) => connected.map_err(NoNats::Error),
                Err(_) => Err(NoNats::TimedOut),
            }
        };
        self.nats.get_or_init(|| connecting).await.as_ref()
    }

    /// The status of a running daemon with this node's key: over HTTP, or else over NATS.
    pub async fn daemon(&self) -> Option<&NodeStatus> {
        let request = async {
            let me = self.me()?;
            let own_status = |reply: &StatusReply| reply.is_of(me).then(|| reply.status.clone());
            if let Some(status) = self.http().await.as_ref().ok().and_then(own_status) {
                return Some(status);
            }
            let client = self.nats().await.ok()?;
            let requesting = leader_status(client, Some(me), &self.config);
            let reply = timeout(self.daemon_timeout(), requesting).await.ok()?.ok()?;
            own_status(&reply)
        };
        self.daemon.get_or_init(|| request).await.as_ref()
    }

    /// The configured peers, and the joined ones if a daemon runs.
    pub async fn peers(&self) -> Vec<Node> {
        let node = |peer: &Peer| {
            let public_key = peer.public_key.parse().ok()?;
            Some(Node { name: peer.name.clone(), public_key, endpoints: Vec::new(), max_rate: None })
        };
        let peers = self.daemon().await.into_iter().flat_map(|status| &status.peers);
        let joined = peers.filter(|peer| peer.joined).filter_map(node);
        let listed = &self.config.nodes;
        let unlisted = joined.filter(|node| listed.iter().all(|other| other.public_key != node.public_key));
        listed.iter().cloned().chain(unlisted).filter(|node| Some(node.public_key) != self.me()).collect()
    }

    /// An endpoint with this node's key on a port of its own, for dialling peers.
    pub async fn network(&self) -> Result<&Network, String> {
        let bind = async {
            let identity = self.identity.as_ref().map_err(ToString::to_string)?;
            let transport = relay::transport(&self.config).map_err(|error| error.to_string())?;
            let bound = Network::bind_with_transport(&identity.key, &self.config.network_id, 0, &transport).await;
            // Dropping the receiver refuses incoming connections.
            bound.map(|(network, _)| network).map_err(|error| error.to_string())
        };
        self.network.get_or_init(|| bind).await.as_ref().map_err(Clone::clone)
    }

    pub async fn close(&self) {
        if let Some(Ok(network)) = self.network.get() {
            network.close(CLOSE_TIMEOUT).await;
        }
    }
}
